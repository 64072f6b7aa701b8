//! Process-wide metrics, and the log lines for commits and failures.

mod batches;
mod counters;
mod lag;
mod redaction;
mod table_costs;

pub use batches::phase_word;
pub(crate) use batches::{BatchTimer, CommitLog};
pub use counters::{Metrics, metrics};
pub use lag::PartitionLagView;
pub use redaction::redacted_message;
