//! What a stream has spooled since its last cut, for the mirror that waits to commit it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::Lsn;

/// The spooled changes of one source table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpooledTable {
    /// When the first one committed.
    pub since_ms: i64,
    /// The position of the latest one.
    pub position: Lsn,
    /// An estimate of the inserted and deleted rows. An update counts as both.
    pub rows: usize,
}

/// The changes in the open spool, by each table's key in the log. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SpooledChanges(Arc<Mutex<BTreeMap<u64, SpooledTable>>>);

impl SpooledChanges {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, SpooledTable>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a change of a table.
    pub fn add(&self, key: u64, change: SpooledTable) {
        self.lock()
            .entry(key)
            .and_modify(|table| {
                table.position = change.position;
                table.rows += change.rows;
            })
            .or_insert(change);
    }

    /// The changes so far.
    #[must_use]
    pub fn tables(&self) -> BTreeMap<u64, SpooledTable> {
        self.lock().clone()
    }

    /// Ends the spool, and returns the keys of its tables.
    pub fn cut(&self) -> BTreeSet<u64> {
        std::mem::take(&mut *self.lock()).into_keys().collect()
    }
}
