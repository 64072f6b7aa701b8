//! Gathers the facts from which [`tidegate_change::view`] decides how current a view is.
//!
//! They are all `stored` in the tables' logs, so every node and command reaches the same result, also after a restart.
//! A `survey` reads them for a view and its inputs, and a node keeps them in its `cache`.

mod cache;
mod stored;
mod survey;

pub(crate) use cache::ViewCache;
pub use cache::may_be_view;
pub use stored::{PlanCheck, SCHEDULE, next_period_ms, obstacles, pipelines_of, schedule};
pub use survey::{FlowPositions, ViewList, ViewSurvey};
