//! Remembers the inputs of each table, so that an erasure loads only the tables that changed since the last search.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::Result;
use tidegate_cluster::heads::Head;
use tidegate_cluster::metadata::{State, TableId};

use crate::lineage::Lineage;
use crate::privacy::cascaded::Cascaded;
use crate::reader::{Reader, resolved_spec};

/// The property that holds the query of a view.
pub(crate) const VIEW_DEFINITION: &str = "view.definition";

/// What a version of a table records about the origin of its rows.
#[derive(Debug)]
pub(crate) struct TableInputs {
    pub id: String,
    pub lineage: Option<Lineage>,
    pub view_definition: Option<String>,
    pub purged_before: u64,
}

type Entries = BTreeMap<TableId, (Head, Arc<TableInputs>)>;

/// At most one entry for each table, which is valid while the table has the same head.
#[derive(Debug, Default)]
pub(crate) struct InputsCache(Mutex<Entries>);

impl InputsCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn forget_dropped_tables(&self, state: &State) {
        self.entries().retain(|id, _| state.tables.contains_key(id));
    }

    fn get(&self, id: &TableId, head: Head) -> Option<Arc<TableInputs>> {
        let entries = self.entries();
        let (cached_head, inputs) = entries.get(id)?;
        (*cached_head == head).then(|| Arc::clone(inputs))
    }

    /// The inputs of a table's latest version. `state` must be at least as recent as the reader.
    pub(crate) async fn read(
        &self,
        reader: &Reader,
        state: &State,
        name: &str,
    ) -> Result<Arc<TableInputs>> {
        // The log may already have a pending commit.
        let key = state
            .table_named(name)
            .filter(|(_, table)| table.pending.is_none())
            .and_then(|(id, table)| Some((id, Head::of(table)?)));
        if let Some(inputs) = key.and_then(|(id, head)| self.get(id, head)) {
            return Ok(inputs);
        }
        let snapshot = reader.snapshot(name, None).await?;
        let mut properties = resolved_spec(name, &snapshot)?.spec.properties;
        let inputs = Arc::new(TableInputs {
            id: snapshot.metadata.id.clone(),
            lineage: Lineage::of(&snapshot)?,
            view_definition: properties.remove(VIEW_DEFINITION),
            purged_before: Cascaded::of(&snapshot)?.purged_before,
        });
        if let Some((id, head)) = key
            && head.version == snapshot.version
            && id.0 == inputs.id
        {
            self.entries()
                .insert(id.clone(), (head, Arc::clone(&inputs)));
        }
        Ok(inputs)
    }
}
