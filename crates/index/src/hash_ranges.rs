//! Entries in memory, divided by the top bits of their hash, so that each range is sorted within the CPU's cache.

use crate::entry::RawEntry;

/// Top bits of a hash that select its range.
const RANGE_BITS: u32 = 6;
/// Entries that stay in one range.
const UNDIVIDED_MAX: usize = 1 << 15;

/// Unsorted entries, in ascending ranges.
#[derive(Debug, Default)]
pub(crate) struct HashRanges {
    /// All entries, while they are few.
    undivided: Vec<RawEntry>,
    ranges: Vec<Vec<RawEntry>>,
    len: usize,
}

impl HashRanges {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn reserve(&mut self, additional: usize) {
        if self.ranges.is_empty() {
            self.undivided.reserve(additional.min(UNDIVIDED_MAX));
        }
    }

    #[inline]
    pub(crate) fn push(&mut self, entry: RawEntry) {
        self.len += 1;
        if let Some(range) = self.ranges.get_mut(range_of(&entry)) {
            return range.push(entry);
        }
        self.undivided.push(entry);
        if self.len > UNDIVIDED_MAX {
            self.divide();
        }
    }

    /// The top bits that the hashes of a range have in common.
    pub(crate) fn shared_bits(&self) -> u32 {
        if self.ranges.is_empty() {
            0
        } else {
            RANGE_BITS
        }
    }

    pub(crate) fn ranges_mut(&mut self) -> &mut [Vec<RawEntry>] {
        if self.ranges.is_empty() {
            std::slice::from_mut(&mut self.undivided)
        } else {
            &mut self.ranges
        }
    }

    /// Removes the entries, and keeps their memory for the next ones.
    pub(crate) fn clear(&mut self) {
        self.ranges_mut().iter_mut().for_each(Vec::clear);
        self.len = 0;
    }

    #[cold]
    fn divide(&mut self) {
        self.ranges = vec![Vec::new(); 1 << RANGE_BITS];
        for entry in std::mem::take(&mut self.undivided) {
            self.ranges[range_of(&entry)].push(entry);
        }
    }
}

fn range_of(entry: &RawEntry) -> usize {
    usize::try_from(entry.hash.high >> (u64::BITS - RANGE_BITS)).unwrap_or(0)
}
