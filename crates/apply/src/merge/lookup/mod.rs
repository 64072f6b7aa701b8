//! The stored state of keys: found by the index, read only where the merge needs it.

pub(crate) mod heads;
pub(crate) mod holder;
pub(crate) mod known_keys;
pub(crate) mod need;
pub(crate) mod stored_rows;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::{FieldRef, Int64Type};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use tidegate_change::key::CanonicalKeys;
use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::{Error, Result, hidden, row_sizes};
use tidegate_delta::data::read_floors;
use tidegate_index::{IndexHash, Located, Location};
use tidegate_merge::StoredRef;

use crate::merge::lookup::heads::{Heads, head_columns};
use crate::merge::lookup::holder::Holder;
use crate::merge::lookup::known_keys::KnownKeys;
use crate::merge::lookup::need::{Need, Positions, set};
use crate::merge::lookup::stored_rows::{
    Asked, READS_AT_ONCE, ReadRoom, check_count, download_bytes, read_together,
};
use crate::resources::limits;
use crate::table::state_files::arrivals;
use crate::table::{TableView, state_files};

/// Where the state of keys lies, and the rows of it that were read.
#[derive(Debug)]
pub(crate) struct Found {
    /// The key columns.
    pub keys: Vec<ArrayRef>,
    /// Index hashes of the keys.
    pub hashes: Vec<IndexHash>,
    /// Their places.
    pub located: Located,
    /// What the merge is told, one per key.
    pub refs: Vec<StoredRef>,
    /// Rows read, in file schema.
    pub rows: RecordBatch,
    /// Tombstones read.
    pub tombstones: RecordBatch,
    /// Events older than rows that were not read.
    pub late: u64,
}

impl Found {
    /// The data file and row position of a key's stored row.
    #[must_use]
    pub(crate) fn row_of(&self, key: usize) -> Option<(&Arc<str>, u32)> {
        let (file, row) = self.live_row(key)?;
        Some((&self.located.files.get(file as usize)?.path, row))
    }

    /// As [`Self::row_of`], with the number of the file among those located.
    #[must_use]
    pub(crate) fn live_row(&self, key: usize) -> Option<(u32, u32)> {
        match self.located.locations.get(key)? {
            Location::Live { file, row } => Some((*file, *row)),
            Location::Absent | Location::Tombstone { .. } => None,
        }
    }
}

/// Where the state of keys lies, before whole rows of it are read.
#[derive(Debug)]
pub(crate) struct Sought {
    key_columns: Vec<ArrayRef>,
    hashes: Vec<IndexHash>,
    located: Located,
    refs: Vec<StoredRef>,
    /// Rows that are needed whole.
    wanted: Positions,
    keys: KnownKeys,
    tombstones: Positions,
    /// Floors of rows that are not read, each column with the keys that its values belong to.
    floors: Vec<(ArrayRef, Vec<usize>)>,
    /// Events older than rows that need no reading.
    late: u64,
}

impl Sought {
    /// The keys in ranges whose stored rows take about these bytes at most, where those of all keys take more.
    ///
    /// # Errors
    /// `CORRUPT` when index and files contradict each other.
    pub(crate) fn ranges(
        &self,
        table: &TableView,
        bytes_max: usize,
    ) -> Result<Option<Vec<Range<usize>>>> {
        let mut row_bytes = Vec::with_capacity(self.wanted.len());
        let mut bytes = 0_usize;
        for (path, positions) in &self.wanted {
            let file = table.file(path)?;
            // Who needs the number of rows to be right asks for it again.
            let own = limits::row_bytes(file.size, file.num_records().unwrap_or_default());
            let own = usize::try_from(own).unwrap_or(usize::MAX);
            bytes = bytes.saturating_add(own.saturating_mul(positions.len()));
            row_bytes.push(own);
        }
        if bytes <= bytes_max {
            return Ok(None);
        }
        let mut by_key = vec![0; self.refs.len()];
        for (positions, bytes) in self.wanted.values().zip(row_bytes) {
            for (_, key) in positions {
                if let Some(own) = by_key.get_mut(*key) {
                    *own = bytes;
                }
            }
        }
        let ranges = row_sizes::ranges_of(&by_key, bytes_max);
        Ok((ranges.len() > 1).then_some(ranges))
    }

    /// Finds out which of some rows are needed whole.
    async fn look_at_heads(
        &mut self,
        table: &TableView,
        mut asked: Vec<Asked>,
        need: Need<'_>,
    ) -> Result<()> {
        for some in asked.chunks_mut(READS_AT_ONCE) {
            let read = read_together(table, some, &ReadRoom::default()).await?;
            for (pieces, (path, positions, columns)) in read.iter().zip(some) {
                let read = &concat_batches(columns, pieces)
                    .map_err(|e| Error::internal("heads cannot be joined").with_source(e))?;
                let file = table.file(path)?;
                let takes_floor = || table.takes_floor(file);
                let positions = std::mem::take(positions);
                let judged = Heads::new(table, read)?.judge(positions, need, takes_floor);
                self.late += judged.late;
                for (key, own) in &judged.known {
                    set(&mut self.refs, *key, *own);
                }
                if !judged.floored.is_empty() {
                    self.floors.push(judged.floors(read)?);
                }
                if !judged.rest.is_empty() {
                    let wanted = self.wanted.entry(Arc::clone(path)).or_default();
                    wanted.extend(judged.rest);
                }
            }
        }
        Ok(())
    }

