//! Finds the departures that a batch adds or affects, by the hashes of their keys.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};

use tidegate_change::sequence::SequenceBytes;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::{IndexHash, Result};
use tidegate_merge::{DepartureOutlines, EventKind};

use super::journal::Journal;
use super::{hashes, known_hashes};
use crate::events::backlog::Backlog;
use crate::events::event_part::EventPart;
use crate::merge::slice::SliceMeans;
use crate::table::TableView;
use crate::table::progress::sequence_from_json;

/// Most deletes of one batch whose rows are kept. The latest ones are those whose other half may still come.
pub(super) const DELETES_MAX: usize = 250_000;

/// A departure without its values.
#[derive(Debug)]
pub(super) struct Link {
    pub sequence: SequenceBytes,
    /// None for an insert whose delete is not known.
    pub old: Option<IndexHash>,
    /// None for a delete alone.
    pub new: Option<IndexHash>,
    /// Its rows in the journal: two if the halves were stored apart.
    pub stored: Vec<StoredLink>,
    is_affected: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StoredLink {
    /// Position among the journal's files.
    pub file: usize,
    pub row: u32,
    pub is_waiting: bool,
}

impl Link {
    fn of_batch(sequence: SequenceBytes, old: Option<IndexHash>, new: Option<IndexHash>) -> Self {
        Self {
            sequence,
            old,
            new,
            stored: Vec::new(),
            is_affected: true,
        }
    }

