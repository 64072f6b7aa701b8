//! The source-order state of a batch, between its rounds of reading.

use serde::{Deserialize, Serialize};
use serde_json::Value;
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
    pub(crate) rules: OrderRules,
}

impl ReadOrder {
    /// The order of the first round on a version of a table.
    pub(super) fn new(spec: &TableSpec, snapshot: &TableSnapshot) -> Self {
        // A corrupt domain or file tag fails the batch when the table is opened for the merge.
        let progress: Progress = snapshot.domain(PROGRESS).unwrap_or_default();
        let truncate = progress.truncates.last().cloned();
        if !progress.source.is_empty() || spec.sequence_by.is_some() {
            return Self::of(progress.source, truncate);
        }
        let lowest = snapshot
            .files
            .iter()
            .filter_map(|file| serde_json::from_str(file.min_sequence()?).ok());
        Self::of(
            SourceState::inherit(spec, &progress.watermark, lowest),
            truncate,
        )
    }

    fn of(before: SourceState, truncate: Option<Value>) -> Self {
        Self {
            rules: before.rules.clone(),
            before,
            truncate,
        }
    }

    /// The commit time of the table's latest change before the batch.
    pub(super) fn latest_commit_ms(&self) -> Option<i64> {
        self.before.latest_commit_ms()
    }

    /// The order that the batch needs, and its outcome. The outcome is final only if the order equals this one.
    pub(super) fn settle(&self, spec: &TableSpec, observed: &Observed) -> Result<(Self, Advance)> {
        if let Some(state) = self.before.begin_epoch(spec, observed) {
            return Ok((Self::of(state, self.truncate.clone()), Advance::default()));
        }
        let advance = self
            .before
            .advance(spec, observed, self.truncate.as_ref())?;
        Ok((
            Self {
                before: self.before.clone(),
                truncate: self.truncate.clone(),
                rules: advance.rules.clone(),
            },
            advance,
        ))
    }
}
