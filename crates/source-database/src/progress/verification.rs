//! What the checkpoint holds about a table's verification.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;

const HOUR_MS: i64 = 3_600_000;

/// The result of a table's latest comparison in the background.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Verification {
    pub(crate) time_ms: i64,
    pub(crate) status: String,
    pub(crate) differences: u64,
    pub(crate) reason: Option<String>,
}

/// What a table keeps between verifications. Unlike the latest result, it survives a new copy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct VerifyState {
    /// The start of the latest pass that found no difference.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) equal_ms: Option<i64>,
    /// The rows that the latest pass compared.
    pub(crate) rows: u64,
    /// The bytes that the latest pass read from the database.
    pub(crate) pass_bytes: u64,
    /// The bytes that all comparisons have read.
    pub(crate) total_bytes: u64,
    /// The hours since 1970 in which comparisons ran, each with its bytes. It spans at most a day.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) hourly_bytes: Vec<(i64, u64)>,
    /// When the table was last copied, or taken over from an earlier release. A single run counts that as a pass.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) copied_ms: Option<i64>,
    /// When the next pass is due, instead of after the interval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) due_ms: Option<i64>,
    /// Whether it may have rows that its source lost while an earlier release, which did not remove them, mirrored it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_be_archive: bool,
    /// See [`Pass::has_long_read`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_long_read: bool,
    /// Whether a pass is due as soon as the comparisons of [`Pass::repairable`] have finished.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) follows_repair: bool,
    /// Whether a client has asked for a pass.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_requested: bool,
    /// The sources that wait for a sample, each with the time at which its columns changed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) samples: BTreeMap<String, i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pass: Option<Box<Pass>>,
}

/// An unfinished comparison of all rows of a table, source by source and range by range, and the repairs that follow it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Pass {
    pub(crate) started_ms: i64,
    /// The time of its latest step.
    pub(crate) advanced_ms: i64,
    /// The bytes that it has read from the database.
    pub(crate) bytes: u64,
    /// The source that is being compared. Those with lower names are complete.
    pub(crate) source: String,
    /// The range of that source that was compared last.
    pub(crate) range: Option<KeyInterval>,
    /// Whether all sources are complete, so that only repairs are left.
    pub(crate) is_read: bool,
    /// Whether its differences were reported before their repair.
    pub(crate) is_reported: bool,
    /// Whether a large source could not be divided into ranges.
    pub(crate) has_long_read: bool,
    /// The counts of that source.
    pub(crate) current: Counts,
    /// The counts of the complete sources.
    pub(crate) total: Counts,
    /// The ranges that differ, until their repairs have been checked.
    pub(crate) repairs: Vec<RangeRepair>,
    /// The complete sources that differ, and that the mirror compares regularly anyway. Such a comparison repairs them.
    pub(crate) repairable: BTreeSet<String>,
    /// Why a source was skipped, or may not be repaired.
    pub(crate) reason: Option<String>,
    /// Why a source could not be compared.
    pub(crate) failure: Option<String>,
}

/// The rows of a source after one key, up to and including another. An erasure searches the fields `from` and `to`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeyInterval {
    /// The first key column, if the bounds are its values. Otherwise they are whole keys, in the database's order.
    pub(crate) column: Option<String>,
    pub(crate) from: Option<Vec<String>>,
    pub(crate) to: Option<Vec<String>>,
}

/// A range of a source that differs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RangeRepair {
    pub(crate) source: String,
    /// None if the source is not divided.
    pub(crate) range: Option<KeyInterval>,
    /// Whether the repair must read the whole source, although the comparison did not.
    pub(crate) reads_all: bool,
    /// What its latest comparison found.
    pub(crate) counts: Counts,
    /// Identifies those differences, with the source's values.
    pub(crate) digest: u64,
    /// Its share of the rows that the repairs of the source may delete together.
    pub(crate) deletes_max: u64,
    /// The repairs that have left the same differences.
    pub(crate) failed_attempts: u32,
    /// Whether the mirror was asked to repair it, so that its check is next.
    pub(crate) is_requested: bool,
}

