//! Sorts entries by hash in bounded memory.
//!
//! What memory does not hold lies in **pieces** in a temporary place, each in hash order and cut into cells by
//! the top bits of the hash. Since hashes are evenly spread, some cells of all pieces fit into memory again:
//! they are read, merged and handed on, and then the next ones. Every entry is written once and read once.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use rayon::iter::{IntoParallelRefMutIterator, ParallelIterator};
use tidegate_change::Result;
use tidegate_change::digits::{DIGIT_BITS, scatter};
use tidegate_delta::Upload;

use crate::entry::RawEntry;
use crate::error;
use crate::format::{Reader, put_hash, seal, unseal, wide};
use crate::hash_ranges::HashRanges;

/// Top bits of a hash that tell its cell.
const CELL_BITS: u32 = 12;
const CELLS: usize = 1 << CELL_BITS;
/// Bytes of an entry in a piece: hash, code and row.
const STORED_ENTRY_BYTES: usize = 20;
/// Bytes of each piece that are read back at a time. More would only miss the CPU's cache.
const READ_BYTES_PER_PIECE: u64 = 512 << 10;
/// Fewest entries that are put aside at a time.
const ENTRIES_MIN: usize = 16;
/// More entries than these are sorted by several threads.
const ALONE_MAX: usize = 1 << 17;
/// Fewer entries than these are sorted by comparing them alone.
const SCATTERED_MIN: usize = 1 << 12;

/// Where sorting puts what does not fit into memory.
#[derive(Clone, Debug)]
pub struct Spill {
    /// The store; a local directory for temporary files serves best.
    pub store: Arc<dyn ObjectStore>,
    /// Below this path, which nobody else uses. What is read to its end is removed; the caller removes the rest.
    pub prefix: Path,
    /// Bytes of entries that are sorted in memory.
    pub memory_bytes: usize,
}

/// Takes entries in any order.
#[derive(Debug, Default)]
pub(crate) struct Sorter {
    spill: Option<Spill>,
    entries: HashRanges,
    pieces: Vec<Piece>,
    spilled: usize,
    is_alone: bool,
    /// Tells its temporary files from those of other sorters in the same place.
    number: usize,
}

/// Entries in hash order, in a temporary place.
#[derive(Debug)]
struct Piece {
    path: Path,
    /// Where each cell ends.
    ends: Vec<u64>,
}

impl Piece {
    fn range(&self, cells: Range<usize>) -> Range<u64> {
        let end = |cell: usize| match cell.checked_sub(1) {
            Some(before) => self.ends.get(before).copied().unwrap_or(0),
            None => 0,
        };
        end(cells.start)..end(cells.end)
    }
}

impl Sorter {
    /// A sorter that puts aside what exceeds its memory; without a place for that it holds all.
    pub(crate) fn new(spill: Option<Spill>) -> Self {
        Self {
            spill,
            ..Self::default()
        }
    }

    /// An empty sorter with the same settings, whose temporary files carry a number.
    pub(crate) fn sibling(&self, number: usize) -> Self {
        Self {
            is_alone: self.is_alone,
            number,
            ..Self::new(self.spill.clone())
        }
    }

    pub(crate) fn reserve(&mut self, additional: usize) {
        self.entries.reserve(additional);
    }

    pub(crate) fn push(&mut self, entry: RawEntry) {
        self.entries.push(entry);
    }

    pub(crate) fn extend(&mut self, entries: impl Iterator<Item = RawEntry>) {
        entries.for_each(|entry| self.entries.push(entry));
    }

    /// Sorts on the thread that asks, and leaves the others to whom they are for.
    pub(crate) fn on_own_thread(&mut self) {
        self.is_alone = true;
    }

    /// Number of entries taken.
    pub(crate) fn len(&self) -> usize {
        self.entries.len() + self.spilled
    }

    /// The number of entries in memory.
    pub(crate) fn held(&self) -> usize {
        self.entries.len()
    }

    /// The number of entries that fills the memory.
    pub(crate) fn held_max(&self) -> usize {
        self.spill.as_ref().map_or(usize::MAX, Spill::entries_max)
    }

    /// Puts the entries in memory aside, and frees that memory for other sorters.
    pub(crate) async fn release(&mut self) -> Result<()> {
        self.put_aside().await?;
        if self.held() == 0 {
            self.entries = HashRanges::default();
        }
        Ok(())
    }

    /// Puts the entries in memory aside if they exceed it.
    pub(crate) async fn relieve(&mut self) -> Result<()> {
        match self.held() >= self.held_max() {
            true => self.put_aside().await,
            false => Ok(()),
        }
    }

