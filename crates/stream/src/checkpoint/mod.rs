//! A pipeline's own progress, saved in the Raft state after each batch.
//!
//! The positions in each table's log decide what the table contains. The checkpoint only records how far the
//! source need not be read again, so it may lag. A mirror's is also backed up in the lake.

pub mod parts;
mod progress;
pub mod published;
mod source_status;
mod states;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::pipeline::{HaltCause, MirrorName};
use tidegate_change::{Digest, LastingWarnings, SharedMap, StopRemedy, TableVersion, Warning};
use tidegate_cluster::metadata::TableId;
use tidegate_engine::embedded::origin::SourceOrigin;

pub use progress::{BySource, Progress, StoredFields};
pub use source_status::{MirrorStatus, MirroredTableStatus, PartitionStatus, RetainedLog};
pub use states::{SourceState, StateKind};
pub use tidegate_change::pipeline::Lag;

use crate::run::Failure;

/// The fields that all pipelines have, and the progress of each kind of source.
///
/// The sources of a pipeline can change, as when files are applied to the tables of a Kafka pipeline, so a checkpoint
/// keeps the progress of all kinds. [`parts`] stores it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    /// A description of the source.
    pub source: String,
    /// Its identity. An erasure reads these two fields.
    #[serde(skip_serializing_if = "SourceOrigin::is_empty")]
    pub origin: SourceOrigin,
    /// The pipeline file that a mirror last ran with, as JSON. Unlike a stored definition, it makes no node run the mirror.
    #[serde(skip)]
    pub file: Option<Arc<str>>,
    /// Every source table seen so far, including those that no entry matches.
    pub sources: Arc<BTreeSet<String>>,
    #[serde(skip)]
    pub tables: SharedMap<String, TableProgress>,
    /// The state of each table of a source database, by the member name of its target and itself.
    #[serde(skip_serializing_if = "SharedMap::is_empty")]
    pub states: SharedMap<String, SourceState>,
    /// The schema change records of source tables that have sent no rows yet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) early_ddl: BTreeMap<String, Vec<String>>,
    /// Unacknowledged warnings that belong to no single table.
    #[serde(skip_serializing_if = "LastingWarnings::is_empty")]
    pub warnings: LastingWarnings,
    /// The `match` patterns that were reported because they select nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) unmatched: BTreeSet<String>,
    /// The last batch that all tables completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<Completed>,
    /// Why the batches since then are not complete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// The number of its latest backup in the lake. A higher one there shows that the metadata is stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<u64>,
    /// The interval of a paced pipeline, as of its latest commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paced_interval_ms: Option<u64>,
    /// Whether the pipeline began when Spark's dialect was the default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) defaults_to_spark: bool,
    /// An error that belongs to no single table.
    pub error: Option<Failure>,
    #[serde(skip)]
    pub by_source: BySource<dyn Progress>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableProgress {
    /// The table's id and last batch. If it no longer has them, it was dropped or restored and must rewind.
    pub id: Option<TableId>,
    pub batch: i64,
    pub sources: BTreeSet<String>,
    /// The tables that its sources were written to under their former names.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former_tables: BTreeSet<String>,
    /// Whether it has several sources, and was checked for a key that tells them apart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_checked_sources: bool,
    /// How many sources it had then. 0.8.0 did not store that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) checked_sources_count: Option<usize>,
    /// Whether an earlier release has warned about the hidden columns that a later entry overrides, if there are any.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_checked_hiding: bool,
    /// Identifies the columns that only `defaults` or an earlier entry hides, once the table hides or allows them all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) adopted_hiding: Option<Digest>,
    /// The settings that were last applied to the table's spec.
    pub settings: Option<Digest>,
    /// Why the settings of the current pipeline file could not be applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) settings_error: Option<Failure>,
    /// Set while the state of one of its sources is stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stale_error: Option<Failure>,
    /// By the name of the table or of a member: why it is stopped until a command continues it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub halts: BTreeMap<String, TableHalt>,
    /// The causes that no retry would find again. They keep the table from committing until they are accepted.
    #[serde(rename = "stops", skip_serializing_if = "Vec::is_empty")]
    pub noticed: Vec<Warning>,
    /// Whether its rejects may have parked changes that have not been replayed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_parked: bool,
    /// The table after the last complete batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<CompletedTable>,
    /// The table at the latest transaction, if that is after `completed` because another table is not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ahead: Option<CompletedTable>,
    /// Why the table was not as of that transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    pub lag: Lag,
    pub error: Option<Failure>,
    #[serde(skip)]
    pub by_source: BySource<dyn StoredFields>,
}

/// Why a table of a mirror is stopped until a command continues it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableHalt {
    pub cause: HaltCause,
    /// The error, whose hint names the command.
    pub failure: Failure,
    /// The values of the settings that are responsible for the cause.
    pub settings: serde_json::Value,
    /// Whether the table keeps its changes among its rejects, so that the database need not retain them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_parking: bool,
}

impl TableHalt {
    /// What continues the halted table or member with this name.
    pub(crate) fn remedy(pipeline: &str, name: &str) -> StopRemedy {
        let MirrorName { table, source } = MirrorName::parse(name);
        StopRemedy::Recopy {
            pipeline: pipeline.to_owned(),
            table: Some(table.to_owned()),
            source: source.map(str::to_owned),
        }
    }
}

impl TableProgress {
    /// The table's error. The remedy of a halt follows from its name, because 0.8.0 stored only its text.
    #[must_use]
    pub fn failure(&self, pipeline: &str) -> Option<Failure> {
        let mut failure = self.error.clone()?;
        if let Some(name) = self.halts.keys().next() {
            failure.remedy = Some(TableHalt::remedy(pipeline, name));
        }
        Some(failure)
    }
}

/// A batch that all tables completed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Completed {
    /// Its end in the log of a database, as a number and in the database's notation.
    pub position: Option<(i64, String)>,
    pub time_ms: i64,
}

/// A table after that batch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CompletedTable {
    pub id: TableId,
    pub version: TableVersion,
    pub is_exact: bool,
}

impl Checkpoint {
    /// An empty checkpoint for these kinds of source. Only one with all kinds may be saved.
    #[must_use]
    pub fn new(kinds: Vec<Box<dyn Progress>>) -> Self {
        Self {
            by_source: BySource::new(kinds),
            ..Self::default()
        }
    }

    /// A table's progress, which is added if the table has none.
    pub fn table_mut(&mut self, table: &str) -> &mut TableProgress {
        let progress = self.tables.get_or_default(table);
        if progress.by_source.is_empty() {
            progress.by_source = self.by_source.new_table();
        }
        progress
    }

    /// How far a table has followed its source database; none until its copy has ended.
    #[must_use]
    pub fn source_position(&self, table: &str) -> Option<i64> {
        self.table_status(table).source_position
    }

    /// The names of a table's sources, and the ids of those that have one.
    #[must_use]
    pub fn identified_sources(&self, table: &str) -> BTreeSet<String> {
        let names = self
            .tables
            .get(table)
            .into_iter()
            .flat_map(|progress| &progress.sources);
        let ids = names
            .clone()
            .filter_map(|name| self.mirror_status()?.source_id(table, name));
        names.cloned().chain(ids).collect()
    }

    /// The names of the tables that the pipeline has created, with their sources.
    pub fn created_tables(&self) -> Vec<(String, BTreeSet<String>)> {
        let tables = self
            .tables
            .iter()
            .filter(|(_, progress)| progress.id.is_some());
        tables
            .map(|(name, own)| (name.clone(), own.sources.clone()))
            .collect()
    }
}
