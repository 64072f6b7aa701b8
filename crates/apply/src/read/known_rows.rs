//! Recognizes the unchanged rows of a snapshot by their digests, so that they are neither moved nor looked up.
//!
//! As many stored digests as fit in memory are loaded into a hash table; all rows that it does not recognize go on to
//! `compare`. A batch with one task loads the whole table's and drops rows while it reads. Otherwise each merge task loads
//! those of its key range, and fetches the digests of its events before their values.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{Field, Int64Type, Schema};
use tidegate_change::row_digest::row_digests;
use tidegate_change::spec::{TableLayout, TableMode};
use tidegate_change::{CanonicalKeys, Error, IndexHash, Result};
use tidegate_delta::data::RowSelection;
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_merge::EventKind;

use super::matches::Matches;
use crate::events::event_part::EventPart;
use crate::resources::limits::Limits;
use crate::resources::limits::row_bytes;
use crate::table::context::JobTable;
use crate::table::digests::digest_field;
use crate::table::{index_seed, key_columns};

/// Bytes of hash table per row, at a load of two thirds.
const ROW_BYTES: u64 = 24;
/// Bounds of the hash table's share of memory.
const TABLE_BYTES: (u64, u64) = (1 << 20, 16 << 30);

/// A row is recognized by 96 bits, as in the key index: its digest and a part of its key's hash.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    digest: u64,
    key: u32,
    /// The row's number among the positions of all loaded files, from 1; 0 marks a free slot.
    number: u32,
}

/// The stored rows by digest, and which of them the snapshot has repeated.
#[derive(Debug)]
pub(crate) struct KnownRows {
    seed: u64,
    /// Open addressing with linear probing.
    slots: Vec<Entry>,
    /// By file: the number of its first loaded position, and those positions.
    files: BTreeMap<Arc<str>, (u32, Range<u32>)>,
    matched: Vec<AtomicU64>,
}

/// By identity, for the plans that carry it.
impl PartialEq for KnownRows {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl KnownRows {
    /// Loads the digests of a snapshot table, unless it is small enough to be compared in memory.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn of_table(work: &JobTable, limits: &Limits) -> Result<Option<Self>> {
        let files = || work.snapshot.files.iter();
        let bytes = || files().map(|file| row_bytes(file.size, 1)).sum::<u64>();
        if work.resolved.spec.mode != TableMode::Snapshot || bytes() <= limits.memory_bytes / 16 {
            return Ok(None);
        }
        let mut whole = Vec::new();
        for file in files() {
            let rows = u32::try_from(file.num_records()?).ok();
            whole.extend(rows.map(|rows| (Arc::from(file.path.as_str()), 0..rows)));
        }
        Self::load(work, whole, limits).await.map(Some)
    }

