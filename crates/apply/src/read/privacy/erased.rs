//! Drops the events of erased keys, and finds those that make such a key a new record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, StructArray};
use arrow::buffer::NullBuffer;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::{SequenceBytes, SequenceEncoder};
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::spec::{SourceFormat, TableLayout, TableMode};
use tidegate_change::{Result, SourceBatch};
use tidegate_merge::EventKind;
use tidegate_privacy::hashes::{ErasedHash, KeyHasher, aliases};
use tidegate_privacy::ledger::{
    ErasedEvent, EventAction, commit_micros, judge, was_committed_before,
};

use crate::events::event_part::EventPart;
use crate::read::classify::Classified;
use crate::read::privacy::ledger::records::{RecordKeys, former_names};
use crate::read::privacy::ledger::{self, Ledger};
use crate::read::spec::ReadSpec;
use crate::table::progress::{sequence_from_json, sequence_to_json};
use crate::work::FileAdmission;

/// Stands for an invalid record.
const WITHHELD: &str = r#""withheld, because its key was erased before""#;

/// What the events of a batch change in the ledger.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LedgerChanges {
    returned: BTreeSet<ErasedHash>,
    /// Each sequence as comparable bytes, and as it is stored.
    floors: BTreeMap<ErasedHash, (Vec<u8>, Value)>,
}

impl LedgerChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.returned.is_empty() && self.floors.is_empty()
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.returned.extend(other.returned);
        other
            .floors
            .into_iter()
            .for_each(|(hash, floor)| self.raise(hash, floor));
    }

    fn raise(&mut self, hash: ErasedHash, floor: (Vec<u8>, Value)) {
        if self.floors.get(&hash).is_none_or(|known| known.0 < floor.0) {
            self.floors.insert(hash, floor);
        }
    }

    /// The changed ledger, and whether the batch must be read again because it dropped a delete of a key that returns.
    pub(crate) fn apply_to(self, ledger: &Ledger) -> (Ledger, bool) {
        let (mut ledger, mut lacks_deletes) = (ledger.clone(), false);
        for hash in self.returned {
            ledger.change(hash, |entry| entry.has_returned = true);
            lacks_deletes |= self.floors.contains_key(&hash);
        }
        for (hash, (_, floor)) in self.floors.into_iter().filter(|_| !lacks_deletes) {
            ledger.change(hash, |entry| entry.floor = floor);
        }
        (ledger, lacks_deletes)
    }
}

/// The file from which some events come.
pub(crate) struct EventSource {
    pub(crate) number: u32,
    /// The keys that the events had before they got the file's tag. An erasure may have recorded those.
    pub(crate) untagged: Option<ArrayRef>,
    pub(crate) admission: FileAdmission,
}

/// The filter of one round of reading.
pub(crate) struct ErasedKeys {
    ledger: Arc<Ledger>,
    records: Vec<RecordKeys>,
    /// As in [`ReadSpec`].
    written_ms: Vec<Option<i64>>,
    /// Whether the events come from a change feed, which has the time of each.
    is_feed: bool,
    is_snapshot: bool,
    is_append: bool,
    /// Whether any event can be newer than an erasure.
    is_ordered: bool,
    /// The position of a mirror's row id among the key columns.
    row_id: Option<usize>,
    /// The columns of aliases: their names at the erasure, and their current ones.
    alias_columns: Vec<(Vec<String>, Vec<String>)>,
}

