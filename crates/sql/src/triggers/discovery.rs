//! Finds the views that have a trigger. A table's spec is read once, and a view's again after each of its commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::{Error, SharedMap};
use tidegate_cluster::metadata::{State, TableId, TableState, TableStatus};
use tidegate_engine::lineage::{VIEW_DEFINITION, trigger};
use tidegate_engine::views::may_be_view;
use tidegate_pipeline::Host;

#[derive(Default)]
pub(super) struct Discovery {
    /// The names of the views that have a trigger.
    pub(super) triggered: BTreeMap<TableId, String>,
    /// The views that have none, and were read by the last update.
    pub(super) untriggered: Vec<String>,
    seen: SharedMap<TableId, Arc<TableState>>,
    /// An ordinary table never becomes a view.
    ordinary: BTreeSet<TableId>,
    unread: BTreeSet<TableId>,
}

impl Discovery {
    /// Returns the errors of the tables that could not be read. The next call tries them again.
    pub(super) async fn update(&mut self, host: &Host, state: &State) -> Vec<Error> {
        self.unread
            .extend(self.seen.diff(&state.tables).map(|(id, ..)| id.clone()));
        self.seen = state.tables.clone();
        self.untriggered.clear();
        let mut errors = Vec::new();
        for id in std::mem::take(&mut self.unread) {
            self.triggered.remove(&id);
            let Some(table) = state
                .tables
                .get(&id)
                .filter(|table| table.status == TableStatus::Active && may_be_view(table))
            else {
                self.ordinary.remove(&id);
                continue;
            };
            if self.ordinary.contains(&id) {
                continue;
            }
            match host.sink.latest(&table.name).await {
                Ok((_, spec)) if !spec.properties.contains_key(VIEW_DEFINITION) => {
                    self.ordinary.insert(id);
                }
                Ok((_, spec)) if trigger(&spec).is_some() => {
                    self.triggered.insert(id, table.name.clone());
                }
                Ok(_) => self.untriggered.push(table.name.clone()),
                Err(error) => {
                    errors.push(error.context(format!("table {}", table.name)));
                    self.unread.insert(id);
                }
            }
        }
        errors
    }
}
