//! What a node remembers between surveys, so that one reads only the tables that have changed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::SharedMap;
use tidegate_cluster::metadata::{State, TableId, TableState, TableStatus};

use super::stored::StoredTable;
use crate::lineage::{STATE_PREFIX, VIEW_PREFIX};

/// Rules out most tables, of which there can be many thousands, without reading them.
#[must_use]
pub fn may_be_view(table: &TableState) -> bool {
    table.head.is_some()
        && !matches!(table.status, TableStatus::Dropping { .. })
        && table
            .summary
            .map_or_else(|| table.offsets.is_empty(), |summary| summary.has_query)
        && !table.name.starts_with(VIEW_PREFIX)
        && !table.name.starts_with(STATE_PREFIX)
}

#[derive(Debug, Default)]
pub(crate) struct ViewCache(Mutex<Known>);

#[derive(Debug, Default)]
pub(super) struct Known {
    seen: SharedMap<TableId, Arc<TableState>>,
    /// The names of the tables that may be materialized views.
    pub(super) candidates: BTreeMap<TableId, String>,
    /// The last version that was read of each of them, and of their inputs.
    pub(super) tables: BTreeMap<TableId, Arc<StoredTable>>,
}

impl ViewCache {
    pub(super) fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    /// Follows the tables that were created or dropped since the last call.
    pub(super) fn advance(&mut self, state: &State) {
        for (id, _, table) in self.seen.diff(&state.tables) {
            match table.filter(|table| may_be_view(table)) {
                Some(table) => self.candidates.insert(id.clone(), table.name.clone()),
                None => self.candidates.remove(id),
            };
            if table.is_none() {
                self.tables.remove(id);
            }
        }
        self.seen = state.tables.clone();
    }
}
