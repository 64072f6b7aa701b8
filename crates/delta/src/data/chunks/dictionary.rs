//! The distinct values of a column chunk, numbered in order of appearance.

use xxhash_rust::xxh3::xxh3_64;

use super::super::pages::plain;
use super::byte_value::{ByteValue, PREFIX_BYTES};

/// 2^64 divided by the golden ratio, which spreads similar numbers over the upper bits of a product.
pub(super) const HASH_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
const SLOTS_MIN: usize = 256;
const EMPTY: u32 = u32::MAX;

/// A hash table with linear probing over the bytes of the dictionary page, whose size the caller bounds.
#[derive(Default)]
pub(super) struct Dictionary {
    plain: Vec<u8>,
    entries: Vec<Entry>,
    slots: Vec<u32>,
}

/// A value in `plain`.
struct Entry {
    prefix: u128,
    start: usize,
    length: usize,
}

impl Dictionary {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.plain.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.plain.capacity() + size_of_val(&*self.entries) + size_of_val(&*self.slots)
    }

    pub(super) fn value(&self, index: u32) -> ByteValue<'_> {
        let entry = &self.entries[index as usize];
        ByteValue {
            prefix: entry.prefix,
            bytes: &self.plain[entry.start..][..entry.length],
        }
    }

    pub(super) fn values(&self) -> impl Iterator<Item = ByteValue<'_>> {
        (0..self.len() as u32).map(|index| self.value(index))
    }

    /// Adds the value if it is new.
    #[inline]
    pub(super) fn index_of(&mut self, value: ByteValue<'_>) -> u32 {
        if self.len() * 4 >= self.slots.len() {
            self.grow();
        }
        let slot = self.slot_of(value);
        if self.slots[slot] == EMPTY {
            self.slots[slot] = self.len() as u32;
            self.push(value);
        }
        self.slots[slot]
    }

    pub(super) fn into_plain(self) -> Vec<u8> {
        self.plain
    }

    #[cold]
    fn push(&mut self, value: ByteValue<'_>) {
        let length = value.bytes.len();
        plain::put_value(value.bytes, &mut self.plain);
        self.entries.push(Entry {
            prefix: value.prefix,
            start: self.bytes() - length,
            length,
        });
    }

    #[inline]
    fn slot_of(&self, value: ByteValue<'_>) -> usize {
        let length = value.bytes.len();
        let is_short = length <= PREFIX_BYTES;
        let hash = if is_short {
            let first = ((value.prefix >> 64) as u64).swap_bytes();
            let second = (value.prefix as u64).swap_bytes();
            (first.wrapping_mul(HASH_FACTOR).rotate_left(32) ^ second).wrapping_mul(HASH_FACTOR)
        } else {
            xxh3_64(value.bytes)
        };
        let is_equal = |entry: &Entry| {
            entry.prefix == value.prefix
                && entry.length == length
                && (is_short || self.plain[entry.start..].starts_with(value.bytes))
        };
        let mask = self.slots.len() - 1;
        let mut slot = (hash >> (64 - self.slots.len().trailing_zeros())) as usize;
        while self
            .entries
            .get(self.slots[slot] as usize)
            .is_some_and(|entry| !is_equal(entry))
        {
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
