//! What the checkpoint holds about a database. If it is lost, every table is copied again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_capture::Lsn;

use super::source::Tracking;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Capture<L, T> {
    pub(crate) log: L,
    /// How far the stream has been read; none until it was started.
    pub(crate) position: Option<Lsn>,
    /// By target table. One without an entry waits for its copy.
    pub(crate) tables: BTreeMap<String, Mirror<T>>,
}

/// A target table that follows the stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mirror<T> {
    pub(super) source: T,
    /// The table's version when its latest copy began. Its events outrank those of earlier copies.
    pub(super) epoch: i64,
    /// The pipeline file's choice of columns at that time.
    pub(super) selection: u64,
    /// It has every transaction that committed before this.
    pub(crate) next: Lsn,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) copy: Option<CopyProgress>,
    /// The end of the log when the database was last read for it. From here on, the table is consistent.
    pub(crate) complete: Lsn,
    /// The end of the log when its source table was found to be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gone: Option<Lsn>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct CopyProgress {
    pub(super) start: Lsn,
    pub(super) time_ms: i64,
    /// Whether it reads one snapshot. Such a copy cannot be resumed.
    pub(super) is_exact: bool,
    /// Whether the target may have older rows.
    pub(super) replaces: bool,
    pub(super) cursor: Option<Vec<String>>,
    pub(super) rows: u64,
}

impl<L: Default, T> Default for Capture<L, T> {
    fn default() -> Self {
        Self {
            log: L::default(),
            position: None,
            tables: BTreeMap::new(),
        }
    }
}

impl<L: Default + PartialEq, T> Capture<L, T> {
    pub(crate) fn is_unused(&self) -> bool {
        self.log == L::default()
    }
}

impl<L, T> Capture<L, T> {
    /// How far a table has followed the log, once it is consistent.
    pub(crate) fn reached(&self, table: &str) -> Option<i64> {
        let mirror = self.tables.get(table)?;
        (mirror.copy.is_none() && mirror.complete <= mirror.next).then_some(mirror.next.0)
    }

    /// The earliest position that any table still needs.
    pub(crate) fn needed(&self) -> Lsn {
        let tables = self.tables.values().map(|mirror| mirror.next);
        tables.chain(self.position).min().unwrap_or_default()
    }

    /// Makes one table wait for a new copy, or all of them together with the stream.
    pub(super) fn reset(&mut self, table: Option<&String>) {
        self.tables
            .retain(|own, _| table.is_some_and(|table| table != own));
        self.position.take_if(|_| table.is_none());
    }
}

impl<T: Tracking> Mirror<T> {
    /// The name of the table's stored position for `next`.
    pub(super) fn next_name(&self) -> String {
        format!("database/{}/next", self.epoch)
    }

    /// The name of the table's stored position for `complete`.
    pub(super) fn complete_name(&self) -> String {
        format!("database/{}/complete", self.epoch)
    }

    pub(super) fn is_copying_exactly(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.is_exact)
    }

    pub(super) fn advance(&mut self, to: Lsn) {
        self.next = self.next.max(to);
        let is_settled = self.copy.is_none() && self.complete <= self.next;
        self.source.advance(self.next, is_settled);
    }
}
