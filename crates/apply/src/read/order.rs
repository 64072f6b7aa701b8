//! The source-order state of a batch, between its rounds of reading.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Result, TableSpec};
use tidegate_decode::{Advance, DdlMemory, Observed, OrderBasis, OrderRules, SourceState};
use tidegate_delta::TableSnapshot;

use crate::table::progress::{PROGRESS, Progress, SOURCE_TRUNCATES};

/// How source positions become sequences in one round.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ReadOrder {
    before: SourceState,
    /// Only the node that settles needs this and the truncates.
    #[serde(skip)]
    basis: OrderBasis,
    #[serde(skip)]
    source_truncates: BTreeMap<String, Vec<Value>>,
    #[serde(skip)]
    watermark: Value,
    pub(crate) rules: OrderRules,
}

impl ReadOrder {
    /// The order of the first round on a version of a table.
    pub(super) fn new(spec: &TableSpec, snapshot: &TableSnapshot) -> Self {
        // A corrupt domain or file tag fails the batch when the table is opened for the merge.
        let progress: Progress = snapshot.domain(PROGRESS).unwrap_or_default();
        // The rows of a full load also lose to deletes, unlike those of Debezium's snapshots.
        let is_debezium = matches!(
            spec.source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        );
        let basis = OrderBasis {
            truncate: progress.truncates.last().cloned(),
            is_empty: snapshot.files.is_empty() && (is_debezium || progress.watermark.is_null()),
            is_upgraded: false,
        };
        let before = if !progress.source.is_empty() || spec.sequence_by.is_some() {
            progress.source
        } else {
            let lowest = snapshot
                .files
                .iter()
                .filter_map(|file| serde_json::from_str(file.min_sequence()?).ok());
            SourceState::inherit(spec, &progress.watermark, lowest)
        };
        Self {
            rules: before.start_rules(spec, &basis),
            before,
            basis,
            watermark: progress.watermark,
            source_truncates: snapshot.domain(SOURCE_TRUNCATES).unwrap_or_default(),
        }
    }

    /// The same order once every node knows protocol 13.
    pub(super) fn upgrade(&mut self, spec: &TableSpec, memory: &DdlMemory) {
        self.basis.is_upgraded = true;
        self.before
            .divide(spec, &self.basis, memory.source_tables());
        self.rules = self.before.start_rules(spec, &self.basis);
    }

    /// Whether a position is from the log of another source table.
    pub(super) fn is_of_other_log(&self, source: &str, position: &Value) -> bool {
        self.before
            .is_of_other_log(source, position, &self.watermark)
    }

    /// The commit time of the table's latest change before the batch.
    pub(super) fn latest_commit_ms(&self) -> Option<i64> {
        self.before.latest_commit_ms()
    }

    /// The sequences of the latest truncate or resync of the table, and of one of its source tables.
    pub(super) fn latest_resyncs(&self, source: Option<&str>) -> impl Iterator<Item = &Value> {
        let own = source.and_then(|source| self.source_truncates.get(source)?.last());
        self.basis.truncate.iter().chain(own)
    }

    /// The order that the batch needs, and its outcome. The outcome is final only if the order equals this one.
    pub(super) fn settle(&self, spec: &TableSpec, observed: &Observed) -> Result<(Self, Advance)> {
        let mut next = self.clone();
        if let Some(state) = self.before.begin_epoch(spec, observed) {
            (next.rules, next.before) = (state.start_rules(spec, &self.basis), state);
            return Ok((next, Advance::default()));
        }
        let advance = self.before.advance(spec, observed, &self.basis)?;
        next.rules.clone_from(&advance.rules);
        Ok((next, advance))
    }
}
