//! Events in memory that are sorted by key, so that any key range is a run of positions, whatever its bounds.

use std::ops::Range;
use std::sync::OnceLock;

use arrow::array::UInt32Array;
use arrow::compute::take_arrays;
use arrow::row::Rows;
use rayon::iter::{IntoParallelIterator, ParallelIterator};
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, Result};
use tidegate_merge::key_rows;

use super::key::{Key, KeyRange};
use super::piece::into_blocks;
use super::splitters::word;
use crate::events::event_part::EventPart;
use crate::events::partition::{Picked, Regrouped};

/// Positions between two kept keys at most. Finding a bound by whole keys encodes those in between.
const FENCE_INTERVAL_MAX: usize = 16;
/// Kept keys of a block at least, since they are its sample too.
const FENCES_MIN: usize = 256;

/// Some megabytes of events. Positions are in order of key, and then of arrival.
#[derive(Debug)]
pub(crate) struct SortedBlock {
    events: EventPart,
    /// The event at each position; None if the events themselves are in that order.
    order: Option<Vec<u32>>,
    /// What all keys start with, and the next eight bytes at each position, which decide most searches.
    prefix: Key,
    words: Vec<u64>,
    /// The key at every `interval`th position.
    fences: Vec<Key>,
    interval: usize,
    /// The size in memory.
    pub bytes: usize,
    /// For a snapshot: the digest and key bits of each event, once a task has asked for some.
    pub digests: OnceLock<Vec<(u64, u32)>>,
}

impl SortedBlock {
    /// Sorts parts into blocks, in order of arrival. Their values are moved if `moves_values`, which pays off
    /// unless few of them will be fetched.
    ///
    /// # Errors
    /// `INTERNAL` if the parts disagree on types.
    pub(crate) fn of_parts(
        parts: Vec<EventPart>,
        layout: &TableLayout,
        moves_values: bool,
    ) -> Result<Vec<Self>> {
        // Each block is freed as soon as it is reordered.
        let sort = |(parts, bytes): (Vec<EventPart>, usize)| {
            let parts = &parts;
            Self::new(
                Regrouped { parts, layout }.gather(&Picked::All)?,
                bytes,
                moves_values,
            )
        };
        into_blocks(parts).into_par_iter().map(sort).collect()
    }

