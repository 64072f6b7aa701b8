//! The distinct values of an integer column chunk, numbered in order of appearance.

use super::super::pages::hybrid::{self, Indices};
use super::dictionary::HASH_FACTOR;

/// Enough for the dates of eleven years. A point read fetches the whole dictionary.
const ENTRIES_MAX: usize = 4096;
const SLOTS: usize = 4 * ENTRIES_MAX;
const EMPTY: u16 = u16::MAX;

/// A hash table with linear probing.
#[derive(Default)]
pub(super) struct IntegerDictionary {
    entries: Vec<i64>,
    slots: Vec<u16>,
}

impl IntegerDictionary {
    pub(super) fn entries(&self) -> &[i64] {
        &self.entries
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&*self.entries) + size_of_val(&*self.slots)
    }

    /// Encodes the values of a page, and adds the new ones. None if there are too many.
    pub(super) fn encode(&mut self, values: &[i64]) -> Option<Vec<u8>> {
        self.slots.resize(SLOTS, EMPTY);
        let slots = &mut self.slots[..SLOTS];
        let mut indices = vec![0; values.len()];
        for (index, value) in indices.iter_mut().zip(values) {
            let mut slot =
                ((*value as u64).wrapping_mul(HASH_FACTOR) >> (64 - SLOTS.ilog2())) as usize;
            loop {
                match self.entries.get(usize::from(slots[slot])) {
                    Some(entry) if entry == value => break,
                    Some(_) => slot = (slot + 1) % SLOTS,
                    None if self.entries.len() == ENTRIES_MAX => return None,
                    None => {
                        slots[slot] = self.entries.len() as u16;
                        self.entries.push(*value);
                    }
                }
            }
            *index = u32::from(slots[slot]);
        }
        Some(hybrid::encode_indices(&indices, self.entries.len()))
    }

    /// The values of a page that [`Self::encode`] returned.
    pub(super) fn decode(&self, page: &[u8], count: usize) -> Option<Vec<i64>> {
        let mut indices = Indices::new(page)?;
        (0..count)
            .map(|position| self.entries.get(indices.at(position)?).copied())
            .collect()
    }
}