    /// Reads what is needed.
    ///
    /// # Errors
    /// Failures of storage; `CORRUPT` when index and files contradict each other; `RESOURCE_EXHAUSTED` beyond the room.
    pub(crate) async fn read(self, table: &TableView, room: &ReadRoom) -> Result<Found> {
        let mut refs = self.refs;
        let rows = read_live(table, self.wanted, &self.keys, &mut refs, room).await?;
        let tombstones = read_tombstones(table, self.tombstones, &mut refs).await?;
        let tombstones = with_floors(tombstones, self.floors, &mut refs)?;
        Ok(Found {
            keys: self.key_columns,
            hashes: self.hashes,
            located: self.located,
            refs,
            rows,
            tombstones,
            late: self.late,
        })
    }
}

/// Finds keys and reads what is needed of the rows that they have.
///
/// # Errors
/// Failures of storage; `CORRUPT` when index and files contradict each other.
pub(crate) async fn find(table: &TableView, keys: &[ArrayRef], need: Need<'_>) -> Result<Found> {
    seek(table, keys, need)
        .await?
        .read(table, &ReadRoom::default())
        .await
}

/// Finds keys, and which of their rows are needed.
///
/// # Errors
/// As [`find`].
pub(crate) async fn seek(table: &TableView, keys: &[ArrayRef], need: Need<'_>) -> Result<Sought> {
    let hashes = CanonicalKeys::encode(keys)?.index_hashes(table.index.manifest().seed());
    let located = table.locate(keys, &hashes).await?;
    let (mut live, mut tombstones) = (vec![Vec::new(); located.files.len()], Positions::new());
    for (key, location) in located.locations.iter().enumerate() {
        match location {
            Location::Absent => {}
            Location::Live { file, row } => {
                let rows = live.get_mut(*file as usize).ok_or_else(no_file)?;
                rows.push((*row, key));
            }
            Location::Tombstone { file, row } => {
                let path = path_of(&located, *file)?;
                let rows = tombstones.entry(Arc::clone(path)).or_default();
                rows.push((*row, key));
            }
        }
    }
    // Several runs may name a file. Floors of neighbours lie in one file, which is read once in this order.
    let mut by_file = Positions::new();
    for (file, mut rows) in located.files.iter().zip(live) {
        if !rows.is_empty() {
            let own = by_file.entry(Arc::clone(&file.path)).or_default();
            own.append(&mut rows);
        }
    }
    let mut refs = vec![StoredRef::Absent; hashes.len()];
    let (mut heads, mut wanted, mut floored) = <(Vec<Asked>, Positions, Positions)>::default();
    for (path, rows) in by_file {
        let mut holder = Holder::new(table, &path)?;
        holder.judge(rows, need, &mut refs).await?;
        if !holder.asked.is_empty() {
            match head_columns(table, holder.bounds())? {
                Some(columns) => heads.push((Arc::clone(&path), holder.asked, columns)),
                None => holder.wanted.append(&mut holder.asked),
            }
        }
        if !holder.floored.is_empty() {
            floored.insert(Arc::clone(&path), holder.floored);
        }
        if !holder.wanted.is_empty() {
            wanted.insert(path, holder.wanted);
        }
    }
    let floors = seek_floors(table, floored, &mut refs).await?;
    let mut sought = Sought {
        key_columns: keys.to_vec(),
        hashes,
        located,
        refs,
        wanted,
        keys: KnownKeys::new(table, keys)?,
        tombstones,
        floors,
        late: 0,
    };
    sought.look_at_heads(table, heads, need).await?;
    Ok(sought)
}

/// The floors of rows of which nothing else matters.
async fn seek_floors(
    table: &TableView,
    floored: Positions,
    refs: &mut [StoredRef],
) -> Result<Vec<(ArrayRef, Vec<usize>)>> {
    let mut found = Vec::new();
    for (path, mut positions) in floored {
        positions.sort_unstable();
        let asked = positions.iter().map(|(row, _)| *row);
        let column = table.file_schema.index_of(hidden::FLOOR);
        let column = column.map_err(|e| Error::internal("rows without floors").with_source(e))?;
        let column = &table.file_schema.fields()[column];
        let file = table.file(&path)?;
        let (root, schema) = (&table.root, &table.schema);
        let floors = read_floors(root, schema, file, column, asked.clone().collect()).await?;
        let (rows, floors) = floors.of(asked)?;
        for (_, key) in &positions {
            set(refs, *key, StoredRef::Unread);
        }
        if !rows.is_empty() {
            // Whoever joins them says where they are.
            let keys = rows.iter().filter_map(|row| positions.get(*row));
            found.push((floors, keys.map(|(_, key)| *key).collect()));
        }
    }
    Ok(found)
}

