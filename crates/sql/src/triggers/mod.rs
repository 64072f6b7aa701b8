//! Keeps the materialized views that have a trigger current.
//!
//! `discovery` finds them, and `groups` divides them into sets that read each other. The `scheduler` of each node repeats passes
//! over its groups, and stores their `status`. A pass refreshes its views `concurrently`. The single run of `pipelines` makes
//! one pass at its end.

mod concurrently;
mod discovery;
mod groups;
mod pipelines;
mod scheduler;
mod status;

pub(crate) use concurrently::RefreshLanes;
pub use pipelines::transformer;
pub(crate) use scheduler::schedule;
