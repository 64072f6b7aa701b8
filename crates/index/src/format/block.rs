//! A block: all entries of one slot in hash order, column by column, each column as narrow as its values allow.
//!
//! `count u32 | widths in bits: tail u8, low u8, code u8, row u8 | tail … low … code … row … | crc`
//!
//! The tail is what the slot does not say of the upper 64 bits of a hash. The lower 32 bits take no space
//! where they are all zero, as they are for integer keys.

use super::bits::{self, BitWriter};
use super::{Reader, SlotBits, seal, size, unseal, unsealed, wide};
use crate::entry::{RawEntry, StoredHash};

const COLUMNS: usize = 4;
/// Entries on either side of where a hash is expected that are looked at one by one: evenly spread hashes hardly ever
/// lie farther off in a block of the usual size.
const NEAR_ENTRIES: usize = 16;

/// Appends the block of these entries, which are of one slot and in hash order; `offset` is its place in the
/// run.
pub(crate) fn encode(out: &mut Vec<u8>, entries: &[RawEntry], slots: SlotBits, offset: u64) {
    let start = out.len();
    let tail_mask = slots.tail_mask();
    let columns = |entry: &RawEntry| -> [u64; COLUMNS] {
        let RawEntry { hash, code, row } = *entry;
        [
            hash.high & tail_mask,
            hash.low.into(),
            code.into(),
            row.into(),
        ]
    };
    let mut used_bits = [0; COLUMNS];
    for entry in entries {
        for (used, value) in used_bits.iter_mut().zip(columns(entry)) {
            *used |= value;
        }
    }
    let widths = used_bits.map(bits::width_of);
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&count.to_le_bytes());
    out.extend(widths.iter().map(|w| u8::try_from(*w).unwrap_or(u8::MAX)));
    let mut writer = BitWriter::new(out);
    for (column, width) in widths.into_iter().enumerate() {
        for entry in entries.iter().filter(|_| width > 0) {
            writer.put(columns(entry)[column], width);
        }
    }
    writer.finish();
    seal(out, start, offset);
}

/// A block whose lengths are right, and whose checksum was.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Block<'a> {
    count: usize,
    /// Upper bits of all hashes, said by the slot.
    prefix: u64,
    bytes: &'a [u8],
    /// Width and first bit of each column.
    tail: Column,
    low: Column,
    code: Column,
    row: Column,
}

#[derive(Clone, Copy, Debug)]
struct Column {
    width: u32,
    start: usize,
}

impl Column {
    fn get(self, bytes: &[u8], position: usize) -> u64 {
        bits::get(bytes, self.start + position * size(self.width), self.width)
    }

    fn get_u32(self, bytes: &[u8], position: usize) -> u32 {
        match self.width {
            0 => 0,
            _ => u32::try_from(self.get(bytes, position)).unwrap_or(u32::MAX),
        }
    }
}

impl<'a> Block<'a> {
    /// Checks and opens the bytes of a slot's block; None when they are not what was written there.
    pub(crate) fn open(bytes: &'a [u8], offset: u64, slots: SlotBits, slot: usize) -> Option<Self> {
        Self::of(unseal(bytes, offset)?, slots, slot)
    }

    /// Opens bytes whose checksum was right before: computing it reads the whole block, a look-up few lines of it.
    pub(crate) fn reopen(bytes: &'a [u8], slots: SlotBits, slot: usize) -> Option<Self> {
        Self::of(unsealed(bytes)?, slots, slot)
    }