    /// Ends the taking.
    pub(crate) async fn finish(&mut self) -> Result<Sorted> {
        if !self.pieces.is_empty() {
            self.put_aside().await?;
        }
        self.sort_ranges();
        let mut entries = std::mem::take(&mut self.entries);
        let filled = entries
            .ranges_mut()
            .iter_mut()
            .filter(|range| !range.is_empty());
        Ok(Sorted {
            held: filled.map(std::mem::take).collect(),
            spill: self.spill.clone(),
            pieces: std::mem::take(&mut self.pieces),
            next_cell: 0,
        })
    }

    fn sort_ranges(&mut self) {
        let shared_bits = self.entries.shared_bits();
        let sort = |range: &mut Vec<RawEntry>| {
            sort_by_hash(range, |entry| entry.hash.high << shared_bits, Ord::cmp);
        };
        if self.entries.len() > ALONE_MAX && !self.is_alone {
            self.entries.ranges_mut().par_iter_mut().for_each(sort);
        } else {
            self.entries.ranges_mut().iter_mut().for_each(sort);
        }
    }

    async fn put_aside(&mut self) -> Result<()> {
        self.sort_ranges();
        let Some(spill) = &self.spill else {
            return Ok(());
        };
        let name = format!("entries-{}-{}", self.number, self.pieces.len());
        let path: Path = spill
            .prefix
            .parts()
            .chain(Path::from(name).parts())
            .collect();
        // Each cell ends with a checksum.
        let bytes = wide(self.entries.len() * STORED_ENTRY_BYTES + CELLS * size_of::<u32>());
        let mut upload = Upload::with_bytes_max(Arc::clone(&spill.store), path.clone(), bytes)
            .with_errors(error::storage);
        let (mut out, mut drained) = (Vec::new(), 0);
        let mut ends = Vec::with_capacity(CELLS);
        let mut cells = Vec::with_capacity(CELLS);
        for range in &*self.entries.ranges_mut() {
            cells.extend(range.chunk_by(|a, b| cell_of(a) == cell_of(b)));
        }
        for cell in cells {
            let number = cell.first().map_or(0, cell_of);
            ends.resize(number, drained + wide(out.len()));
            let start = out.len();
            for entry in cell {
                put_hash(&mut out, entry.hash);
                out.extend_from_slice(&entry.code.to_le_bytes());
                out.extend_from_slice(&entry.row.to_le_bytes());
            }
            seal(&mut out, start, drained + wide(start));
            ends.push(drained + wide(out.len()));
            if out.len() >= upload.missing_bytes() {
                drained += wide(out.len());
                upload.take(&mut out).await?;
            }
        }
        ends.resize(CELLS, drained + wide(out.len()));
        upload.take(&mut out).await?;
        upload.finish().await?;
        self.spilled += self.entries.len();
        self.entries.clear();
        self.pieces.push(Piece { path, ends });
        Ok(())
    }
}

impl Spill {
    fn entries_max(&self) -> usize {
        (self.memory_bytes / size_of::<RawEntry>()).max(ENTRIES_MIN)
    }
}

/// All entries in order, some at a time; those of one hash come together.
#[derive(Debug)]
pub(crate) struct Sorted {
    held: VecDeque<Vec<RawEntry>>,
    spill: Option<Spill>,
    pieces: Vec<Piece>,
    next_cell: usize,
}

impl Sorted {
    /// Whether nothing is left.
    pub(crate) fn is_done(&self) -> bool {
        self.held.is_empty() && (self.pieces.is_empty() || self.next_cell >= CELLS)
    }

    /// The next entries; perhaps none.
    pub(crate) async fn next(&mut self) -> Result<Vec<RawEntry>> {
        if let Some(held) = self.held.pop_front() {
            return Ok(held);
        }
        let Some(spill) = self.spill.as_ref().filter(|_| !self.is_done()) else {
            return Ok(Vec::new());
        };
        let cells = self.next_cells(spill);
        let stored = usize::try_from(self.bytes_of(cells.clone())).unwrap_or(0);
        let mut entries = Vec::with_capacity(stored / STORED_ENTRY_BYTES);
        for piece in &self.pieces {
            let range = piece.range(cells.clone());
            if range.is_empty() {
                continue;
            }
            let damaged = || error::corrupt(&piece.path, "a temporary file changed");
            let read = spill.store.get_range(&piece.path, range.clone()).await;
            let bytes = read.map_err(|e| error::storage(&piece.path, e))?;
            let mut rest: &[u8] = &bytes;
            let mut place = range.start;
            for cell in cells.clone() {
                let own = piece.range(cell..cell + 1);
                let length = usize::try_from(own.end - own.start).unwrap_or(usize::MAX);
                let (cell, beyond) = rest.split_at_checked(length).ok_or_else(damaged)?;
                if !cell.is_empty() {
                    decode(cell, place, &mut entries).ok_or_else(damaged)?;
                }
                (rest, place) = (beyond, own.end);
            }
        }
        // Pieces are in order each, which a stable sort makes use of.
        entries.sort();
        self.next_cell = cells.end;
        if self.is_done() {
            self.clean().await;
        }
        Ok(entries)
    }

