//! The distinct values of a column chunk, numbered in order of appearance.

use xxhash_rust::xxh3::xxh3_64;

use super::super::pages::plain;

const SLOTS_MIN: usize = 64;
const EMPTY: u32 = u32::MAX;

/// A hash table with linear probing over the bytes of the dictionary page, whose size the caller bounds.
#[derive(Default)]
pub(super) struct Dictionary {
    plain: Vec<u8>,
    /// Where each value is in `plain`.
    ranges: Vec<(usize, usize)>,
    slots: Vec<u32>,
}

impl Dictionary {
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.plain.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.plain.capacity() + size_of_val(&*self.ranges) + size_of_val(&*self.slots)
    }

    pub(super) fn value(&self, index: u32) -> &[u8] {
        let (start, end) = self.ranges[index as usize];
        &self.plain[start..end]
    }

    /// Adds the value if it is new.
    pub(super) fn index_of(&mut self, value: &[u8]) -> u32 {
        if self.len() * 4 >= self.slots.len() {
            self.grow();
        }
        let slot = self.slot_of(value);
        if self.slots[slot] == EMPTY {
            self.slots[slot] = self.len() as u32;
            plain::put_value(value, &mut self.plain);
            self.ranges.push((self.bytes() - value.len(), self.bytes()));
        }
        self.slots[slot]
    }

    pub(super) fn into_plain(self) -> Vec<u8> {
        self.plain
    }

    #[inline]
    fn slot_of(&self, value: &[u8]) -> usize {
        let mask = self.slots.len() - 1;
        let mut slot = xxh3_64(value) as usize & mask;
        while self.slots[slot] != EMPTY && self.value(self.slots[slot]) != value {
            slot = (slot + 1) & mask;
        }
        slot
    }

    #[cold]
    fn grow(&mut self) {
        self.slots = vec![EMPTY; (self.slots.len() * 4).max(SLOTS_MIN)];
        for index in 0..self.len() as u32 {
            let slot = self.slot_of(self.value(index));
            self.slots[slot] = index;
        }
    }
}
