//! Finds a second snapshot of a MongoDB collection.
//!
//! Its rows have no position that identifies the snapshot. But a connector sends no change before its first snapshot is
//! complete, so a snapshot row that was sent after a change belongs to another.

use serde::{Deserialize, Serialize};
use tidegate_change::{Warning, WarningCode};

use super::entry::{LogEntry, Role};

/// Times by the connector's clock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct DocumentCopies {
    first_change_ms: Option<i64>,
    last_copy_ms: Option<i64>,
}

impl DocumentCopies {
    pub(super) fn of(entry: &LogEntry<'_>) -> Self {
        let time = |is_wanted: bool| entry.processed_ms.filter(|_| is_wanted);
        Self {
            first_change_ms: time(entry.role == Role::Change),
            last_copy_ms: time(matches!(entry.role, Role::Initial { .. })),
        }
    }

    pub(super) fn extend(&mut self, next: &Self) {
        let changes = self.first_change_ms.into_iter().chain(next.first_change_ms);
        self.first_change_ms = changes.min();
        self.last_copy_ms = self.last_copy_ms.max(next.last_copy_ms);
    }

    /// Adds a batch, and warns if it has new rows of a second snapshot.
    pub(super) fn advance(&mut self, batch: &Self) -> Option<Warning> {
        let is_new = batch.last_copy_ms > self.last_copy_ms;
        self.extend(batch);
        let message = "a second snapshot of the collection does not report the documents that were deleted since the \
            first; to remove them, drop the table and load it from that snapshot on; to keep them, set \
            source.on_resnapshot: upsert";
        (is_new && self.last_copy_ms? > self.first_change_ms?)
            .then(|| Warning::new(WarningCode::SecondSnapshot, message))
    }
}
