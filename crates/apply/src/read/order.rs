//! The source-order state of a batch, between its rounds of reading.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Result, TableSpec};
use tidegate_decode::{Advance, Observed, OrderRules, SourceState};
use tidegate_delta::TableSnapshot;

use crate::table::progress::{PROGRESS, Progress};

/// How source positions become sequences in one round.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReadOrder {
    before: SourceState,
    /// The sequence of the table's latest truncate or resync.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    truncate: Option<Value>,
    /// Whether the table has nothing that a second snapshot would have to delete or replace.
    #[serde(default)]
    is_empty: bool,
    pub(crate) rules: OrderRules,
}

impl ReadOrder {
    /// The order of the first round on a version of a table.
    pub(super) fn new(spec: &TableSpec, snapshot: &TableSnapshot) -> Self {
        // A corrupt domain or file tag fails the batch when the table is opened for the merge.
        let progress: Progress = snapshot.domain(PROGRESS).unwrap_or_default();
        let truncate = progress.truncates.last().cloned();
        // The rows of a full load also lose to deletes, unlike those of Debezium's snapshots.
        let is_debezium = matches!(
            spec.source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        );
        let is_empty = snapshot.files.is_empty() && (is_debezium || progress.watermark.is_null());
        if !progress.source.is_empty() || spec.sequence_by.is_some() {
            return Self::of(progress.source, truncate, is_empty);
        }
        let lowest = snapshot
            .files
            .iter()
            .filter_map(|file| serde_json::from_str(file.min_sequence()?).ok());
        Self::of(
            SourceState::inherit(spec, &progress.watermark, lowest),
            truncate,
            is_empty,
        )
    }

    fn of(before: SourceState, truncate: Option<Value>, is_empty: bool) -> Self {
        Self {
            rules: before.rules.clone(),
            before,
            truncate,
            is_empty,
        }
    }

    /// The commit time of the table's latest change before the batch.
    pub(super) fn latest_commit_ms(&self) -> Option<i64> {
        self.before.latest_commit_ms()
    }

    /// The sequence of the table's latest truncate or resync.
    pub(super) fn latest_resync(&self) -> Option<&Value> {
        self.truncate.as_ref()
    }

    /// The order that the batch needs, and its outcome. The outcome is final only if the order equals this one.
    pub(super) fn settle(&self, spec: &TableSpec, observed: &Observed) -> Result<(Self, Advance)> {
        if let Some(state) = self.before.begin_epoch(spec, observed) {
            return Ok((
                Self::of(state, self.truncate.clone(), self.is_empty),
                Advance::default(),
            ));
        }
        let advance = self
            .before
            .advance(spec, observed, self.truncate.as_ref(), self.is_empty)?;
        Ok((
            Self {
                before: self.before.clone(),
                truncate: self.truncate.clone(),
                is_empty: self.is_empty,
                rules: advance.rules.clone(),
            },
            advance,
        ))
    }
}