    fn is_waiting(&self) -> bool {
        self.stored.iter().any(|own| own.is_waiting)
    }
}

/// The departures of a batch.
#[derive(Debug, Default)]
pub(super) struct Links {
    /// Those that must be computed, by ascending sequence.
    pub affected: Vec<Link>,
    /// By new key: the lowest sequence of the other key changes that are waiting.
    pub waiting: HashMap<IndexHash, SequenceBytes>,
    /// Upserts that precede a key change which the journal no longer has.
    pub too_late: u64,
    /// Key changes of displaced rows that lack values. They get those of the row that took their key.
    pub displaced: u64,
}

impl Links {
    pub(super) async fn find(
        means: &SliceMeans,
        journal: &Journal,
        backlog: &Backlog,
        deletes_max: usize,
    ) -> Result<Self> {
        let table = &*means.table;
        let mut survey = Survey {
            horizon: sequence_from_json(&table.encoder, &journal.horizon)?,
            deletes_max,
            ..Survey::default()
        };
        backlog.visit(|part| survey.take(table, part))?;
        let Some(lowest) = &survey.lowest else {
            return Ok(Self::default());
        };
        let mut set = LinkSet::default();
        set.load(means, journal, lowest).await?;
        set.mark_by_events(table, backlog)?;
        for Reverse((sequence, key)) in survey.deletes {
            set.add(Link::of_batch(sequence, Some(IndexHash(key)), None));
        }
        survey.changes.into_iter().for_each(|link| set.add(link));
        // Any other sequence can be equal for unrelated rows.
        if table.layout.sequence_by == SequenceSource::Position {
            set.pair_halves();
        }
        Ok(Self {
            too_late: survey.too_late,
            ..set.into_links()
        })
    }
}

/// What one pass over the events finds.
#[derive(Default)]
struct Survey {
    horizon: Option<SequenceBytes>,
    deletes_max: usize,
    lowest: Option<SequenceBytes>,
    changes: Vec<Link>,
    deletes: BinaryHeap<Reverse<(SequenceBytes, u128)>>,
    too_late: u64,
}

impl Survey {
    fn take(&mut self, table: &TableView, part: &EventPart) -> Result<()> {
        let sequences = table.encoder.encode(&part.sequence)?;
        let sequence = |event: u32| SequenceBytes::from_row(sequences.row(event as usize));
        let lowest = sequences.iter().min().map(SequenceBytes::from_row);
        self.lowest = self.lowest.take().into_iter().chain(lowest).min();
        if let Some(horizon) = &self.horizon {
            let events = sequences.iter().zip(&part.kinds);
            let late = events
                .filter(|(own, kind)| **kind == EventKind::Upsert && own.data() < &*horizon.0);
            self.too_late += late.count() as u64;
        }
        let lacking = part.lacking_events();
        let deletes = (0u32..)
            .zip(&part.kinds)
            .filter(|(_, kind)| **kind == EventKind::Delete);
        let mut deletes = deletes.filter(|_| self.deletes_max > 0).peekable();
        if lacking.is_empty() && deletes.peek().is_none() {
            return Ok(());
        }
        let keys = hashes(&part.keys)?;
        for (event, _) in deletes {
            self.deletes
                .push(Reverse((sequence(event), keys[event as usize].0)));
            if self.deletes.len() > self.deletes_max {
                self.deletes.pop();
            }
        }
        if let Some(old_keys) = &part.old_keys {
            let old = known_hashes(old_keys.columns())?;
            let link = |at: &u32| {
                Link::of_batch(sequence(*at), old[*at as usize], Some(keys[*at as usize]))
            };
            self.changes.extend(lacking.iter().map(link));
        }
        Ok(())
    }
}

/// Links, in which the halves and the copies of one departure are joined.
#[derive(Default)]
struct LinkSet {
    /// None where a link was joined into a later one.
    all: Vec<Option<Link>>,
    by_old: HashMap<(SequenceBytes, IndexHash), usize>,
    by_new: HashMap<(SequenceBytes, IndexHash), usize>,
}

impl LinkSet {
    fn add(&mut self, mut link: Link) {
        let place = |key: Option<IndexHash>| Some((link.sequence.clone(), key?));
        let same = [
            place(link.old).and_then(|place| self.by_old.get(&place).copied()),
            place(link.new).and_then(|place| self.by_new.get(&place).copied()),
        ];
        let agree =
            |a: Option<IndexHash>, b: Option<IndexHash>| a.is_none() || b.is_none() || a == b;
        let replaces = !link.stored.is_empty();
        for at in same.into_iter().flatten() {
            let is_same =
                |known: &mut Link| agree(known.old, link.old) && agree(known.new, link.new);
            if let Some(known) = self.all[at].take_if(is_same) {
                (link.old, link.new) = (link.old.or(known.old), link.new.or(known.new));
                link.is_affected |= known.is_affected;
                link.stored
                    .extend(known.stored.into_iter().filter(|_| !replaces));
            }
        }
        for (index, key) in [(&mut self.by_old, link.old), (&mut self.by_new, link.new)] {
            index.extend(key.map(|key| ((link.sequence.clone(), key), self.all.len())));
        }
        self.all.push(Some(link));
    }

    /// Adds the stored departures that events from `lowest` on can affect, and the waiting ones. Events that arrive in
    /// order are above all files, so they read none.
    async fn load(
        &mut self,
        means: &SliceMeans,
        journal: &Journal,
        lowest: &SequenceBytes,
    ) -> Result<()> {
        let (table, rules) = (&*means.table, &*means.rules);
        let schema = DepartureOutlines::schema(rules);
        // Once a key change is read, so are all later ones, which may replace it.
        let mut has_changes = false;
        for (number, file) in journal.files.iter().enumerate() {
            let greatest = sequence_from_json(&table.encoder, &file.max_sequence)?;
            if greatest.as_ref() < Some(lowest)
                && file.waiting == 0
                && !(has_changes && file.has_changes())
            {
                continue;
            }
            has_changes |= file.has_changes();
            let outlines =
                DepartureOutlines::decode(rules, &file.read(table, &schema, None).await?)?;
            let keys = known_hashes(&outlines.old_keys)?
                .into_iter()
                .zip(known_hashes(&outlines.new_keys)?);
            for (row, (old, new)) in (0u32..).zip(keys) {
                let sequence = outlines.sequence(row as usize);
                if new.is_some() || sequence >= *lowest {
                    let is_waiting = outlines.is_waiting(row as usize);
                    let stored = vec![StoredLink {
                        file: number,
                        row,
                        is_waiting,
                    }];
                    self.add(Link {
                        sequence,
                        old,
                        new,
                        stored,
                        is_affected: false,
                    });
                }
            }
        }
        Ok(())
    }

