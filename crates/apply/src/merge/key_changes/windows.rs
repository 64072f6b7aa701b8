//! Computes departures in windows, so that the rows they hold fit in memory.
//!
//! A departure depends only on lower sequences of its chain, so windows follow each chain in sequence order.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::ArrayRef;
use tidegate_change::key::CanonicalKeys;
use tidegate_change::sequence::{SequenceBytes, normalize_floats};
use tidegate_change::{Error, IndexHash, Result};
use tidegate_merge::{
    Carried, Departure, DepartureEvents, EventKind, Events, KeyChangeStatus, PayloadColumn, Stored,
    StoredRef, filled_payload,
};

use super::journal::{Journal, decoded_bytes};
use super::links::{Link, Links};
use super::{Outcome, hashes, known_hashes};
use crate::events::backlog::Backlog;
use crate::events::event_part::{EventPart, Places, Sources};
use crate::merge::lookup::need::Need;
use crate::merge::slice::SliceMeans;
use crate::merge::{history, lookup};
use crate::resources::allocated::allocated_bytes;
use crate::resources::spill::kept_batches::KeptBatches;

/// Assumed bytes of a row until one has been read.
const FIRST_ROW_BYTES: usize = 256 << 10;
/// Limits the harm of a window whose rows are much larger than those before.
const WINDOW_GROWTH: usize = 4;
/// Approximate bytes that a departure holds for each column, apart from the value.
const CELL_BYTES: usize = 256;

/// What the departures from a key need to know about it.
#[derive(Default)]
struct Origin {
    /// Departures that are not computed yet.
    pending: usize,
    /// Its events, sorted.
    events: Vec<u32>,
    /// What key changes gave it, by ascending sequence.
    carried: Vec<Carried>,
}

/// The events of a group of chains.
struct GroupIndex<'a> {
    part: &'a EventPart,
    events: DepartureEvents<'a>,
    origins: HashMap<IndexHash, Origin>,
    /// The key changes that are not filled yet, by sequence and new key.
    changes: HashMap<(SequenceBytes, IndexHash), Vec<u32>>,
    old_keys: Vec<Option<IndexHash>>,
}

/// A departure with the events of the batch that are its upsert half.
struct Row<'a> {
    link: &'a Link,
    departure: Departure,
    changes: Vec<u32>,
    carried: Option<Carried>,
}

pub(super) struct Windows<'a> {
    means: &'a SliceMeans,
    journal: &'a Journal,
    /// Which payload columns the batch has.
    columns: Vec<bool>,
    bytes_max: usize,
    /// Departures in the next window.
    size: usize,
    /// By new key: the lowest sequence of a waiting key change.
    waiting: HashMap<IndexHash, SequenceBytes>,
    /// The rows for the journal, which the node that composes the commit writes.
    departures: &'a mut KeptBatches,
    outcome: Outcome,
}

impl<'a> Windows<'a> {
    pub(super) fn new(
        means: &'a SliceMeans,
        journal: &'a Journal,
        links: &Links,
        columns: &[bool],
        bytes_max: usize,
        departures: &'a mut KeptBatches,
    ) -> Self {
        let mut outcome = Outcome::default();
        outcome.report.too_late = links.too_late;
        outcome.report.undetermined = links.displaced;
        Self {
            means,
            journal,
            columns: columns.to_vec(),
            bytes_max,
            size: bytes_max / FIRST_ROW_BYTES,
            waiting: links.waiting.clone(),
            departures,
            outcome,
        }
    }

    /// Computes the departures of some whole chains, and adds the filled key changes and revisions to the backlog.
    pub(super) async fn run(
        &mut self,
        part: &EventPart,
        mut links: &[&Link],
        backlog: &mut Backlog,
    ) -> Result<()> {
        let means = self.means;
        let mut index = GroupIndex::new(means, part, links)?;
        while !links.is_empty() {
            let window;
            (window, links) = links.split_at(self.size.clamp(1, links.len()));
            let (mut rows, mut bytes) = self.load(window).await?;
            for row in &mut rows {
                index.identify(row, &self.columns);
            }
            bytes += self.take_stored(&mut rows).await?;
            for row in &mut rows {
                self.conclude(&mut index, row)?;
            }
            backlog.take(self.filled_changes(part, &rows)?)?;
            if let Some(revisions) = self.revisions(&rows)? {
                backlog.take(revisions)?;
            }
            bytes = bytes.max(self.save(&rows)?);
            let row_bytes = bytes / window.len() + CELL_BYTES * (1 + self.columns.len());
            self.size =
                (self.bytes_max / row_bytes).min(self.size.max(1).saturating_mul(WINDOW_GROWTH));
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Outcome {
        self.outcome
    }

    /// The departures as the journal has them, and the bytes that were read.
    async fn load<'l>(&self, links: &[&'l Link]) -> Result<(Vec<Row<'l>>, usize)> {
        let (table, rules) = (&*self.means.table, &*self.means.rules);
        let mut by_file: BTreeMap<usize, BTreeMap<u32, usize>> = BTreeMap::new();
        for (at, link) in links.iter().enumerate() {
            for stored in &link.stored {
                by_file
                    .entry(stored.file)
                    .or_default()
                    .insert(stored.row, at);
            }
        }
        let (mut loaded, mut bytes) = (vec![None::<Departure>; links.len()], 0);
        for (file, rows) in by_file {
            let (schema, positions) = (Departure::schema(rules), rows.keys().copied().collect());
            let read = self.journal.files[file]
                .read(table, &schema, Some(positions))
                .await?;
            bytes += allocated_bytes(read.columns());
            for (at, departure) in rows.into_values().zip(Departure::decode(rules, &read)?) {
                loaded[at] = loaded[at]
                    .take()
                    .into_iter()
                    .chain([departure])
                    .reduce(Departure::join);
            }
        }
        let row = |(link, loaded): (&&'l Link, Option<Departure>)| Row {
            link,
            departure: loaded.unwrap_or_else(|| Departure::new(rules, link.sequence.clone())),
            changes: Vec::new(),
            carried: None,
        };
        Ok((links.iter().zip(loaded).map(row).collect(), bytes))
    }

