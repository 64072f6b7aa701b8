//! Lag, as pipelines report it to metrics and the console.

use serde::Serialize;

/// A table's lag in one partition.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PartitionLagView {
    /// The topic.
    pub topic: String,
    /// The partition's number.
    pub partition: i32,
    /// The first offset that is not committed.
    pub next_offset: i64,
    /// The end of the partition.
    pub end_offset: i64,
    /// The offsets between them.
    pub lag: u64,
}