    fn new(events: EventPart, bytes: usize, moves_values: bool) -> Result<Self> {
        let keys = key_rows(&events.keys)?;
        let prefix = common_prefix(&keys);
        let (words, order): (Vec<u64>, Vec<u32>) =
            key_order(&keys, prefix.len()).into_iter().unzip();
        let interval = (order.len() / FENCES_MIN).clamp(1, FENCE_INTERVAL_MAX);
        let fence = |event: &u32| keys.row(*event as usize).data().into();
        let fences = order.iter().step_by(interval).map(fence).collect();
        let (events, order) = match (order.is_sorted(), moves_values) {
            (true, _) => (events, None),
            (false, true) => (events.take(&order)?, None),
            (false, false) => (events, Some(order)),
        };
        Ok(Self {
            events,
            order,
            prefix,
            words,
            fences,
            interval,
            bytes,
            digests: OnceLock::new(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    /// All events, in no particular order.
    pub(crate) fn events(&self) -> &EventPart {
        &self.events
    }

    /// Where in [`Self::events`] the event at a position is.
    pub(crate) fn event_at(&self, position: usize) -> u32 {
        let order = self.order.as_ref();
        order.map_or(position as u32, |order| order[position])
    }

    /// Keys at a fixed interval, each with the number of events that it represents.
    pub(crate) fn sample(&self) -> impl Iterator<Item = (Key, u64)> + '_ {
        let weight = |at: usize| self.interval.min(self.len() - at * self.interval) as u64;
        let fences = self.fences.iter().enumerate();
        fences.map(move |(at, key)| (key.clone(), weight(at)))
    }

    /// The positions of the keys in a range.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn positions(&self, range: &KeyRange) -> Result<Range<usize>> {
        let end = match &range.end {
            Some(end) => self.count_below(end)?,
            None => self.len(),
        };
        Ok(self.count_below(&range.start)?.min(end)..end)
    }

    fn count_below(&self, bound: &[u8]) -> Result<usize> {
        let Some(rest) = bound.strip_prefix(&*self.prefix) else {
            return Ok(if *bound < *self.prefix { 0 } else { self.len() });
        };
        let below = self.words.partition_point(|key| *key < word(rest));
        if self.words.get(below) != Some(&word(rest)) {
            return Ok(below);
        }
        let Some(fence) = self
            .fences
            .partition_point(|key| **key < *bound)
            .checked_sub(1)
        else {
            return Ok(0);
        };
        let between = fence * self.interval + 1..self.len().min((fence + 1) * self.interval);
        let events = UInt32Array::from_iter_values(between.clone().map(|at| self.event_at(at)));
        let keys = take_arrays(&self.events.keys, &events, None)
            .map_err(|e| Error::internal("failed to read the keys of a block").with_source(e))?;
        let keys = key_rows(&keys)?;
        Ok(between.start + keys.iter().take_while(|key| key.data() < bound).count())
    }

    /// The events at consecutive positions.
    ///
    /// # Errors
    /// `INTERNAL` if they cannot be gathered.
    pub(crate) fn load(&self, positions: Range<usize>) -> Result<EventPart> {
        match &self.order {
            Some(order) => self.events.take(&order[positions]),
            None => Ok(self.events.slice(positions)),
        }
    }
}

fn common_prefix(keys: &Rows) -> Key {
    let first = keys.iter().next().map_or(&[][..], |row| row.data());
    let common = keys.iter().fold(first.len(), |common, row| {
        let pairs = first.iter().zip(row.data()).take(common);
        pairs.take_while(|(a, b)| a == b).count()
    });
    first[..common].into()
}

/// The rows by key and then by number, each with the eight bytes after the common prefix. Whole keys decide only ties.
fn key_order(keys: &Rows, common: usize) -> Vec<(u64, u32)> {
    let words = keys.iter().map(|row| word(&row.data()[common..]));
    let mut entries: Vec<(u64, u32)> = words.zip(0..).collect();
    entries.sort_unstable();
    for tied in entries.chunk_by_mut(|a, b| a.0 == b.0) {
        tied.sort_by_key(|(_, row)| keys.row(*row as usize).data());
    }
    entries
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, Int64Array, StringArray};
    use tidegate_change::key::KeyHash;
    use tidegate_merge::EventKind;

    use super::*;
    use crate::events::event_part::{Places, Sources};

    /// Events whose record number is their arrival.
    fn part(keys: &[String]) -> EventPart {
        let column: ArrayRef = Arc::new(StringArray::from_iter_values(keys));
        EventPart {
            keys: vec![column],
            hashes: vec![KeyHash(0); keys.len()],
            sequence: Arc::new(Int64Array::from(vec![0; keys.len()])),
            kinds: vec![EventKind::Upsert; keys.len()],
            payload: Vec::new(),
            old_keys: None,
            clues: None,
            places: Places {
                ranks: Vec::new(),
                sources: Sources::One(0),
                rows: (0..keys.len() as u64).collect(),
            },
        }
    }

    fn bound(key: &str) -> Key {
        key_rows(&part(&[key.to_owned()]).keys)
            .unwrap()
            .row(0)
            .data()
            .into()
    }

    #[test]
    fn a_range_has_exactly_its_keys_in_order_of_key_and_arrival() {
        // Repeated keys, many of which differ only after eight equal bytes.
        let key = |n: usize| format!("{}-tenant-of-a-shop-{:03}", n % 3, n * 7919 % 500);
        for (count, moves_values) in [(1, true), (300, false), (9_000, true), (9_000, false)] {
            let keys: Vec<String> = (0..count).map(key).collect();
            let block = SortedBlock::new(part(&keys), 0, moves_values).unwrap();
            assert_eq!(
                block.sample().map(|(_, rows)| rows).sum::<u64>(),
                count as u64
            );
            let bounds = [
                "0".to_owned(),
                key(0),
                key(7),
                key(14),
                format!("{}x", key(2)),
                "3".to_owned(),
            ];
            for (start, end) in bounds
                .iter()
                .flat_map(|a| bounds.iter().map(move |b| (a, b)))
            {
                let range = KeyRange {
                    start: bound(start),
                    end: Some(bound(end)),
                };
                let mut expected: Vec<u64> = (0..count as u64).collect();
                expected.retain(|row| (start..end).contains(&&keys[*row as usize]));
                expected.sort_by_key(|row| &keys[*row as usize]);
                let found = block.load(block.positions(&range).unwrap()).unwrap();
                assert_eq!(found.places.rows, expected, "{start}..{end} of {count}");
            }
            assert_eq!(block.positions(&KeyRange::default()).unwrap(), 0..count);
        }
    }
}