impl ErasedKeys {
    pub(crate) fn of(spec: &ReadSpec, layout: &TableLayout) -> Result<Option<Self>> {
        let (Some(ledger), mode) = (&spec.erased, spec.resolved.spec.mode) else {
            return Ok(None);
        };
        let current_name = |name: &String| {
            let mut columns = layout.columns.iter().map(|column| &column.name);
            columns
                .find(|column| former_names(layout, column).contains(name))
                .unwrap_or(name)
                .clone()
        };
        let mut alias_columns = Vec::new();
        for names in &ledger.alias_columns {
            // Another column may have had one of the names, before the erasure or since.
            alias_columns.push((names.clone(), names.clone()));
            alias_columns.push((names.clone(), names.iter().map(current_name).collect()));
        }
        alias_columns.dedup();
        Ok(Some(Self {
            row_id: aliases::row_id_position(&spec.resolved, layout),
            alias_columns,
            records: ledger
                .hashers()
                .map(|hasher| RecordKeys::new(&spec.resolved, layout, *hasher))
                .collect::<Result<_>>()?,
            ledger: Arc::clone(ledger),
            written_ms: spec.written_ms.clone(),
            is_feed: spec.resolved.spec.source.format == SourceFormat::Delta,
            is_snapshot: spec.snapshot.is_some(),
            is_append: mode == TableMode::Append,
            is_ordered: mode == TableMode::Snapshot
                || (mode != TableMode::Append && layout.sequence_by != SequenceSource::None),
        }))
    }

    fn is_erased(&self, hash: Option<ErasedHash>) -> bool {
        self.ledger
            .get(hash)
            .is_some_and(|entry| !entry.has_returned)
    }