/// Numbers of compared rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub(crate) equal: u64,
    pub(crate) missing: u64,
    pub(crate) extra: u64,
    pub(crate) different: u64,
    /// The table's rows, including those that were left out because they changed meanwhile.
    pub(crate) stored: u64,
}

impl Counts {
    pub(crate) fn differences(self) -> u64 {
        self.missing + self.extra + self.different
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.equal += other.equal;
        self.missing += other.missing;
        self.extra += other.extra;
        self.different += other.different;
        self.stored += other.stored;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.equal = self.equal.saturating_sub(other.equal);
        self.missing = self.missing.saturating_sub(other.missing);
        self.extra = self.extra.saturating_sub(other.extra);
        self.different = self.different.saturating_sub(other.different);
        self.stored = self.stored.saturating_sub(other.stored);
    }
}

impl Pass {
    /// The counts of all sources so far.
    pub(crate) fn counts(&self) -> Counts {
        let mut counts = self.total;
        counts.add(self.current);
        counts
    }

    /// Whether its progress or its repairs depend on the rows that a source has in the table.
    pub(crate) fn depends_on(&self, source: &str) -> bool {
        self.source == source || self.repairs.iter().any(|repair| repair.source == source)
    }
}

impl VerifyState {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Notes a complete copy of the table's only source, or of one `member` of a merged table.
    pub(crate) fn note_copy(&mut self, member: Option<&str>, rows: u64, now_ms: i64) {
        if let Some(source) = member {
            self.pass.take_if(|pass| pass.depends_on(source));
            // New tenants must not postpone the pass over the others.
            self.copied_ms.get_or_insert(now_ms);
            self.rows += rows;
        } else {
            self.pass = None;
            self.copied_ms = Some(now_ms);
            self.due_ms = None;
            self.may_be_archive = false;
            self.rows = rows;
        }
    }

    fn last_day(&self, now_ms: i64) -> impl Iterator<Item = (i64, u64)> {
        let hours = self.hourly_bytes.iter().copied();
        hours.filter(move |(hour, _)| hour.abs_diff(now_ms / HOUR_MS) < 24)
    }

    /// The bytes that comparisons have read in the last day.
    pub(crate) fn daily_bytes(&self, now_ms: i64) -> u64 {
        self.last_day(now_ms).map(|(_, bytes)| bytes).sum()
    }

    /// Counts bytes that were just read from the database.
    pub(crate) fn add_transfer(&mut self, bytes: u64, now_ms: i64) {
        let mut hours = BTreeMap::from_iter(self.last_day(now_ms));
        *hours.entry(now_ms / HOUR_MS).or_default() += bytes;
        self.hourly_bytes = Vec::from_iter(hours);
        self.total_bytes += bytes;
    }

    /// The latest result as a gRPC message.
    pub(crate) fn message(&self, latest: &Verification, now_ms: i64) -> v1::PipelineVerification {
        // Earlier releases stored only the latest result.
        let latest_equal_ms = (latest.status == "equal").then_some(latest.time_ms);
        v1::PipelineVerification {
            equal_at: self.equal_ms.or(latest_equal_ms).map(timestamp),
            // Earlier releases did not count bytes.
            bytes_per_day: (self.total_bytes > 0).then(|| self.daily_bytes(now_ms)),
            ..latest.clone().into()
        }
    }
}

impl From<Verification> for v1::PipelineVerification {
    fn from(latest: Verification) -> Self {
        Self {
            finished_at: Some(timestamp(latest.time_ms)),
            status: latest.status,
            differences_count: latest.differences,
            reason: latest.reason,
            equal_at: None,
            bytes_per_day: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_has_the_bytes_of_the_last_day() {
        let bytes_at = |state: &VerifyState, hour: i64| {
            state
                .message(&Verification::default(), hour * HOUR_MS)
                .bytes_per_day
        };
        let mut state = VerifyState::default();
        assert_eq!(bytes_at(&state, 0), None);
        for half_hour in 0..200 {
            state.add_transfer(10, half_hour * HOUR_MS / 2);
        }
        assert_eq!(state.hourly_bytes.len(), 24);
        assert_eq!(bytes_at(&state, 99), Some(480));
        assert_eq!(bytes_at(&state, 123), Some(0));
    }
}
