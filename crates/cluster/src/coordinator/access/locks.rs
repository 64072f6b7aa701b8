//! Locks that keep the tasks of one process from working on a table at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use crate::metadata::TableId;

/// A lock for each table.
#[derive(Debug, Default)]
pub(crate) struct TableLocks(pub(crate) Mutex<BTreeMap<TableId, Arc<tokio::sync::Mutex<()>>>>);

impl TableLocks {
    pub(crate) fn of(&self, id: &TableId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // One that nobody holds is made anew when it is needed: tables come and go.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(id.clone()).or_default())
    }
}
