//! The progress of a mirror without a log. Its `next` is the database's time before its latest committed read.

use super::guards::StoredRows;
use super::source::Tracking;
use super::state::{Capture, Compared, CopyProgress, Mirror, Repair};
use crate::{Lsn, Scope};

/// The position of a polled table whose first read is a comparison, until that is committed.
pub(super) const UNREAD: Lsn = Lsn(0);

/// What a polled table needs to continue in another run. Times are the database's, in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PollProgress {
    /// It is loaded in key ranges.
    Copying {
        /// The time before the first chunk.
        began: i64,
        /// The last key so far.
        cursor: Option<Vec<String>>,
        /// The rows so far.
        rows: u64,
    },
    /// All its rows have been read once.
    Following {
        /// The time before the latest read.
        position: i64,
        /// The time before the latest read of all rows. None if a comparison was requested.
        compared: Option<i64>,
    },
}

fn compared_at(micros: i64) -> Compared {
    Compared {
        activity: 0,
        time_ms: micros / 1000,
    }
}

impl<T: Tracking> Mirror<T> {
    /// Continues a polled table in a run that starts after `now`. `epoch` must exceed those of its events.
    pub fn from_poll_progress(
        source: T,
        progress: PollProgress,
        epoch: i64,
        selection: u64,
        now: Lsn,
    ) -> Self {
        let (PollProgress::Copying {
            began: position, ..
        }
        | PollProgress::Following { position, .. }) = progress;
        // The clock may have been set back.
        let next = Lsn(position).min(now);
        let (copy, compared) = match progress {
            PollProgress::Following { compared, .. } => (
                None,
                compared.filter(|time| *time <= now.0).map(compared_at),
            ),
            PollProgress::Copying { cursor, rows, .. } => {
                let copy = CopyProgress {
                    start: next,
                    time_ms: next.0 / 1000,
                    is_exact: false,
                    is_atomic: false,
                    replaces: false,
                    stored_rows: StoredRows::Replaced,
                    cursor,
                    rows,
                };
                (Some(copy), None)
            }
        };
        Self {
            source,
            epoch,
            selection,
            row_ids: None,
            next,
            copy,
            complete: next,
            gone: None,
            is_altering: false,
            repair: None,
            comparing: None,
            compared,
        }
    }

    /// None if another run must start its first read again.
    pub fn poll_progress(&self) -> Option<PollProgress> {
        match &self.copy {
            _ if self.cannot_resume() || self.next == UNREAD => None,
            Some(copy) => Some(PollProgress::Copying {
                began: copy.start.0,
                cursor: copy.cursor.clone(),
                rows: copy.rows,
            }),
            None => Some(PollProgress::Following {
                position: self.next.0,
                compared: self.compared.map(|compared| compared.time_ms * 1000),
            }),
        }
    }

    /// Has all rows of a polled table compared, in this run or the next, unless that was requested already.
    pub fn request_reconciliation(&mut self) {
        if self.compared.take().is_some() {
            self.queue_reconciliation(UNREAD);
        }
    }

    /// Comparisons start in the order of `since`.
    pub(super) fn queue_reconciliation(&mut self, since: Lsn) {
        self.add_repair(Repair {
            scope: Scope::Whole,
            until: UNREAD,
            since,
            limits: None,
        });
    }

    /// Records that the running copy or comparison of a polled table was committed.
    pub(super) fn end_full_read(&mut self) {
        let began = self
            .comparing
            .as_ref()
            .map_or(self.next, |repair| repair.until);
        self.next = self.next.max(began);
        // A request that arrived during the read still stands.
        self.compared = self.repair.is_none().then(|| compared_at(began.0));
        self.source.note_full_read();
    }
}

impl<L, T: Tracking> Capture<L, T> {
    /// Adds a new polled table, which gets its rows from a comparison instead of a copy.
    pub(super) fn begin_with_comparison(&mut self, table: &str, mut mirror: Mirror<T>) {
        mirror.copy = None;
        mirror.next = UNREAD;
        mirror.complete = UNREAD;
        mirror.queue_reconciliation(UNREAD);
        self.uncopied.remove(table);
        self.tables.insert(table.to_owned(), mirror);
    }

    /// Adds a polled table whose first read an earlier run did not finish.
    pub fn add_uncopied(&mut self, table: &str) {
        self.uncopied.insert(table.to_owned(), ());
    }
}
