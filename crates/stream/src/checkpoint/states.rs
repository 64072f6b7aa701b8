//! The stored state of each table of a source database. Status, `verify`, exit codes, events and metrics all read it.

use serde::{Deserialize, Serialize};
use tidegate_change::pipeline::{MirrorName, member_name};
use tidegate_change::{Code, Error};
use tidegate_cluster::metadata::TableId;
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;

use super::Checkpoint;
use crate::run::Failure;

/// What a mirror does with a source table. A later variant says more about a table that has several sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StateKind {
    /// The source was dropped or renamed, and the target keeps its rows.
    Retired,
    /// The pipeline file leaves the source out.
    Excluded,
    /// The target receives every change.
    Following,
    /// Changes that the log lacks are being read from the source.
    Comparing,
    /// A copy is waiting or running.
    Copying,
    /// The file selects the source, but the database does not provide its changes.
    NotFollowed,
    /// The target has an error.
    Failed,
}

impl StateKind {
    /// The name in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Retired => "retired",
            Self::Excluded => "excluded",
            Self::Following => "following",
            Self::Comparing => "comparing",
            Self::Copying => "copying",
            Self::NotFollowed => "not_followed",
            Self::Failed => "failed",
        }
    }

    /// Whether the mirror reads the source and writes the target.
    #[must_use]
    pub fn is_active(self) -> bool {
        matches!(self, Self::Following | Self::Comparing | Self::Copying)
    }
}

/// The state of one source table in one of its targets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceState {
    pub kind: StateKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The command, SQL or edit that ends the state.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub remedy: String,
    pub since_ms: i64,
    /// The table that the source was written to, for as long as that table exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_to: Option<TableId>,
}

impl SourceState {
    /// Whether the target has rows of a source that can change, and does not receive those changes.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.kind == StateKind::NotFollowed && self.written_to.is_some()
    }

    /// The error of a table whose source is stale.
    pub(crate) fn stale_failure(&self, table: &str, source: &str) -> Option<Failure> {
        self.is_stale().then(|| {
            let message = format!(
                "table {table}: it no longer receives the changes of {source}, because {}",
                self.reason
            );
            let hint = format!("add {source} to `exclude` or --exclude, or {}", self.remedy);
            Failure::from(&Error::new(Code::SourceNotReady, message).with_hint(hint))
        })
    }
}

impl Checkpoint {
    /// The states of a table's sources, by source.
    pub fn states_of<'a>(
        &'a self,
        table: &str,
    ) -> impl Iterator<Item = (&'a str, &'a SourceState)> + use<'a> {
        let prefix = member_name(table, "");
        let later = self.states.iter_from(&prefix);
        later.map_while(move |(name, state)| Some((name.strip_prefix(&prefix)?, state)))
    }

    /// The state of the table's source that most needs attention; none unless the source is a database.
    #[must_use]
    pub fn state_of(&self, table: &str) -> Option<StateKind> {
        // A tenant that was never published says nothing about the rows that the table has.
        let states = self.states_of(table).map(|(_, state)| state);
        states
            .filter(|state| state.kind != StateKind::NotFollowed || state.is_stale())
            .map(|state| state.kind)
            .max()
    }

    /// Whether a table keeps the rows of several tables of a database apart.
    #[must_use]
    pub fn merges_sources(&self, table: &str) -> bool {
        self.mirror_status()
            .zip(self.tables.get(table))
            .is_some_and(|(mirror, progress)| mirror.merges_sources(progress))
    }

    /// The states of all source tables, as gRPC messages.
    pub(crate) fn state_messages(&self) -> Vec<v1::PipelineSourceTable> {
        let message = |(name, state): (&String, &SourceState)| {
            let MirrorName { table, source } = MirrorName::parse(name);
            v1::PipelineSourceTable {
                source: source.unwrap_or_default().to_owned(),
                table: table.to_owned(),
                state: state.kind.name().to_owned(),
                reason: state.reason.clone(),
                remedy: state.remedy.clone(),
                is_stale: state.is_stale(),
                since: Some(timestamp(state.since_ms)),
            }
        };
        self.states.iter().map(message).collect()
    }
}
