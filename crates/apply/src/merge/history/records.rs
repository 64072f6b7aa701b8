//! Reads stored records from data files and state files.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::history::slot_hash;
use tidegate_change::{CanonicalKeys, Error, Result};
use tidegate_delta::data::{ReadOptions, read_file};
use tidegate_index::{IndexHash, KeyRank, Location};
use tidegate_merge::history::{HistoryRules, Record, RecordPlace};

use crate::merge::lookup::known_keys::KnownKeys;
use crate::merge::lookup::stored_rows::{READS_AT_ONCE, check_count};
use crate::resources::allocated::allocated_bytes;
use crate::table::{TableView, state_files};

/// Assumed bytes of a record until one has been read.
const FIRST_RECORD_BYTES: usize = 32 << 10;
/// Most records that are read to learn their size, if not all fit. Later reads fetch the same pages of the files again.
const SAMPLE_RECORDS: usize = 64;

/// Where the index has these records. `ranks` are those of their keys, see [`TableView::ranks`].
pub(crate) async fn locate(
    table: &TableView,
    hashes: &[IndexHash],
    ranks: &[KeyRank],
) -> Result<Vec<Option<RecordPlace>>> {
    let presence = table.presence_of();
    let located = table.index.locate_ranked(hashes, ranks, &presence).await?;
    let place = |location: &Location| {
        let (Location::Live { file, row } | Location::Tombstone { file, row }) = *location else {
            return None;
        };
        Some(RecordPlace {
            path: Arc::clone(&located.files[file as usize].path),
            row,
            is_visible: matches!(location, Location::Live { .. }),
        })
    };
    Ok(located.locations.iter().map(place).collect())
}

/// Calls with every record of some distinct keys and the position of its key. Returns the bytes that were read.
pub(crate) async fn visit_records(
    table: &TableView,
    rules: &HistoryRules,
    keys: &[ArrayRef],
    page_bytes: usize,
    mut visit: impl FnMut(usize, &Record) -> Result<()>,
) -> Result<usize> {
    let hashes = CanonicalKeys::encode(keys)?.index_hashes(table.index.seed());
    let ranks = table.ranks(keys)?;
    let mut queue = RecordQueue::new(table, keys, page_bytes)?;
    let mut slots: Vec<(usize, i32)> = (0..hashes.len()).map(|key| (key, 0)).collect();
    // The heads, then the older records that they count.
    while !slots.is_empty() {
        let wanted: Vec<IndexHash> = slots
            .iter()
            .map(|(key, slot)| slot_hash(hashes[*key], *slot))
            .collect();
        let ranks = slots.iter().filter_map(|(key, _)| ranks.get(*key).copied());
        let places = locate(table, &wanted, &ranks.collect::<Vec<_>>()).await?;
        let found = places.iter().zip(&slots);
        queue
            .waiting
            .extend(found.filter_map(|(place, (key, _))| Some((place.clone()?, *key))));
        for ((key, slot), place) in std::mem::take(&mut slots).into_iter().zip(places) {
            if place.is_some() {
                let record = queue.pop(table, rules).await?;
                slots.extend((1..=record.slots()).map(|slot| (key, slot)));
                visit(key, &record)?;
            } else if slot > 0 {
                return Err(Error::corrupt("a history record is missing from the index"));
            }
        }
    }
    Ok(queue.loaded_bytes)
}

/// Reads these columns of data files and of state files. Each batch comes with its rows' indices into `places`.
pub(crate) async fn read_places(
    table: &TableView,
    places: &[RecordPlace],
    columns: (&SchemaRef, &SchemaRef),
) -> Result<Vec<(RecordBatch, Vec<usize>)>> {
    let mut by_file: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, place) in places.iter().enumerate() {
        by_file.entry(&place.path).or_default().push(at);
    }
    let reads = by_file
        .into_values()
        .map(|own| read_one_file(table, places, own, columns));
    let reads: Vec<_> = reads.collect();
    stream::iter(reads)
        .buffered(READS_AT_ONCE)
        .try_collect()
        .await
}

async fn read_one_file(
    table: &TableView,
    places: &[RecordPlace],
    mut indices: Vec<usize>,
    (data, state): (&SchemaRef, &SchemaRef),
) -> Result<(RecordBatch, Vec<usize>)> {
    indices.sort_unstable_by_key(|at| places[*at].row);
    let positions = indices.iter().map(|at| places[*at].row).collect();
    let RecordPlace {
        path, is_visible, ..
    } = &places[indices[0]];
    let rows = if *is_visible {
        let options = ReadOptions::at(Arc::clone(data), positions);
        let file = read_file(&table.root, &table.schema, table.file(path)?, &options).await?;
        file.collect().await?.rows
    } else {
        state_files::read_state(&table.root, path, state, Some(positions)).await?
    };
    check_count(path, rows.num_rows(), indices.len())?;
    Ok((rows, indices))
}

/// Records that will be needed in a known order, read ahead in pages of bounded size.
pub(super) struct RecordQueue {
    /// Each with the position of its key.
    pub(super) waiting: VecDeque<(RecordPlace, usize)>,
    ready: VecDeque<Record>,
    keys: KnownKeys,
    page_bytes: usize,
    /// None until a record has been read.
    record_bytes: Option<usize>,
    /// Bytes read since the caller last reset this.
    pub(super) loaded_bytes: usize,
}

impl RecordQueue {
    pub(super) fn new(table: &TableView, keys: &[ArrayRef], page_bytes: usize) -> Result<Self> {
        Ok(Self {
            waiting: VecDeque::new(),
            ready: VecDeque::new(),
            keys: KnownKeys::new(table, keys)?,
            page_bytes,
            record_bytes: None,
            loaded_bytes: 0,
        })
    }

    /// Whether the next record is in memory.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) async fn pop(&mut self, table: &TableView, rules: &HistoryRules) -> Result<Record> {
        if self.ready.is_empty() {
            Box::pin(self.read_page(table, rules)).await?;
        }
        self.ready
            .pop_front()
            .ok_or_else(|| Error::internal("a history record was not queued"))
    }

    async fn read_page(&mut self, table: &TableView, rules: &HistoryRules) -> Result<()> {
        let fitting = self.page_bytes / self.record_bytes.unwrap_or(FIRST_RECORD_BYTES);
        let count = match self.record_bytes {
            _ if self.waiting.len() <= fitting => self.waiting.len(),
            Some(_) => fitting.max(1),
            None => fitting.clamp(1, SAMPLE_RECORDS),
        };
        let (places, keys): (Vec<_>, Vec<_>) = self.waiting.drain(..count).unzip();
        let state = state_files::stored_schema(&table.layout);
        let (mut records, mut bytes) = (vec![None; count], 0);
        let columns = (&self.keys.projection, &state);
        for (mut rows, indices) in read_places(table, &places, columns).await? {
            if indices.first().is_some_and(|at| places[*at].is_visible) {
                rows = self
                    .keys
                    .complete(&rows, indices.iter().map(|at| keys[*at]))?;
            }
            bytes += allocated_bytes(rows.columns());
            for (at, record) in indices.into_iter().zip(Record::decode(rules, &rows)?) {
                records[at] = Some(record);
            }
        }
        self.loaded_bytes += bytes;
        self.record_bytes = Some(size_of::<Record>() + bytes / count.max(1));
        self.ready.extend(records.into_iter().flatten());
        Ok(())
    }
}
