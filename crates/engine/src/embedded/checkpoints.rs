//! What the engine needs from a pipeline's checkpoint, whose format belongs to the pipeline.

use std::collections::BTreeSet;
use std::path::Path;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_cluster::metadata::{PipelineRecord, State, TableId};

use super::origin::SourceAnchor;

/// Returns what a pipeline's saved checkpoint records about a table, or none if the pipeline does not write that table.
pub type CheckpointReader = fn(record: &PipelineRecord, table: &str) -> Result<Option<TableInputs>>;

/// Where a pipeline gets the rows of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableInputs {
    /// The names of the source tables.
    pub sources: BTreeSet<String>,
    /// The tables that had its rows before its source table was renamed.
    pub former_tables: BTreeSet<String>,
    /// The source column whose latest value the checkpoint keeps.
    pub watermark_column: Option<String>,
    /// Set if the source is the change feed of a table.
    pub feed: Option<FeedPosition>,
}

/// How far a pipeline has read a change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedPosition {
    /// The table whose feed is read.
    pub source: TableId,
    /// The first version that has not been read.
    pub next_version: u64,
}

/// Returns the state of the mirrors that write a table, given the data directory.
pub type MirrorProbe = for<'a> fn(
    state: &'a State,
    data: &'a Path,
    table: &'a str,
) -> BoxFuture<'a, Result<MirrorState>>;

/// What an erasure must know about a table's mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorState {
    /// The database's current time; none if it is unreachable.
    pub time_micros: Option<i64>,
    /// The end of its log, if the mirror reads one.
    pub position: Option<i64>,
    /// Whether a pipeline reads that log, and so may have a backlog.
    pub reads_log: bool,
    /// Whether the table is being copied, or has stopped following its source.
    pub lacks_rows: bool,
    /// The values of rows at which its reads resume, as text.
    pub cursors: BTreeSet<String>,
    /// Its source tables, if they have no lasting id.
    pub anchors: Vec<SourceAnchor>,
    /// The tables whose source may be one of those under an earlier or a later name.
    pub rename_candidates: BTreeSet<String>,
}
