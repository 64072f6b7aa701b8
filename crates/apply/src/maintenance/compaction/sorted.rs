//! The live rows of one file in key order.
//!
//! Compacted files are in that order already. Other files consist of sorted runs, one per slice or, in the layout of
//! format 1, per bucket. A file with too many runs is sorted in pieces first.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt32Type};
use arrow::row::Rows;
use tidegate_change::key::{CanonicalKeys, IndexHash};
use tidegate_change::{Error, Result};
use tidegate_delta::data::ReadOptions;

use super::file_runs::{self, FileRun, InputFile};
use crate::events::ranges::key::KeyRange;
use crate::maintenance::key_map::sort_keys;
use crate::resources::limits::Limits;
use crate::resources::spill::SpillDirectory;
use crate::resources::spill::kept_batches::KeptBatches;
use crate::table::TableView;

/// Rows that are decoded at once, at most.
pub(super) const BATCH_ROWS: usize = 8192;
/// Bytes that these may take however many inputs share the memory: what the plan reckons with.
const BATCH_BYTES_MIN: usize = 1 << 20;
/// Bytes of a key that are compared before the rest of it.
const PREFIX_BYTES: usize = 16;
/// Column that holds, in sorted pieces, which live row of its file each row is.
const ORDINAL: &str = "__tidegate_ordinal";

/// Keys of rows as they are compared, and as the index knows them.
#[derive(Debug)]
pub(super) struct SortKeys {
    prefixes: Vec<u128>,
    rows: Rows,
    hashes: Vec<IndexHash>,
}

impl SortKeys {
    /// The keys of rows that have the table's key columns. In a table without a key, its clustering columns come first.
    ///
    /// # Errors
    /// `CORRUPT` for a row without key.
    pub(super) fn of(table: &TableView, rows: &RecordBatch) -> Result<Self> {
        let keys = table.keys_of(rows)?;
        let canonical = CanonicalKeys::encode(&keys)?;
        let hashes = tidegate_change::history::row_hashes(&canonical, rows, table.index.seed());
        let rows = sort_keys(table, rows, keys)?;
        let prefixes = rows.iter().map(|row| {
            let mut bytes = [0; PREFIX_BYTES];
            for (to, from) in bytes.iter_mut().zip(row.data()) {
                *to = *from;
            }
            u128::from_be_bytes(bytes)
        });
        Ok(Self {
            prefixes: prefixes.collect(),
            hashes,
            rows,
        })
    }

    pub(super) fn len(&self) -> usize {
        self.prefixes.len()
    }

    pub(super) fn prefix(&self, row: usize) -> u128 {
        self.prefixes.get(row).copied().unwrap_or(u128::MAX)
    }

    pub(super) fn hash(&self, row: usize) -> Option<IndexHash> {
        self.hashes.get(row).copied()
    }

    pub(super) fn key(&self, row: usize) -> &[u8] {
        self.rows.row(row).data()
    }

    pub(super) fn into_hashes(self) -> Vec<IndexHash> {
        self.hashes
    }

    /// Compares a key with one of another batch.
    pub(super) fn compare(&self, row: usize, other: &Self, other_row: usize) -> Ordering {
        self.prefix(row)
            .cmp(&other.prefix(other_row))
            .then_with(|| {
                self.rows
                    .row(row)
                    .data()
                    .cmp(other.rows.row(other_row).data())
            })
    }
}

/// Rows in order.
#[derive(Debug)]
pub(super) struct SortedRows {
    pub(super) rows: RecordBatch,
    pub(super) keys: SortKeys,
    /// Which live row of its file each row is.
    pub(super) ordinals: Vec<u32>,
}

/// Where rows come from.
#[derive(Debug)]
enum Source {
    /// Rows of a file that are in order there.
    Run(Box<FileRun>),
    /// A sorted piece; the number of its next batch.
    Piece(KeptBatches, usize),
}

/// Rows in order, batch by batch.
#[derive(Debug)]
pub(super) struct Cursor {
    /// The input that the rows are of.
    pub(super) input: usize,
    source: Source,
    current: Option<SortedRows>,
    at: usize,
}

impl Cursor {
    fn new(input: usize, source: Source) -> Self {
        Self {
            input,
            source,
            current: None,
            at: 0,
        }
    }

    /// The rows that wait; None behind the last.
    pub(super) fn current(&self) -> Option<(&SortedRows, usize)> {
        self.current.as_ref().map(|rows| (rows, self.at))
    }

    /// Goes on to a row of the current batch.
    pub(super) fn advance_to(&mut self, row: usize) {
        self.at = row;
    }

    /// Reads the next batch if the current one is used up.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn fill(&mut self, table: &TableView) -> Result<()> {
        let is_used_up = |rows: &SortedRows| self.at >= rows.keys.len();
        if self.current.as_ref().is_some_and(|rows| !is_used_up(rows)) {
            return Ok(());
        }
        self.at = 0;
        self.current = match &mut self.source {
            Source::Run(run) => match run.next_batch(table).await? {
                Some((rows, ordinals)) => Some(SortedRows {
                    keys: SortKeys::of(table, &rows)?,
                    rows,
                    ordinals: ordinals.collect(),
                }),
                None => None,
            },
            Source::Piece(batches, next) => {
                let batch = batches.get(*next)?;
                *next += 1;
                batch
                    .map(|batch| without_ordinals(table, &batch))
                    .transpose()?
            }
        };
        Ok(())
    }
}

