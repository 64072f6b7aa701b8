//! A pipeline's own progress, saved in the Raft state after each batch.
//!
//! The positions in each table's log decide what the table contains. The checkpoint only records how far the
//! source need not be read again, so it may lag or be lost without harm.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_change::{Digest, Error, Result};
use tidegate_cluster::metadata::TableId;

use crate::report::Failure;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Checkpoint {
    /// A description of the source.
    pub(crate) source: String,
    /// Every source table seen so far, including those that no entry matches.
    pub(crate) sources: BTreeSet<String>,
    pub(crate) tables: BTreeMap<String, TableProgress>,
    pub(crate) topics: BTreeMap<String, TopicProgress>,
    /// The ledger of mixed files that all their tables have committed.
    pub(crate) ledger: Option<i64>,
    /// An error that belongs to no single table.
    pub(crate) error: Option<Failure>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableProgress {
    /// The table's id and last batch. If it no longer has them, it was dropped or restored and must rewind.
    pub(crate) id: Option<TableId>,
    pub(crate) batch: i64,
    pub(crate) sources: BTreeSet<String>,
    /// The settings that were last applied to the table's spec.
    pub(crate) settings: Option<Digest>,
    /// Kafka: where the table must catch up from, by `topic/partition`.
    pub(crate) behind: BTreeMap<String, i64>,
    /// Delta: the source's id and next version. Passes the table's own position over versions without changes.
    pub(crate) feed: Option<(String, u64)>,
    pub(crate) lag: Lag,
    pub(crate) error: Option<Failure>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Lag {
    /// Offsets, files or versions that are not committed.
    pub(crate) pending: u64,
    /// The events in them, if known.
    pub(crate) events: Option<u64>,
    /// When the oldest of them was produced.
    pub(crate) since_ms: Option<i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TopicProgress {
    /// 63 bits of the topic id, if the broker has topic ids.
    pub(crate) id: Option<i64>,
    pub(crate) sources: BTreeSet<String>,
    pub(crate) partitions: BTreeMap<i32, PartitionProgress>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionProgress {
    /// Where the pipeline started.
    pub(crate) start: i64,
    /// Earlier records are committed in every table that is not behind.
    pub(crate) next: i64,
}

impl Checkpoint {
    pub(crate) fn parse(json: &str) -> Result<Self> {
        if json.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(json)
            .map_err(|e| Error::corrupt("invalid pipeline checkpoint").with_source(e))
    }

    pub(crate) fn to_json(&self) -> Result<String> {
        serde_json::to_string(self)
            .map_err(|e| Error::internal("failed to serialize a checkpoint").with_source(e))
    }
}
