//! Source times that a table keeps: event times for deduplication, commit times for SCD 2 timestamp bounds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::TableMode;
use tidegate_change::{Counters, TableSpec, Warning, WarningCode};

/// What a table or a batch knows about source times, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceTimes {
    /// The latest event time or commit time.
    pub latest: Option<i64>,
    /// Commit times of truncates, by the JSON text of their sequence.
    pub truncates: BTreeMap<String, i64>,
}

impl SourceTimes {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The time of a snapshot that has none of its own. Later changes are not before it.
    pub(crate) fn snapshot_time(&self, now_ms: i64) -> i64 {
        self.latest.unwrap_or_else(|| now_ms.saturating_mul(1_000))
    }
}

/// The source times of some events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// What the table keeps.
    pub times: SourceTimes,
    /// The latest commit time of a row from a connector's snapshot.
    pub copied: Option<i64>,
    /// Events beyond `dedup_horizon`.
    pub late: u64,
}

impl Timing {
    pub(crate) fn add(&mut self, other: &Self) {
        self.times.latest = self.times.latest.max(other.times.latest);
        self.times.truncates.extend(other.times.truncates.clone());
        self.copied = self.copied.max(other.copied);
        self.late += other.late;
    }

    /// For a deduplicated table, counts every dropped event as a duplicate and reports the late ones.
    pub(crate) fn report(
        &self,
        spec: &TableSpec,
        counters: &mut Counters,
        warnings: &mut Vec<Warning>,
    ) {
        let Some(column) = dedup_column(spec) else {
            if spec.dedup_horizon.is_some() {
                let message =
                    "`dedup_horizon` has no effect without `event_time` and `mode: insert_only`";
                warnings.push(Warning::new(WarningCode::UnusedSetting, message));
            }
            return;
        };
        let others = counters.inserted + counters.quarantined + counters.ignored;
        counters.duplicates = counters.events.saturating_sub(others);
        (counters.late, counters.ties) = (self.late, 0);
        warnings.retain(|warning| !warning.is(WarningCode::Ties));
        if self.late > 0 {
            let message = "events arrived later than `dedup_horizon`; they were still checked against the whole table";
            warnings.push(
                Warning::new(WarningCode::BeyondDedupHorizon, message)
                    .in_column(column)
                    .times(self.late),
            );
        }
    }
}

/// The event time column of a table with a deduplication horizon.
pub(crate) fn dedup_column(spec: &TableSpec) -> Option<&str> {
    let applies = spec.mode == TableMode::InsertOnly && spec.dedup_horizon.is_some();
    spec.event_time.as_deref().filter(|_| applies)
}