/// How inputs are read of which so many are open at once.
pub(super) fn read_options(projection: SchemaRef, limits: &Limits, inputs: usize) -> ReadOptions {
    let batch_bytes = limits.stored_bytes(1) / inputs.max(1);
    ReadOptions {
        batch_rows: BATCH_ROWS,
        batch_bytes: Some(batch_bytes.max(BATCH_BYTES_MIN)),
        ..ReadOptions::live(projection)
    }
}

/// Opens the live rows of a file; one that is not in order gives several cursors.
///
/// # Errors
/// Failures of storage.
pub(super) async fn open(
    table: &TableView,
    (input, file): (usize, &InputFile),
    options: &ReadOptions,
    means: (&Limits, &Arc<SpillDirectory>),
) -> Result<Vec<Cursor>> {
    if let Some(runs) = file_runs::find(table, file, options).await? {
        let cursor = |run| Cursor::new(input, Source::Run(Box::new(run)));
        return Ok(runs.into_iter().map(cursor).collect());
    }
    let pieces = sorted_pieces(table, file, options, means).await?;
    let cursor = |piece| Cursor::new(input, Source::Piece(piece, 0));
    Ok(pieces.into_iter().map(cursor).collect())
}

/// Sorts a file in pieces that fit into memory, which lie in temporary files then.
async fn sorted_pieces(
    table: &TableView,
    file: &InputFile,
    options: &ReadOptions,
    (limits, directory): (&Limits, &Arc<SpillDirectory>),
) -> Result<Vec<KeptBatches>> {
    let mut stream = file.read(table, options, file.rows.clone()).await?;
    let piece_bytes = limits.stored_bytes(1);
    let (mut pieces, mut held, mut bytes) = (Vec::new(), Vec::new(), 0);
    let mut next = file.live_row(file.rows.start)?;
    loop {
        let batch = stream.next_batch().await?;
        let is_last = batch.is_none();
        if let Some(batch) = batch {
            bytes += batch.rows.get_array_memory_size();
            held.push(batch.rows);
        }
        if bytes >= piece_bytes || (is_last && !held.is_empty()) {
            let rows = sorted_piece(table, &std::mem::take(&mut held), &file.keys, &mut next)?;
            bytes = 0;
            let mut piece = KeptBatches::new(directory, limits.list_bytes());
            let row_bytes = rows.get_array_memory_size() / rows.num_rows().max(1);
            let at_once = options.rows_at_once(row_bytes).max(1);
            let starts = (0..rows.num_rows()).step_by(at_once);
            let batch = |start| rows.slice(start, at_once.min(rows.num_rows() - start));
            piece.extend(starts.map(batch).collect())?;
            pieces.push(piece);
        }
        if is_last {
            return Ok(pieces);
        }
    }
}

/// The rows of some batches that are in a key range, in order, with the numbers that follow `next` as a last column.
fn sorted_piece(
    table: &TableView,
    held: &[RecordBatch],
    range: &KeyRange,
    next: &mut u32,
) -> Result<RecordBatch> {
    let failed = |e| Error::internal("rows cannot be sorted").with_source(e);
    let Some(first) = held.first() else {
        return Err(Error::internal("a piece without rows"));
    };
    let rows = arrow::compute::concat_batches(first.schema_ref(), held).map_err(failed)?;
    let count = u32::try_from(rows.num_rows()).map_err(|_| too_many())?;
    let keys = SortKeys::of(table, &rows)?;
    let mut order: Vec<u32> = (0..count).collect();
    order.retain(|row| range.contains(keys.key(*row as usize)));
    order.sort_unstable_by(|a, b| keys.compare(*a as usize, &keys, *b as usize));
    let numbers: ArrayRef = Arc::new(UInt32Array::from_iter_values(*next..*next + count));
    *next += count;
    let mut fields: Vec<Arc<Field>> = rows.schema_ref().fields().iter().cloned().collect();
    fields.push(Arc::new(Field::new(ORDINAL, DataType::UInt32, false)));
    let columns = rows.columns().iter().cloned().chain([numbers]).collect();
    let rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)?;
    take_record_batch(&rows, &UInt32Array::from(order)).map_err(failed)
}

fn without_ordinals(table: &TableView, batch: &RecordBatch) -> Result<SortedRows> {
    let last = batch.num_columns().saturating_sub(1);
    let ordinals = batch
        .columns()
        .get(last)
        .and_then(|c| c.as_primitive_opt::<UInt32Type>());
    let ordinals = ordinals.ok_or_else(|| Error::internal("sorted rows lost their numbers"))?;
    let columns: Vec<usize> = (0..last).collect();
    let rows = batch
        .project(&columns)
        .map_err(|e| Error::internal("rows cannot be projected").with_source(e))?;
    Ok(SortedRows {
        keys: SortKeys::of(table, &rows)?,
        rows,
        ordinals: ordinals.values().to_vec(),
    })
}

pub(super) fn too_many() -> Error {
    Error::internal("a file has more than 2^32 rows")
}