    /// Loads the digests at some positions of files, as far as they fit.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn load(
        work: &JobTable,
        wanted: Vec<(Arc<str>, Range<u32>)>,
        limits: &Limits,
    ) -> Result<Self> {
        let rows_max = (limits.memory_bytes / 2).clamp(TABLE_BYTES.0, TABLE_BYTES.1) / ROW_BYTES;
        let (mut files, mut rows) = (BTreeMap::new(), 0u32);
        for (path, positions) in wanted {
            let count = positions.end - positions.start;
            if u64::from(rows) + u64::from(count) <= rows_max {
                files.insert(path, (rows + 1, positions));
                rows += count;
            }
        }
        let mut known = Self {
            seed: index_seed(&work.snapshot.metadata.id),
            slots: vec![Entry::default(); rows as usize / 2 * 3 + 2],
            matched: (0..=rows / 64).map(|_| AtomicU64::new(0)).collect(),
            files,
        };
        known.read_files(work).await?;
        Ok(known)
    }

    async fn read_files(&mut self, work: &JobTable) -> Result<()> {
        let (layout, schema) = (work.resolved.layout()?, work.snapshot.schema());
        let mut fields = vec![digest_field()];
        fields.extend(
            layout
                .key_columns()
                .map(|key| Field::new(&key.name, key.data_type.clone(), true)),
        );
        let mut options = ReadOptions::live(Arc::new(Schema::new(fields)));
        for (path, (first, rows)) in self.files.clone() {
            let mismatch = || Error::corrupt(format!("file {path} does not match its statistics"));
            let file = work.snapshot.files.get(&path).ok_or_else(mismatch)?;
            options.rows = match rows.len() as u64 == file.num_records()? {
                true => RowSelection::All,
                false => RowSelection::Range(rows.clone()),
            };
            let mut stream = read_file(&work.root, schema, file, &options).await?;
            while let Some(batch) = stream.next_batch().await? {
                if batch.positions.last() >= Some(&rows.end) {
                    return Err(mismatch());
                }
                let names = layout.key_columns().map(|key| key.name.as_str());
                let keys = key_bits(&key_columns(schema, names, &batch.rows)?, self.seed)?;
                let digests = batch.rows.column(0).as_primitive::<Int64Type>();
                for ((digest, key), position) in digests.iter().zip(keys).zip(batch.positions) {
                    if let Some(digest) = digest.map(i64::cast_unsigned) {
                        let (slot, number) =
                            (self.slot(digest, key), first + (position - rows.start));
                        self.slots[slot] = Entry {
                            digest,
                            key,
                            number,
                        };
                    }
                }
            }
        }
        Ok(())
    }

    /// The slot that has this row, or the free slot where it belongs.
    fn slot(&self, digest: u64, key: u32) -> usize {
        let mut slot = ((u128::from(digest) * self.slots.len() as u128) >> 64) as usize;
        loop {
            let entry = &self.slots[slot];
            if entry.number == 0 || (entry.digest, entry.key) == (digest, key) {
                return slot;
            }
            slot = if slot + 1 == self.slots.len() {
                0
            } else {
                slot + 1
            };
        }
    }

    /// The events that do not repeat a stored row. A second repetition stays, so that `compare` reports its key.
    ///
    /// # Errors
    /// `INTERNAL` if the events do not match the layout.
    pub(crate) fn without_unchanged(
        &self,
        layout: &TableLayout,
        part: &EventPart,
    ) -> Result<EventPart> {
        let rows = event_digests(layout, part, self.seed)?;
        let is_upsert = |event: usize| part.kinds[event] == EventKind::Upsert;
        part.take(&self.unmatched(rows, is_upsert))
    }

    /// Marks the stored rows that upserts with these digests and key bits repeat, and returns the other events.
    pub(crate) fn unmatched(
        &self,
        rows: impl Iterator<Item = (u64, u32)>,
        is_upsert: impl Fn(usize) -> bool,
    ) -> Vec<u32> {
        // All lookups come first: an atomic operation between them would serialize their cache misses.
        let numbers: Vec<u32> = rows
            .map(|(digest, key)| self.slots[self.slot(digest, key)].number)
            .collect();
        let mut kept = Vec::new();
        for (event, number) in (0u32..).zip(numbers) {
            let (word, bit) = (&self.matched[number as usize / 64], 1 << (number % 64));
            if number == 0
                || !is_upsert(event as usize)
                || word.fetch_or(bit, Ordering::Relaxed) & bit != 0
            {
                kept.push(event);
            }
        }
        kept
    }

    /// Forgets the matches, because the sources are read again.
    pub(crate) fn reset(&self) {
        self.matched
            .iter()
            .for_each(|word| word.store(0, Ordering::Relaxed));
    }

    /// The matches, without the hash table.
    pub(crate) fn matches(&self) -> Matches {
        Matches {
            files: self.files.clone(),
            bits: self
                .matched
                .iter()
                .map(|word| word.load(Ordering::Relaxed))
                .collect(),
        }
    }
}

/// The digest and the key bits by which each event is recognized.
///
/// # Errors
/// `INTERNAL` if the events do not match the layout.
pub(crate) fn event_digests(
    layout: &TableLayout,
    part: &EventPart,
    seed: u64,
) -> Result<impl Iterator<Item = (u64, u32)> + use<>> {
    let payload = layout.payload_columns().zip(&part.payload);
    let payload = payload.filter_map(|(column, own)| Some((column, own.values.as_ref()?)));
    let columns = layout.key_columns().zip(&part.keys).chain(payload);
    let columns = columns.map(|(column, values)| (column.name.as_str(), values));
    let digests = row_digests(columns, part.len(), seed)?;
    Ok(digests.into_iter().zip(key_bits(&part.keys, seed)?))
}

fn key_bits(keys: &[ArrayRef], seed: u64) -> Result<Vec<u32>> {
    let hashes = CanonicalKeys::encode(keys)?.index_hashes(seed);
    Ok(hashes
        .iter()
        .map(|IndexHash(bits)| (bits >> 96) as u32)
        .collect())
}
