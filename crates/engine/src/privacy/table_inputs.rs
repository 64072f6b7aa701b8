//! Remembers the inputs of each table, so that an erasure loads only the tables that changed since the last search.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::Result;
use tidegate_cluster::heads::Head;
use tidegate_cluster::metadata::{State, TableId};
use tidegate_delta::TableSnapshot;
use tidegate_privacy::erasure::facts::{InputFacts, LineageFacts, RecordedInputs};

use crate::lineage::{Lineage, LineageInput, VIEW_DEFINITION};
use crate::privacy::cascaded::Cascaded;
use crate::reader::{Reader, resolved_spec};

/// Reads what an erasure needs of a version's lineage. A lineage of an earlier release lists only the copies of keys.
pub(super) fn lineage_facts(snapshot: &TableSnapshot) -> Result<Option<LineageFacts>> {
    let input_facts = |input: LineageInput| InputFacts {
        copies: input.known_copies(),
        id: input.id,
        name: input.name,
        upstream: input.upstream,
        joined: input.joined,
        is_filter: input.is_filter,
    };
    Ok(Lineage::of(snapshot)?.map(|lineage| LineageFacts {
        sources: lineage.sources(),
        source_ids: lineage.source_ids(),
        inputs: lineage.inputs.into_iter().map(input_facts).collect(),
        former: lineage.former,
    }))
}

type Entries = BTreeMap<TableId, (Head, Arc<RecordedInputs>)>;

/// At most one entry for each table, which is valid while the table has the same head.
#[derive(Debug, Default)]
pub(super) struct InputsCache(Mutex<Entries>);

impl InputsCache {
    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn forget_dropped_tables(&self, state: &State) {
        self.entries().retain(|id, _| state.tables.contains_key(id));
    }

    fn get(&self, id: &TableId, head: Head) -> Option<Arc<RecordedInputs>> {
        let entries = self.entries();
        let (cached_head, inputs) = entries.get(id)?;
        (*cached_head == head).then(|| Arc::clone(inputs))
    }

    /// The inputs of a table's latest version. `state` must be at least as recent as the reader.
    pub(super) async fn read(
        &self,
        reader: &Reader,
        state: &State,
        name: &str,
    ) -> Result<Arc<RecordedInputs>> {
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
        let inputs = Arc::new(RecordedInputs {
            id: snapshot.metadata.id.clone(),
            lineage: lineage_facts(&snapshot)?,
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
