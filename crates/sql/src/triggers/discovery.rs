//! Finds the views that have a trigger. A table's spec is read once, and a view's again after each of its commits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::{Error, SharedMap};
use tidegate_cluster::metadata::{State, TableId, TableState, TableStatus};
use tidegate_engine::lineage::{Lineage, VIEW_DEFINITION, VIEW_PREFIX, trigger};
use tidegate_engine::views::may_be_view;
use tidegate_pipeline::Host;

/// A view as of its last refresh.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownView {
    pub(super) name: String,
    /// It rises with the time of creation.
    pub(super) incarnation: u64,
    pub(super) has_trigger: bool,
    /// The names of the tables and views that it reads.
    pub(super) inputs: Vec<String>,
    /// Whether its next refresh may read a path.
    pub(super) reads_files: bool,
}

#[derive(Default)]
pub(super) struct Discovery {
    pub(super) views: BTreeMap<TableId, KnownView>,
    /// The views that have no trigger, and were read by the last update.
    pub(super) untriggered: Vec<String>,
    /// It has the same keys as `views`.
    lineages: BTreeMap<TableId, Lineage>,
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
            self.views.remove(&id);
            self.lineages.remove(&id);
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
            let latest = host.sink.latest(&table.name).await;
            match latest.and_then(|(snapshot, spec)| {
                Ok((Lineage::of(&snapshot)?.unwrap_or_default(), spec))
            }) {
                Ok((_, spec)) if !spec.properties.contains_key(VIEW_DEFINITION) => {
                    self.ordinary.insert(id);
                }
                Ok((lineage, spec)) => {
                    let view = KnownView {
                        name: table.name.clone(),
                        incarnation: table.incarnation,
                        has_trigger: trigger(&spec).is_some(),
                        reads_files: true,
                        inputs: lineage
                            .inputs
                            .iter()
                            .map(|input| input.name.clone())
                            .collect(),
                    };
                    self.untriggered
                        .extend((!view.has_trigger).then(|| table.name.clone()));
                    self.lineages.insert(id.clone(), lineage);
                    self.views.insert(id, view);
                }
                Err(error) => {
                    errors.push(error.context(format!("table {}", table.name)));
                    self.unread.insert(id);
                }
            }
        }

        for (view, lineage) in self.views.values_mut().zip(self.lineages.values()) {
            view.reads_files = lineage.may_read_files() || has_other_plan(lineage, state);
        }
        errors
    }
}

/// Whether an input has been replaced or, as a permanent view, redefined. The lineage then no longer tells what a view reads.
fn has_other_plan(lineage: &Lineage, state: &State) -> bool {
    lineage.inputs.iter().any(|input| {
        state.table_named(&input.name).is_none_or(|(id, table)| {
            let is_redefined = table.head.is_none_or(|head| head.0 != input.version);
            id.0 != input.id || (input.name.starts_with(VIEW_PREFIX) && is_redefined)
        })
    })
}