    fn of(content: &'a [u8], slots: SlotBits, slot: usize) -> Option<Self> {
        let mut reader = Reader(content);
        let count = size(reader.u32()?);
        let mut start = 0usize;
        let mut column = |most: u32| {
            let width = u32::from(reader.u8()?);
            let column = Column { width, start };
            start = start.checked_add(count.checked_mul(size(width))?)?;
            (width <= most).then_some(column)
        };
        let tail = column(slots.tail_bits())?;
        let (low, code, row) = (column(32)?, column(32)?, column(32)?);
        let complete = reader.0.len() == start.div_ceil(8);
        (count > 0 && complete).then_some(Self {
            count,
            prefix: slots.prefix(slot),
            bytes: reader.0,
            tail,
            low,
            code,
            row,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    fn high(&self, position: usize) -> u64 {
        self.prefix | self.tail.get(self.bytes, position)
    }

    pub(crate) fn entry(&self, position: usize) -> RawEntry {
        RawEntry {
            hash: StoredHash {
                high: self.high(position),
                low: self.low.get_u32(self.bytes, position),
            },
            code: self.code.get_u32(self.bytes, position),
            row: self.row.get_u32(self.bytes, position),
        }
    }

    /// The entry of a hash, if there is one.
    pub(crate) fn find(&self, hash: StoredHash) -> Option<RawEntry> {
        let mut position = self.first_from(hash.high);
        while position < self.count && self.high(position) == hash.high {
            if self.low.get_u32(self.bytes, position) == hash.low {
                return Some(self.entry(position));
            }
            position += 1;
        }
        None
    }

    /// Position of the first entry whose upper bits are not below these; the number of entries where there is none.
    fn first_from(&self, high: u64) -> usize {
        let is_below = |position: usize| self.high(position) < high;
        let expected = self.expected(high);
        let start = expected.saturating_sub(NEAR_ENTRIES);
        let end = self.count.min(expected + NEAR_ENTRIES);
        let mut position = expected;
        while position < end && is_below(position) {
            position += 1;
        }
        if position == expected {
            while position > start && !is_below(position - 1) {
                position -= 1;
            }
        }
        // At either end of what is near, the entries beyond decide.
        let (mut from, mut to) = if position == end {
            (end, self.count)
        } else if position == start {
            (0, start)
        } else {
            return position;
        };
        while from < to {
            let middle = from.midpoint(to);
            if is_below(middle) {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        from
    }

    /// Where evenly spread hashes have these upper bits.
    fn expected(&self, high: u64) -> usize {
        let tail = u128::from(high.saturating_sub(self.prefix));
        let before = (tail * u128::from(wide(self.count))) >> self.tail.width;
        usize::try_from(before).map_or(self.count, |before| before.min(self.count))
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::key::IndexHash;

    use super::*;

    fn random(n: u32) -> u64 {
        StoredHash::of(IndexHash::of_integer(i64::from(n), 7)).high
    }

    /// Looks for the hashes of a block, for those beside them and for the outermost, as going through all entries does.
    fn check(mut hashes: Vec<StoredHash>, slots: SlotBits) {
        hashes.sort_unstable();
        let entry = |(row, hash)| RawEntry { hash, code: 3, row };
        let entries: Vec<RawEntry> = (0..).zip(hashes).map(entry).collect();
        let slot = slots.slot(entries.first().unwrap().hash);
        let mut bytes = Vec::new();
        encode(&mut bytes, &entries, slots, 99);
        let block = Block::open(&bytes, 99, slots, slot).unwrap();
        for StoredHash { high, low } in entries.iter().map(|entry| entry.hash) {
            let beside = [high.wrapping_sub(1), high, high.wrapping_add(1)];
            for high in beside.into_iter().chain([0, u64::MAX]) {
                let hash = StoredHash { high, low };
                let first = entries.iter().find(|entry| entry.hash == hash);
                assert_eq!(block.find(hash), first.copied(), "{hash:?}");
            }
        }
    }

    #[test]
    fn hashes_of_any_spread_are_found() {
        let spreads: [fn(u32) -> u64; 7] = [
            random,
            |n| random(n % 7),
            |n| random(n) >> 30,
            |n| u64::MAX - (random(n) >> 30),
            |n| 1u64 << (n % 64),
            |n| u64::from(n),
            |_| 5,
        ];
        for (bits, outlier) in [(0, None), (5, None), (5, Some(0)), (5, Some(u64::MAX))] {
            let slots = SlotBits::new(bits).unwrap();
            let hash = |(low, high): (u32, u64)| StoredHash {
                high: slots.prefix(9) | (high >> bits),
                low: low % 4,
            };
            for spread in spreads {
                for count in [1, 2, 16, 17, 100, 300] {
                    let highs = (0..count).map(spread).chain(outlier);
                    check((0..).zip(highs).map(hash).collect(), slots);
                }
            }
        }
    }
}
