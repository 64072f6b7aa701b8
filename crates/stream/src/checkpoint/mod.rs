//! A pipeline's own progress, saved in the Raft state after each batch.
//!
//! The positions in each table's log decide what the table contains. The checkpoint only records how far the
//! source need not be read again, so it may lag. If a mirror's is lost, its tables are copied again, and its replication
//! slot must be dropped by hand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{Digest, Error, LastingWarnings, Result, SharedMap};
use tidegate_cluster::metadata::TableId;

use crate::database::target::listed::Seen;
use crate::database::{mysql, postgres};
use crate::polling::Polled;
use crate::report::Failure;
use crate::verify::Verification;
use crate::versions::{Completed, CompletedTable};

pub(crate) use tidegate_capture::mirror::Lag;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Checkpoint {
    /// A description of the source.
    pub(crate) source: String,
    /// Every source table seen so far, including those that no entry matches.
    pub(crate) sources: Arc<BTreeSet<String>>,
    pub(crate) tables: SharedMap<String, TableProgress>,
    pub(crate) topics: BTreeMap<String, TopicProgress>,
    #[serde(skip_serializing_if = "postgres::Capture::is_unused")]
    pub(crate) postgres: postgres::Capture,
    #[serde(skip_serializing_if = "mysql::Capture::is_unused")]
    pub(crate) mysql: mysql::Capture,
    /// The ledger of mixed files that all their tables have committed.
    pub(crate) ledger: Option<i64>,
    /// Files: the source tables of each Kafka topic in the dumps, for records that name none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) dumped_topics: BTreeMap<String, BTreeSet<String>>,
    /// The schema change records of source tables that have sent no rows yet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) early_ddl: BTreeMap<String, Vec<String>>,
    /// Unacknowledged warnings that belong to no single table.
    #[serde(skip_serializing_if = "LastingWarnings::is_empty")]
    pub(crate) warnings: LastingWarnings,
    /// The `match` patterns that were reported because they select nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unmatched: BTreeSet<String>,
    /// The topic names and patterns that were reported because they select nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) missing_topics: BTreeSet<String>,
    /// The last batch that all tables completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) completed: Option<Completed>,
    /// Why the batches since then are not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) obstacle: Option<String>,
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
    /// Set if it merges the tables of a database. The number is in the names of their positions, and changes with the
    /// stream, because a position never falls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) merged: Option<i64>,
    /// Whether it has several sources, and was checked for a key that tells them apart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_checked_sources: bool,
    /// Mirrors, by source: the columns that `except_column_list`, `mask` and `column_list` named last.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) listed: BTreeMap<String, Seen>,
    /// The settings that were last applied to the table's spec.
    pub(crate) settings: Option<Digest>,
    /// Logs: where the table must catch up from, by `topic/partition`.
    pub(crate) behind: BTreeMap<String, i64>,
    /// Logs: when a table that is behind was last up to date, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current_ms: Option<i64>,
    /// Logs: why the table's offset in a partition no longer applies. Only a seek removes an entry.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resets: BTreeMap<String, String>,
    /// Logs: where a seek moved the table before it existed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) floors: BTreeMap<String, i64>,
    /// Delta: the source's id and next version. Passes the table's own position over versions without changes.
    pub(crate) feed: Option<(String, u64)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) poll: Option<Polled>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) verification: Option<Verification>,
    /// The table after the last complete batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) completed: Option<CompletedTable>,
    pub(crate) lag: Lag,
    pub(crate) error: Option<Failure>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TopicProgress {
    /// 63 bits of the topic id, if the broker has topic ids.
    pub(crate) id: Option<i64>,
    pub(crate) sources: BTreeSet<String>,
    pub(crate) partitions: BTreeMap<i32, PartitionProgress>,
    /// None unless every record since the start was seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) spans: Option<Spans>,
    /// A time up to which all partitions have been read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) current_ms: Option<i64>,
    /// Whether its first records had expired when the pipeline started.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_partial: bool,
    /// Whether it was reported as deleted, or no longer selected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_gone: bool,
    /// Whether it has been unavailable since the pipeline started, so that it has no start yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unopened: bool,
}

/// By source table and partition: its first offset, and an offset after its last.
pub(crate) type Spans = BTreeMap<String, BTreeMap<i32, (i64, i64)>>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionProgress {
    /// Where the pipeline started.
    pub(crate) start: i64,
    /// Earlier records are committed in every table that is not behind.
    pub(crate) next: i64,
    /// The end of the partition, if it was beyond `next` at the last probe.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end: Option<i64>,
    /// The last record that was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) anchor: Option<Anchor>,
    /// The first offset that expired unread, until a seek accepts that for all tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lost: Option<i64>,
    /// The first invalid record, while the topic has no source table to receive it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unrouted: Option<i64>,
}

/// Identifies a record. An offset that is reused has another leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Anchor {
    pub(crate) offset: i64,
    pub(crate) epoch: i32,
}

impl PartitionProgress {
    /// The end of the partition, as far as it is known.
    pub(crate) fn known_end(&self) -> i64 {
        self.end.map_or(self.next, |end| end.max(self.next))
    }
}

impl Checkpoint {
    /// Parses a checkpoint without its parts; see [`Self::of`].
    pub(crate) fn parse(json: &str) -> Result<Self> {
        if json.is_empty() {
            return Ok(Self::default());
        }
        serde_json::from_str(json)
            .map_err(|e| Error::corrupt("invalid pipeline checkpoint").with_source(e))
    }

    /// The names of the tables that the pipeline has created, with their sources.
    pub(crate) fn created_tables(&self) -> Vec<(String, BTreeSet<String>)> {
        let tables = self
            .tables
            .iter()
            .filter(|(_, progress)| progress.id.is_some());
        tables
            .map(|(name, own)| (name.clone(), own.sources.clone()))
            .collect()
    }

    /// Has all rows of a table or member compared with its source database, and corrected.
    pub(crate) fn request_comparison(&mut self, table: &str) {
        if let Some(polled) = self.tables.get_mut(table).and_then(|own| own.poll.as_mut()) {
            polled.request_comparison();
        }
        self.postgres.request_comparison(table);
        self.mysql.request_comparison(table);
    }

    /// How far a table has followed its source database; none until its copy has ended.
    pub(crate) fn source_position(&self, table: &str) -> Option<i64> {
        let polled = self
            .tables
            .get(table)
            .and_then(|own| own.poll.as_ref()?.position);
        polled
            .or_else(|| self.postgres.reached(table))
            .or_else(|| self.mysql.reached(table))
    }

    /// The lag of a table.
    pub(crate) fn lag(&self, table: &str) -> Lag {
        let idle = self
            .postgres
            .lag_of(table)
            .or_else(|| self.mysql.lag_of(table));
        match (self.tables.get(table), idle) {
            (Some(own), Some(_)) if own.merged.is_some() && own.lag.pending > 0 => own.lag,
            (own, idle) => idle.or_else(|| Some(own?.lag)).unwrap_or_default(),
        }
    }

    /// Whether its tables follow the log of a database.
    pub(crate) fn follows_log(&self) -> bool {
        !self.postgres.is_unused() || !self.mysql.is_unused()
    }
}