    /// The events that are applied. The others, and the rejects of erased keys, count as ignored.
    pub(crate) fn filter(
        &self,
        source: &EventSource,
        mut part: EventPart,
        (batch, classified): (&SourceBatch, &mut Classified),
        encoder: &SequenceEncoder,
        changes: &mut LedgerChanges,
    ) -> Result<EventPart> {
        self.filter_rejects(classified)?;
        if part.len() == 0 {
            return Ok(part);
        }
        let mut identities = self
            .ledger
            .hashers()
            .map(|hasher| hasher.hashes(&part.keys))
            .collect::<Result<Vec<_>>>()?;
        let key_count = identities.len();
        for hasher in self.ledger.hashers() {
            identities.extend(self.aliases(hasher, source, &part, (batch, classified))?);
        }
        let mut kept = Vec::with_capacity(part.len());
        let mut in_source = 0;
        let written_ms = self
            .written_ms
            .get(source.number as usize)
            .copied()
            .flatten();
        'events: for event in 0..part.len() {
            let kind = part.kinds[event];
            // An identical row may remain, so a delete is recognized only by its key.
            let count = if kind == EventKind::Upsert {
                identities.len()
            } else {
                key_count
            };
            let mut returned = Vec::new();
            for hash in identities[..count]
                .iter()
                .filter_map(|hashes| hashes[event])
            {
                let Some(entry) = self.ledger.get(Some(hash)) else {
                    continue;
                };
                let row = classified.events_in_batch.value(event) as usize;
                let sequence =
                    SequenceBytes::from_row(encoder.encode(&part.sequence.slice(event, 1))?.row(0));
                let is_copy = batch.operations[row] == SourceOperation::Copy;
                let is_backlog = kind == EventKind::Upsert
                    && !is_copy
                    && was_committed_before(entry, batch, row);
                // After a replacement with another type of sequence, no event is known to be newer.
                let floor = sequence_from_json(encoder, &entry.floor);
                let is_newer = self.is_ordered
                    && !is_backlog
                    && (floor.is_ok_and(|floor| floor.as_ref() < Some(&sequence))
                        || (entry.has_returned && part.places.is_undated(event)));
                let committed = commit_micros(batch, row).filter(|_| self.is_feed);
                let written_ms = committed.map(|micros| micros / 1_000).or(written_ms);
                let facts = ErasedEvent {
                    is_upsert: kind == EventKind::Upsert,
                    is_snapshot: self.is_snapshot || is_copy,
                    is_newer,
                    was_waiting: written_ms.is_some() && written_ms <= entry.erased_ms,
                };
                let verdict = judge(entry, facts);
                match verdict {
                    EventAction::Apply | EventAction::Drop => {}
                    EventAction::Return => returned.push(hash),
                    EventAction::RaiseFloor => changes.raise(
                        hash,
                        (
                            sequence.0.to_vec(),
                            sequence_to_json(encoder, Some(&sequence))?,
                        ),
                    ),
                    EventAction::InSource => in_source += 1,
                }
                if !matches!(verdict, EventAction::Apply | EventAction::Return) {
                    continue 'events;
                }
            }
            changes.returned.extend(returned);
            kept.push(event as u32);
        }
        if in_source > 0 {
            classified.warnings.push(ledger::in_source(in_source));
        }
        part.old_keys = part
            .old_keys
            .take()
            .map(|old| self.without_erased(old))
            .transpose()?;
        classified.ignored += (part.len() - kept.len()) as u64;
        if kept.len() == part.len() {
            Ok(part)
        } else {
            part.take(&kept)
        }
    }

    /// The hashes of the events' aliases, for each kind.
    fn aliases(
        &self,
        hasher: &KeyHasher,
        source: &EventSource,
        part: &EventPart,
        (batch, classified): (&SourceBatch, &Classified),
    ) -> Result<Vec<Vec<Option<ErasedHash>>>> {
        let mut identities = Vec::new();
        if let Some(keys) = &source.untagged {
            identities.push(hasher.hashes(std::slice::from_ref(keys))?);
        }
        let keys = source.untagged.as_ref().or_else(|| part.keys.first());
        let is_compared = self.is_append && !is_on(Mutant::RevivesErased);
        if let Some(keys) = keys.filter(|_| is_compared && source.admission.is_repeat) {
            identities.push(aliases::of_file_records(hasher, keys)?);
        }
        match self.row_id {
            Some(position) => identities.push(aliases::of_row_ids(hasher, &part.keys, position)?),
            None if is_compared && source.admission.is_reload => {}
            None => return Ok(identities),
        }

        for (erased_names, names) in &self.alias_columns {
            let columns = names.iter().map(|name| {
                let column = batch.columns.column_by_name(name);
                column
                    .filter(|column| !column.data_type().is_nested())
                    .cloned()
            });
            if let Some(columns) = columns.collect::<Option<Vec<_>>>() {
                let hashes = aliases::of_values(hasher, erased_names, &columns)?;
                let rows = classified.events_in_batch.values().iter();
                identities.push(rows.map(|row| hashes[*row as usize]).collect());
            }
        }
        Ok(identities)
    }

    fn filter_rejects(&self, classified: &mut Classified) -> Result<()> {
        for mut event in std::mem::take(&mut classified.rejects) {
            let mut hashes = Vec::new();
            for (records, hasher) in self.records.iter().zip(self.ledger.hashers()) {
                hashes.extend(records.of(&event.raw)?);
                hashes.extend(hasher.of_record(&event.raw));
            }
            if hashes.iter().any(|hash| self.is_erased(Some(*hash))) {
                classified.ignored += 1;
                continue;
            }
            // An invalid event has no sequence, so it may be older than the erasure of a key that has returned.
            if hashes
                .iter()
                .any(|hash| self.ledger.get(Some(*hash)).is_some())
            {
                WITHHELD.clone_into(&mut event.raw);
            }
            classified.rejects.push(event);
        }
        Ok(())
    }

    /// A key change from an erased key is an insert, so that the journal does not store that key.
    fn without_erased(&self, old: StructArray) -> Result<StructArray> {
        let mut valid = Vec::from_iter((0..old.len()).map(|row| old.is_valid(row)));
        for hasher in self.ledger.hashers() {
            for (is_valid, hash) in valid.iter_mut().zip(hasher.hashes(old.columns())?) {
                *is_valid &= !self.is_erased(hash);
            }
        }
        let (fields, columns, _) = old.into_parts();
        Ok(StructArray::new(
            fields,
            columns,
            Some(NullBuffer::from(valid)),
        ))
    }
}