    /// Gives new departures what the table holds of their old keys. Returns the bytes that were read.
    async fn take_stored(&self, rows: &mut [Row<'_>]) -> Result<usize> {
        let (table, rules) = (&*self.means.table, &*self.means.rules);
        let (mut numbers, mut keys, mut key_of) = (HashMap::new(), Vec::new(), Vec::new());
        let mut departures: Vec<&mut Departure> = Vec::new();
        for row in rows
            .iter_mut()
            .filter(|row| row.departure.needs_stored(rules))
        {
            key_of.push(*numbers.entry(row.link.old).or_insert_with(|| {
                keys.push(row.departure.old_key().map(<[ArrayRef]>::to_vec));
                keys.len() - 1
            }));
            departures.push(&mut row.departure);
        }
        if departures.is_empty() {
            return Ok(0);
        }
        let keys = Departure::key_columns(rules, keys.iter().map(Option::as_deref))?;
        if let Some(rules) = &self.means.history {
            let mut by_key = vec![Vec::new(); numbers.len()];
            key_of
                .iter()
                .enumerate()
                .for_each(|(at, key)| by_key[*key].push(at));
            let bytes =
                history::visit_records(table, rules, &keys, self.bytes_max, |key, record| {
                    by_key[key]
                        .iter()
                        .try_for_each(|at: &usize| departures[*at].take_record(record))
                })
                .await?;
            departures.into_iter().for_each(Departure::finish_stored);
            return Ok(bytes);
        }
        let found = lookup::find(table, &keys, Need::All).await?;
        let refs: Vec<StoredRef> = key_of.iter().map(|key| found.refs[*key]).collect();
        let stored = Stored {
            refs: &refs,
            rows: &found.rows,
            tombstones: &found.tombstones,
        };
        Departure::take_stored(rules, &mut departures, &stored)?;
        Ok(allocated_bytes(found.rows.columns()))
    }

    /// Completes a departure with the batch's events and passes its values on to the next one of the chain.
    fn conclude(&mut self, index: &mut GroupIndex<'_>, row: &mut Row<'_>) -> Result<()> {
        let link = row.link;
        if let Some(origin) = link.old.and_then(|key| index.origins.get_mut(&key)) {
            index
                .events
                .give_events(&mut row.departure, &origin.events)?;
            row.departure.take_carried(&origin.carried)?;
            origin.pending -= 1;
            if origin.pending == 0 {
                origin.carried = Vec::new();
            }
        }
        let earlier = link.old.and_then(|key| self.waiting.get(&key));
        let awaits_earlier = earlier.is_some_and(|earlier| *earlier < link.sequence);
        row.carried = row.departure.conclude(&self.means.rules, awaits_earlier)?;
        let Some((carried, key)) = row.carried.as_ref().zip(link.new) else {
            return Ok(());
        };
        match carried.status {
            KeyChangeStatus::Waiting => {
                let lowest = self
                    .waiting
                    .entry(key)
                    .or_insert_with(|| link.sequence.clone());
                *lowest = link.sequence.clone().min(lowest.clone());
                self.outcome.report.pending += u64::from(carried.is_new_status);
            }
            KeyChangeStatus::Unresolved if carried.is_new_status => {
                self.outcome.unresolved += carried.unknown;
            }
            KeyChangeStatus::Unresolved | KeyChangeStatus::Complete => {}
        }
        // A row that stays on its key outlives the delete of the row that it displaced.
        if carried.is_revision || link.old == link.new {
            self.outcome.revisions.add(&row.departure)?;
        }
        if let Some(origin) = index
            .origins
            .get_mut(&key)
            .filter(|origin| origin.pending > 0)
        {
            origin.carried.push(carried.clone());
        }
        Ok(())
    }

    /// The batch's own key changes with their values.
    fn filled_changes(&self, part: &EventPart, rows: &[Row<'_>]) -> Result<EventPart> {
        let (mut events, mut carried) = (Vec::new(), Vec::new());
        for row in rows {
            for event in &row.changes {
                events.push(*event);
                carried.push(
                    row.carried
                        .as_ref()
                        .ok_or_else(|| Error::internal("a key change has no values"))?,
                );
            }
        }
        let changes = part.take(&events)?;
        Ok(EventPart {
            payload: filled_payload(&self.means.rules, &changes.payload, &carried)?,
            old_keys: None,
            ..changes
        })
    }

    /// Upserts that set only the carried values, for key changes of earlier batches whose values changed.
    fn revisions(&self, rows: &[Row<'_>]) -> Result<Option<EventPart>> {
        let rules = &*self.means.rules;
        let earlier = rows.iter().filter(|row| row.changes.is_empty());
        let (departures, carried): (Vec<&Departure>, Vec<&Carried>) = earlier
            .filter_map(|row| {
                Some((
                    &row.departure,
                    row.carried.as_ref().filter(|own| own.is_revision)?,
                ))
            })
            .unzip();
        if departures.is_empty() {
            return Ok(None);
        }
        let keys = Departure::key_columns(rules, departures.iter().map(|own| own.new_key()))?;
        let sequences = departures.iter().map(|own| Some(own.sequence()));
        let unset = vec![PayloadColumn::default(); self.columns.len()];
        Ok(Some(EventPart {
            hashes: CanonicalKeys::encode(&keys)?.key_hashes(),
            keys,
            sequence: self.means.table.encoder.decode_bytes(sequences)?,
            kinds: vec![EventKind::Upsert; carried.len()],
            payload: filled_payload(rules, &unset, &carried)?,
            old_keys: None,
            clues: None,
            places: Places {
                sources: Sources::One(0),
                rows: vec![0; carried.len()],
                ranks: Vec::new(),
            },
        }))
    }

    /// Adds the departures that changed to the journal. Returns their bytes.
    fn save(&mut self, rows: &[Row<'_>]) -> Result<usize> {
        let rules = &*self.means.rules;
        let mut changed = Vec::new();
        for row in rows.iter().filter(|row| row.departure.needs_saving(rules)) {
            changed.push(&row.departure);
            for stored in row.link.stored.iter().filter(|stored| stored.is_waiting) {
                let path = self.journal.files[stored.file].path.clone();
                *self
                    .outcome
                    .report
                    .journal
                    .replaced
                    .entry(path)
                    .or_default() += 1;
            }
        }
        if changed.is_empty() {
            return Ok(0);
        }
        let encoded = Departure::encode(rules, &changed)?;
        let bytes = decoded_bytes(&encoded);
        self.departures.push(encoded)?;
        Ok(usize::try_from(bytes).unwrap_or(usize::MAX))
    }
}

impl<'a> GroupIndex<'a> {
    fn new(means: &'a SliceMeans, part: &'a EventPart, links: &[&Link]) -> Result<Self> {
        let events = Events {
            keys: part.keys.clone(),
            sequence: Arc::clone(&part.sequence),
            kinds: part.kinds.clone(),
            payload: part.payload.clone(),
            payload_rows: None,
        };
        let events = DepartureEvents::new(&means.rules, events)?;
        let mut origins: HashMap<IndexHash, Origin> = HashMap::new();
        for key in links.iter().filter_map(|link| link.old) {
            origins.entry(key).or_default().pending += 1;
        }
        let mut changes: HashMap<_, Vec<u32>> = HashMap::new();
        for (event, key) in (0u32..).zip(hashes(&part.keys)?) {
            if let Some(origin) = origins.get_mut(&key) {
                origin.events.push(event);
            }
            if part.lacks_values(event as usize) {
                changes
                    .entry((events.sequence(event), key))
                    .or_default()
                    .push(event);
            }
        }
        origins
            .values_mut()
            .for_each(|origin| events.sort(&mut origin.events));
        let old_keys = part
            .old_keys
            .as_ref()
            .map(|old| known_hashes(old.columns()));
        let old_keys = old_keys.transpose()?.unwrap_or_default();
        Ok(Self {
            part,
            events,
            origins,
            changes,
            old_keys,
        })
    }

    /// Gives a departure its keys and its upsert half.
    fn identify(&mut self, row: &mut Row<'_>, columns: &[bool]) {
        let link = row.link;
        if let Some(changes) = link
            .new
            .and_then(|key| self.changes.get_mut(&(link.sequence.clone(), key)))
        {
            let is_own = |event: &mut u32| {
                self.old_keys[*event as usize].is_none_or(|key| Some(key) == link.old)
            };
            row.changes = changes.extract_if(.., is_own).collect();
        }
        for event in &row.changes {
            self.events.give_change(&mut row.departure, *event, columns);
            if let Some(old) = self.old_keys[*event as usize].and(self.part.old_keys.as_ref()) {
                let key = old
                    .columns()
                    .iter()
                    .map(|column| normalize_floats(&column.slice(*event as usize, 1)));
                row.departure.name_old_key(&key.collect::<Vec<_>>(), 0);
            }
        }
        if let Some(event) = link
            .old
            .and_then(|key| self.origins.get(&key)?.events.first())
        {
            row.departure.name_old_key(&self.part.keys, *event as usize);
        }
    }
}
