//! Drops the unchanged rows of a large snapshot while it is read, so that they are neither spilled nor looked up.
//!
//! Rows of snapshot tables are stored with a digest. As many digests as fit in memory are loaded into a hash table;
//! all rows that it does not recognize go on to `compare`. Only batches that run in one process use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use tidegate_change::row_digest::row_digests;
use tidegate_change::spec::{TableLayout, TableMode};
use tidegate_change::{CanonicalKeys, Error, IndexHash, Result, hidden};
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_merge::EventKind;
use tidegate_merge::snapshot::present;

use crate::events::event_part::EventPart;
use crate::merge::slice::Matches;
use crate::resources::limits::row_bytes;
use crate::table::{TableView, index_seed, key_columns};
use crate::work::Work;

/// Bytes of hash table per row, at a load of two thirds.
const ROW_BYTES: u64 = 24;
/// Bounds of the hash table's share of memory.
const TABLE_BYTES: (u64, u64) = (1 << 20, 16 << 30);

/// The rows to write to a data file: for a snapshot table, with the digests of those that exist in the source.
///
/// # Errors
/// `INTERNAL` if the rows do not match the layout.
pub(crate) fn with_digests(table: &TableView, rows: &RecordBatch) -> Result<RecordBatch> {
    if table.resolved.spec.mode != TableMode::Snapshot {
        return Ok(rows.clone());
    }
    let layout = &table.layout;
    let names = layout
        .key_columns()
        .chain(layout.payload_columns())
        .map(|own| own.name.as_str());
    let columns = names.filter_map(|name| Some((name, rows.column_by_name(name)?)));
    let digests = row_digests(
        columns,
        rows.num_rows(),
        index_seed(&table.snapshot.metadata.id),
    )?;
    let digests = digests.into_iter().map(u64::cast_signed).collect();
    let digests: ArrayRef = Arc::new(Int64Array::new(
        digests,
        Some(present(layout, rows)?.into()),
    ));
    let fields = [
        rows.schema_ref().fields().to_vec(),
        vec![Arc::new(digest_field())],
    ]
    .concat();
    RecordBatch::try_new(
        Arc::new(Schema::new(fields)),
        [rows.columns(), &[digests]].concat(),
    )
    .map_err(|e| Error::internal("failed to add row digests").with_source(e))
}

fn digest_field() -> Field {
    Field::new(hidden::DIGEST, DataType::Int64, true)
}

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
    /// The number of the first position of each file, and how many it has.
    files: BTreeMap<Arc<str>, (u32, u32)>,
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
    pub(crate) async fn load(work: &Work) -> Result<Option<Self>> {
        let bytes = || {
            work.snapshot
                .files
                .iter()
                .map(|file| row_bytes(file.size, 1))
                .sum::<u64>()
        };
        if work.resolved.spec.mode != TableMode::Snapshot
            || bytes() <= work.limits.memory_bytes / 16
        {
            return Ok(None);
        }
        let rows_max =
            (work.limits.memory_bytes / 2).clamp(TABLE_BYTES.0, TABLE_BYTES.1) / ROW_BYTES;
        let (mut files, mut rows) = (BTreeMap::new(), 0u32);
        for file in work.snapshot.files.iter() {
            if let Ok(own) = u32::try_from(file.num_records()?)
                && u64::from(rows) + u64::from(own) <= rows_max
            {
                files.insert(Arc::from(file.path.as_str()), (rows + 1, own));
                rows += own;
            }
        }
        let mut known = Self {
            seed: index_seed(&work.snapshot.metadata.id),
            slots: vec![Entry::default(); rows as usize / 2 * 3 + 2],
            matched: (0..=rows / 64).map(|_| AtomicU64::new(0)).collect(),
            files,
        };
        known.read_files(work).await?;
        Ok(Some(known))
    }

    async fn read_files(&mut self, work: &Work) -> Result<()> {
        let (layout, schema) = (work.resolved.layout()?, work.snapshot.schema());
        let mut fields = vec![digest_field()];
        fields.extend(
            layout
                .key_columns()
                .map(|key| Field::new(&key.name, key.data_type.clone(), true)),
        );
        let options = ReadOptions::live(Arc::new(Schema::new(fields)));
        for (path, (first, count)) in self.files.clone() {
            let mismatch = || Error::corrupt(format!("file {path} does not match its statistics"));
            let file = work.snapshot.files.get(&path).ok_or_else(mismatch)?;
            let mut stream = read_file(&work.root, schema, file, &options).await?;
            while let Some(batch) = stream.next_batch().await? {
                if batch.positions.last() >= Some(&count) {
                    return Err(mismatch());
                }
                let names = layout.key_columns().map(|key| key.name.as_str());
                let keys = self.key_bits(&key_columns(schema, names, &batch.rows)?)?;
                let digests = batch.rows.column(0).as_primitive::<Int64Type>();
                for ((digest, key), position) in digests.iter().zip(keys).zip(batch.positions) {
                    if let Some(digest) = digest.map(i64::cast_unsigned) {
                        let (slot, number) = (self.slot(digest, key), first + position);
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

    fn key_bits(&self, keys: &[ArrayRef]) -> Result<Vec<u32>> {
        let hashes = CanonicalKeys::encode(keys)?.index_hashes(self.seed);
        Ok(hashes
            .iter()
            .map(|IndexHash(bits)| (bits >> 96) as u32)
            .collect())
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
        let payload = layout.payload_columns().zip(&part.payload);
        let payload = payload.filter_map(|(column, own)| Some((column, own.values.as_ref()?)));
        let columns = layout.key_columns().zip(&part.keys).chain(payload);
        let columns = columns.map(|(column, values)| (column.name.as_str(), values));
        let rows = row_digests(columns, part.len(), self.seed)?
            .into_iter()
            .zip(self.key_bits(&part.keys)?);
        // All lookups come first: an atomic operation between them would serialize their cache misses.
        let numbers: Vec<u32> = rows
            .map(|(digest, key)| self.slots[self.slot(digest, key)].number)
            .collect();
        let mut kept = Vec::new();
        for (event, (number, kind)) in (0u32..).zip(numbers.into_iter().zip(&part.kinds)) {
            let (word, bit) = (&self.matched[number as usize / 64], 1 << (number % 64));
            if number == 0
                || *kind == EventKind::Delete
                || word.fetch_or(bit, Ordering::Relaxed) & bit != 0
            {
                kept.push(event);
            }
        }
        part.take(&kept)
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
