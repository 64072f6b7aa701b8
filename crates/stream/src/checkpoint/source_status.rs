//! What the core reads from the progress of a source. Nothing here is stored.
//!
//! Each trait has one implementation among the kinds of source, so no answers are combined.

use tidegate_change::pipeline::LogExtent;
use tidegate_engine::monitoring::PartitionLagView;
use tidegate_rpc::v1;

use super::{Checkpoint, Lag, StateKind, TableProgress};

/// The log that a source's server keeps for the pipeline.
#[derive(Clone, Copy, Debug)]
pub struct RetainedLog {
    /// The bytes that the server cannot remove.
    pub retained_bytes: u64,
    /// The bytes that may be written before the server gives up the pipeline's position; none without a limit.
    pub safe_bytes: Option<u64>,
}

/// How a table follows its source database. Any other table has the default.
#[derive(Clone, Copy, Debug, Default)]
pub struct MirroredTableStatus {
    /// The table's lag, if that in its progress is not kept current.
    pub shared_lag: Option<Lag>,
    /// How far the table has followed the database; none until its copy has ended.
    pub source_position: Option<i64>,
    /// How far it follows the log, or why it equals its source at no position. None for a table that does not follow a log.
    pub log_extent: Option<Result<LogExtent, &'static str>>,
    /// The rows that an unfinished copy has committed.
    pub copied_rows: Option<u64>,
    /// Whether the table follows the log, and so can have exactly the transactions before a position.
    pub is_exact: bool,
    /// Whether it follows the log, but that lacks some of its changes, such as the updates of a table without a key.
    pub is_partly_logged: bool,
    /// Whether the mirror no longer writes the table, which then has no version in a complete batch.
    pub has_left: bool,
}

/// The status of a source database.
pub trait MirrorStatus {
    /// Whether the source has transactions, and so reports itself when all tables have completed a batch.
    fn has_transactions(&self) -> bool;

    /// The log that the server keeps for the pipeline, as last measured.
    fn retained_log(&self) -> Option<RetainedLog>;

    /// The status of a table or member. It visits all members of a merged table, which the other methods do not.
    fn table(&self, name: &str, table: Option<&TableProgress>) -> MirroredTableStatus;

    /// Whether a table keeps the rows of each source apart. In any other, a new source replaces all rows.
    fn merges_sources(&self, table: &TableProgress) -> bool;

    /// The latest scheduled comparison of a table with its source.
    fn verification(&self, table: &TableProgress, now_ms: i64) -> Option<v1::PipelineVerification>;

    /// Whether a table is copying, comparing or following one of its sources; none if it has not started to.
    fn activity(&self, name: &str, source: &str, table: &TableProgress) -> Option<StateKind>;

    /// What identifies a source table even after a rename.
    fn source_id(&self, table: &str, source: &str) -> Option<String>;
}

/// The status of a source that has partitions.
pub trait PartitionStatus {
    /// Whether a table lacks batches that the other tables have.
    fn is_behind(&self, table: &TableProgress) -> bool;

    /// The partitions of the source, with the tables that are behind in each.
    fn partitions(&self, checkpoint: &Checkpoint) -> Vec<v1::PipelinePartition>;

    /// A table's lag in each partition that feeds it.
    fn partition_lags(&self, table: &TableProgress) -> Vec<PartitionLagView>;
}

impl Checkpoint {
    pub(crate) fn mirror_status(&self) -> Option<&dyn MirrorStatus> {
        self.by_source.iter().find_map(|kind| kind.mirror_status())
    }

    pub(crate) fn partition_status(&self) -> Option<&dyn PartitionStatus> {
        self.by_source
            .iter()
            .find_map(|kind| kind.partition_status())
    }

    /// How a table or member follows its source database.
    #[must_use]
    pub fn table_status(&self, name: &str) -> MirroredTableStatus {
        self.mirror_status()
            .map(|mirror| mirror.table(name, self.tables.get(name)))
            .unwrap_or_default()
    }
}