    fn bytes_of(&self, cells: Range<usize>) -> u64 {
        let ranges = self.pieces.iter().map(|piece| piece.range(cells.clone()));
        ranges.map(|range| range.end - range.start).sum()
    }

    /// As many cells as memory holds, at least one.
    fn next_cells(&self, spill: &Spill) -> Range<usize> {
        let first = self.next_cell;
        let mut end = first + 1;
        // Sorting takes half as much again, and whoever asks holds some besides.
        let most = wide(spill.entries_max() * size_of::<RawEntry>() / 2);
        let most = most.min(READ_BYTES_PER_PIECE * wide(self.pieces.len()));
        while end < CELLS && self.bytes_of(first..end + 1) <= most {
            end += 1;
        }
        first..end
    }

    /// Removes what was put aside. A failure leaves files in a temporary directory and is no one's concern.
    async fn clean(&mut self) {
        if let Some(spill) = &self.spill {
            for piece in self.pieces.drain(..) {
                let _ = spill.store.delete(&piece.path).await;
            }
        }
    }
}

/// Sorts entries by evenly spread hashes: by their top bits without comparing, and then the few that share those.
///
/// `high` tells the upper bits of a hash, by which `compare` goes first. Hashes of any other spread only take longer.
/// Takes the memory of a copy.
pub(crate) fn sort_by_hash<T: Copy>(
    entries: &mut [T],
    high: impl Fn(&T) -> u64,
    compare: impl Fn(&T, &T) -> Ordering + Copy,
) {
    if entries.len() < SCATTERED_MIN || entries.is_sorted_by(|a, b| compare(a, b).is_le()) {
        entries.sort_unstable_by(compare);
        return;
    }
    let top = |entry: &T| high(entry) >> (u64::BITS - 2 * DIGIT_BITS);
    let mut copy = entries.to_vec();
    scatter(entries, &mut copy, top);
    scatter(&copy, entries, |entry| top(entry) >> DIGIT_BITS);
    for same in entries.chunk_by_mut(|a, b| top(a) == top(b)) {
        if same.len() > 1 {
            same.sort_unstable_by(compare);
        }
    }
}

fn cell_of(entry: &RawEntry) -> usize {
    usize::try_from(entry.hash.high >> (u64::BITS - CELL_BITS)).unwrap_or(0)
}

fn decode(bytes: &[u8], offset: u64, entries: &mut Vec<RawEntry>) -> Option<()> {
    let mut reader = Reader(unseal(bytes, offset)?);
    while !reader.0.is_empty() {
        entries.push(RawEntry {
            hash: reader.hash()?,
            code: reader.u32()?,
            row: reader.u32()?,
        });
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use tidegate_change::key::IndexHash;

    use super::*;
    use crate::entry::StoredHash;

    fn random(n: u32) -> u64 {
        StoredHash::of(IndexHash::of_integer(i64::from(n), 7)).high
    }

    #[test]
    fn hashes_of_any_spread_are_sorted() {
        let spreads: [fn(u32) -> u64; 9] = [
            random,
            |n| random(n % 1_000),
            |n| random(n) >> 30,
            |n| random(n) << 42,
            |n| random(n) | (u64::MAX << 40),
            |n| random(n) % 3,
            |_| u64::MAX,
            |n| u64::from(n) << 40,
            |n| u64::MAX - (u64::from(n) << 40),
        ];
        for (number, spread) in spreads.into_iter().enumerate() {
            for count in [0, 1, 2, 4_095, 4_096, 50_000] {
                let entry = |n: u32| RawEntry {
                    hash: StoredHash {
                        high: spread(n),
                        low: (count - n) % 3,
                    },
                    code: (count - n) % 5,
                    row: count - n,
                };
                let mut entries: Vec<RawEntry> = (0..count).map(entry).collect();
                let mut expected = entries.clone();
                expected.sort();
                let mut sorter = Sorter::default();
                sorter.extend(entries.iter().copied());
                sorter.sort_ranges();
                assert!(
                    sorter.entries.ranges_mut().concat() == expected,
                    "spread {number}"
                );
                sort_by_hash(&mut entries, |entry| entry.hash.high, Ord::cmp);
                assert!(entries == expected, "spread {number}, {count} entries");
            }
        }
    }
}