    /// Marks the links whose old key has an earlier event in the batch, or the delete that they wait for.
    fn mark_by_events(&mut self, table: &TableView, backlog: &Backlog) -> Result<()> {
        // By old key: its lowest event and its greatest delete.
        let old_keys = self.all.iter().flatten().filter_map(|link| link.old);
        let mut seen: HashMap<IndexHash, [Option<SequenceBytes>; 2]> =
            old_keys.map(|key| (key, [None, None])).collect();
        if seen.is_empty() {
            return Ok(());
        }
        backlog.visit(|part| {
            let sequences = table.encoder.encode(&part.sequence)?;
            for (event, key) in hashes(&part.keys)?.iter().enumerate() {
                if let Some([lowest, delete]) = seen.get_mut(key) {
                    let sequence = SequenceBytes::from_row(sequences.row(event));
                    if part.kinds[event] == EventKind::Delete {
                        *delete = delete.take().max(Some(sequence.clone()));
                    }
                    *lowest = lowest.take().into_iter().chain([sequence]).min();
                }
            }
            Ok(())
        })?;
        for link in self.all.iter_mut().flatten() {
            if let Some([Some(lowest), delete]) = link.old.and_then(|key| seen.get(&key)) {
                link.is_affected =
                    *lowest <= link.sequence || (link.is_waiting() && delete.is_some());
            }
        }
        Ok(())
    }

    /// Joins an insert that does not name its old key with the only delete at its log position.
    fn pair_halves(&mut self) {
        let links = || self.all.iter().flatten();
        let inserts = || links().filter(|link| link.old.is_none());
        let mut deletes: HashMap<&SequenceBytes, Vec<&Link>> =
            inserts().map(|link| (&link.sequence, Vec::new())).collect();
        for link in links().filter(|link| link.new.is_none()) {
            if let Some(own) = deletes.get_mut(&link.sequence) {
                own.push(link);
            }
        }
        let pair = |insert: &Link| match deletes.get(&insert.sequence)?.as_slice() {
            [delete] if insert.is_affected || delete.is_affected => Some(Link::of_batch(
                insert.sequence.clone(),
                delete.old,
                insert.new,
            )),
            _ => None,
        };
        let pairs: Vec<Link> = inserts().filter_map(pair).collect();
        pairs.into_iter().for_each(|link| self.add(link));
    }

    /// An affected key change also affects the later departures from its new key.
    fn into_links(self) -> Links {
        let mut all: Vec<Link> = self.all.into_iter().flatten().collect();
        all.sort_by(|a, b| a.sequence.cmp(&b.sequence));
        let (mut links, mut reached) = (Links::default(), HashSet::new());
        let stays = all.iter().filter(|link| link.old == link.new);
        let stays: HashSet<_> = stays.map(|link| (&link.sequence, link.old)).collect();
        let leaves = |link: &&Link| link.is_affected && link.new.is_some() && link.new != link.old;
        let leaving = all.iter().filter(leaves);
        let displaced = leaving.filter(|link| stays.contains(&(&link.sequence, link.old)));
        links.displaced = displaced.count() as u64;
        for link in all {
            if link.is_affected || link.old.is_some_and(|key| reached.contains(&key)) {
                reached.extend(link.new);
                links.affected.push(link);
            } else if let Some(key) = link.new.filter(|_| link.is_waiting()) {
                links.waiting.entry(key).or_insert(link.sequence);
            }
        }
        links
    }
}