/// Floors behind the tombstones, whose sequences are of the same kind.
fn with_floors(
    tombstones: RecordBatch,
    floors: Vec<(ArrayRef, Vec<usize>)>,
    refs: &mut [StoredRef],
) -> Result<RecordBatch> {
    let failed = |e| Error::internal("floors cannot be joined").with_source(e);
    let schema = tombstones.schema();
    let mut next = u32::try_from(tombstones.num_rows()).unwrap_or(u32::MAX);
    let mut parts = vec![tombstones];
    for (floors, keys) in floors {
        for key in &keys {
            set(refs, *key, StoredRef::Floored(next));
            next = next.saturating_add(1);
        }
        let column = |field: &FieldRef| match field.name() == hidden::SEQUENCE {
            true => Arc::clone(&floors),
            false => new_null_array(field.data_type(), floors.len()),
        };
        let columns = schema.fields().iter().map(column).collect();
        parts.push(RecordBatch::try_new(Arc::clone(&schema), columns).map_err(failed)?);
    }
    match parts.len() {
        1 => Ok(parts.remove(0)),
        _ => concat_batches(&schema, &parts).map_err(failed),
    }
}

async fn read_live(
    table: &TableView,
    wanted: Positions,
    known: &KnownKeys,
    refs: &mut [StoredRef],
    room: &ReadRoom,
) -> Result<RecordBatch> {
    for (path, rows) in &wanted {
        table.count_download(download_bytes(table, path, rows.len())?);
    }
    let mut parts = Vec::with_capacity(wanted.len());
    let wanted = wanted.into_iter();
    let wanted = wanted.map(|(path, rows)| (path, rows, Arc::clone(&known.projection)));
    let mut wanted: Vec<Asked> = wanted.collect();
    for some in wanted.chunks_mut(READS_AT_ONCE) {
        parts.extend(
            read_together(table, some, room)
                .await?
                .into_iter()
                .flatten(),
        );
    }
    let keys = wanted.iter().flat_map(|(_, positions, _)| positions);
    let keys = keys.map(|(_, key)| *key);
    for (row, key) in (0..).zip(keys.clone()) {
        set(refs, key, StoredRef::Row(row));
    }
    let rows = concat_batches(&known.projection, &parts)
        .map_err(|e| Error::internal("failed to concatenate stored rows").with_source(e))?;
    known.complete(&rows, keys)
}

/// Tombstones by position; those that arrived before the purge are not there (R-G2).
async fn read_tombstones(
    table: &TableView,
    wanted: Positions,
    refs: &mut [StoredRef],
) -> Result<RecordBatch> {
    let schema = state_files::tombstone_schema(&table.layout);
    let mut parts = Vec::with_capacity(wanted.len());
    let mut next = 0u32;
    let read = |(path, mut positions): (Arc<str>, Vec<(u32, usize)>)| {
        let schema = &schema;
        async move {
            positions.sort_unstable();
            let rows = positions.iter().map(|(row, _)| *row).collect();
            let file = table.state_file(&path)?;
            let part = state_files::look_up_tombstones(&table.root, file, schema, rows).await?;
            check_count(&path, part.num_rows(), positions.len()).map(|()| (part, positions))
        }
        .boxed()
    };
    let reads: Vec<_> = wanted.into_iter().map(read).collect();
    let mut reads = stream::iter(reads).buffered(READS_AT_ONCE);
    while let Some((part, positions)) = reads.try_next().await? {
        let arrived = arrivals(&part)?;
        for (row, (_, key)) in positions.into_iter().enumerate() {
            if !is_purged(table, arrived.as_primitive::<Int64Type>().value(row)) {
                set(refs, key, StoredRef::Tombstone(next));
            }
            next += 1;
        }
        parts.push(part);
    }
    concat_batches(&schema, &parts)
        .map_err(|e| Error::internal("tombstones cannot be joined").with_source(e))
}

/// Whether a tombstone that arrived then is purged for this batch.
#[must_use]
pub(crate) fn is_purged(table: &TableView, arrived_ms: i64) -> bool {
    table.purged_before_ms.is_some_and(|before| {
        arrived_ms < before || (arrived_ms == before && is_on(Mutant::PurgeTooEarly))
    })
}

fn path_of(located: &Located, file: u32) -> Result<&Arc<str>> {
    let file = located.files.get(file as usize);
    file.map(|file| &file.path).ok_or_else(no_file)
}

fn no_file() -> Error {
    Error::internal("a location names no file")
}
