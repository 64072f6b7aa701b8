//! Finds a second snapshot of a MongoDB collection.
//!
//! A connector sends no change before its first snapshot is complete, so a snapshot row that was sent after a change
//! belongs to another. A connector that is interrupted starts again without any change in between. Then only the starts
//! of the two snapshots differ, unless the database was idle at both.

use serde::{Deserialize, Serialize};
use tidegate_change::{Warning, WarningCode};

use super::entry::{LogEntry, Role};

/// Times by the connector's clock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DocumentCopies {
    first_change_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_change_ms: Option<i64>,
    last_copy_ms: Option<i64>,
    /// The least and the greatest start of a snapshot, by the database's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    starts: Option<[i64; 2]>,
    /// Whether the latest rows are of a snapshot that has been reported. It can fill many batches, but is one occurrence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_reported: bool,
}

impl DocumentCopies {
    pub(super) fn of(entry: &LogEntry<'_>) -> Self {
        let time = |is_wanted: bool| entry.processed_ms.filter(|_| is_wanted);
        Self {
            first_change_ms: time(entry.role == Role::Change),
            last_change_ms: time(entry.role == Role::Change),
            last_copy_ms: time(matches!(entry.role, Role::Initial { .. })),
            starts: entry.copy_start.map(|start| [start; 2]),
            is_reported: false,
        }
    }

    pub(super) fn extend(&mut self, next: &Self) {
        let changes = self.first_change_ms.into_iter().chain(next.first_change_ms);
        self.first_change_ms = changes.min();
        self.last_change_ms = self.last_change_ms.max(next.last_change_ms);
        self.last_copy_ms = self.last_copy_ms.max(next.last_copy_ms);
        let starts = self.starts.into_iter().chain(next.starts);
        self.starts = starts.reduce(|left, right| [left[0].min(right[0]), left[1].max(right[1])]);
    }

    /// Adds a batch, and warns if it has the first new rows of a second snapshot.
    pub(super) fn advance(&mut self, batch: &Self) -> Option<Warning> {
        let latest_start = |copies: &Self| copies.starts.map(|[_, greatest]| greatest);
        let is_new = batch.last_copy_ms > self.last_copy_ms;
        let changes = [batch.first_change_ms, batch.last_change_ms];
        let is_between =
            |change: &Option<i64>| *change > self.last_copy_ms && *change < batch.last_copy_ms;
        let resumes_after_change = changes.iter().any(is_between);
        let continues =
            self.is_reported && !resumes_after_change && latest_start(batch) <= latest_start(self);
        self.extend(batch);

        let follows_change =
            self.first_change_ms.is_some() && self.last_copy_ms > self.first_change_ms;
        let has_restarted = self
            .starts
            .is_some_and(|[least, greatest]| least < greatest);
        let is_second = is_new && (follows_change || has_restarted);
        let has_ended = changes.iter().any(|change| *change > self.last_copy_ms);
        self.is_reported = (self.is_reported || is_second) && !has_ended;

        let cause = "a second snapshot of the collection does not report the documents that were deleted since the first";
        let remedy = "to remove them, drop the table with its history, and load it from that snapshot on; to keep them, \
            set source.on_resnapshot: upsert";
        let warning = Warning::new(WarningCode::SecondSnapshot, cause).with_remedy(remedy);
        let start = latest_start(batch).unwrap_or_default();
        (is_second && !continues).then(|| warning.about(start.to_string()))
    }
}
