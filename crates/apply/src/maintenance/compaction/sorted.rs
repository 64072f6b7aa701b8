//! The live rows of one file in key order.
//!
//! Compacted files are in that order already. Other files consist of sorted runs, one per slice or, in the layout of
//! format 1, per bucket. A small file, or one with too many runs, is sorted in pieces first.
//!
//! A merge has a batch of each input in memory, and a row can have many megabytes. When such batches do not fit together,
//! they wait in temporary files, and only the key of a large row stays in memory until that row is next.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt32Type};
use arrow::row::Rows;
use tidegate_change::key::{CanonicalKeys, IndexHash};
use tidegate_change::{Error, Result, row_sizes};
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
/// The bytes that the batches of a merge may take together however little memory there is.
const HELD_BYTES_MIN: usize = 64 << 20;
/// A smaller batch always stays in memory.
const PARKED_BYTES_MIN: usize = 4 << 20;
/// Sorting so few rows costs less than opening their file once for its keys, and again for each run.
const SORTED_ROWS_MAX: usize = 2048;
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

/// The memory for the batches of a merge, and the place for those beyond it.
#[derive(Debug)]
pub(super) struct CursorRoom {
    /// The bytes of one batch, and of all together.
    batch_bytes: usize,
    bytes_max: usize,
    directory: Arc<SpillDirectory>,
}

impl CursorRoom {
    pub(super) fn new(
        options: &ReadOptions,
        (limits, directory): (&Limits, &Arc<SpillDirectory>),
    ) -> Self {
        Self {
            batch_bytes: options.batch_bytes,
            bytes_max: limits.held_bytes().max(HELD_BYTES_MIN),
            directory: Arc::clone(directory),
        }
    }

    /// Whether a batch may stay in memory, beside so many bytes of the other cursors.
    fn holds(&self, bytes: usize, others_bytes: usize) -> bool {
        bytes <= PARKED_BYTES_MIN.max(2 * self.batch_bytes)
            || others_bytes + bytes <= self.bytes_max
    }
}

/// Rows in order, batch by batch: those of a piece, and then those of a run.
#[derive(Debug, Default)]
pub(super) struct Cursor {
    /// The input that the rows are of.
    pub(super) input: usize,
    /// Sorted batches with their ordinals, and the number of the next.
    piece: Option<(KeptBatches, usize)>,
    run: Option<Box<FileRun>>,
    /// It has keys but no rows while those are parked in the piece.
    current: Option<SortedRows>,
    /// The size of its rows.
    pub(super) bytes: usize,
    at: usize,
}

impl Cursor {
    /// The rows that wait; None behind the last.
    pub(super) fn current(&self) -> Option<(&SortedRows, usize)> {
        self.current.as_ref().map(|rows| (rows, self.at))
    }

    /// Goes on to a row of the current batch.
    pub(super) fn advance_to(&mut self, row: usize) {
        self.at = row;
    }

    /// Reads the next batch if the current one is used up. The other cursors hold so many bytes.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn fill(
        &mut self,
        table: &TableView,
        room: &CursorRoom,
        others_bytes: usize,
    ) -> Result<()> {
        let is_used_up = |rows: &SortedRows| self.at >= rows.keys.len();
        if self.current.as_ref().is_some_and(|rows| !is_used_up(rows)) {
            return Ok(());
        }
        (self.at, self.bytes, self.current) = (0, 0, None);

        loop {
            if let Some((batches, next)) = &mut self.piece
                && let Some(batch) = batches.get(*next)?
            {
                *next += 1;
                let mut sorted = without_ordinals(table, &batch)?;
                if !room.holds(row_sizes::of_batch(&sorted.rows), others_bytes) {
                    sorted.rows = RecordBatch::new_empty(sorted.rows.schema());
                }
                self.hold(sorted);
                return Ok(());
            }
            self.piece = None;

            let Some(run) = &mut self.run else {
                return Ok(());
            };
            let Some((rows, ordinals)) = run.next_batch(table).await? else {
                return Ok(());
            };
            if room.holds(row_sizes::of_batch(&rows), others_bytes) {
                self.hold(SortedRows {
                    keys: SortKeys::of(table, &rows)?,
                    rows,
                    ordinals: ordinals.collect(),
                });
                return Ok(());
            }
            run.pause();
            let mut parked = KeptBatches::new(&room.directory, 0);
            parked.extend(row_sizes::slices(
                &with_ordinals(&rows, ordinals)?,
                room.batch_bytes,
            ))?;
            self.piece = Some((parked, 0));
        }
    }

    /// Makes sure that the rows before `end` are in memory.
    ///
    /// A parked batch has one row. Its key is thus its last, so that a merge loads one such batch at a time.
    ///
    /// # Errors
    /// What the disk says.
    pub(super) fn load(&mut self, table: &TableView, end: usize) -> Result<()> {
        let is_parked = self
            .current
            .as_ref()
            .is_some_and(|sorted| sorted.rows.num_rows() == 0);
        if let Some((batches, next)) = self.piece.as_ref().filter(|_| is_parked && end > self.at)
            && let Some(batch) = batches.get(next - 1)?
        {
            self.hold(without_ordinals(table, &batch)?);
        }
        Ok(())
    }

    fn hold(&mut self, sorted: SortedRows) {
        self.bytes = row_sizes::of_batch(&sorted.rows);
        self.current = Some(sorted);
    }
}

/// How inputs are read of which so many are open at once.
pub(super) fn read_options(projection: SchemaRef, limits: &Limits, inputs: usize) -> ReadOptions {
    let batch_bytes = limits.stored_bytes(1) / inputs.max(1);
    ReadOptions {
        batch_rows: BATCH_ROWS,
        batch_bytes: batch_bytes.max(BATCH_BYTES_MIN),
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
    if file.rows.len() > SORTED_ROWS_MAX
        && let Some(runs) = file_runs::find(table, file, options).await?
    {
        let cursor = |run| Cursor {
            input,
            run: Some(Box::new(run)),
            ..Cursor::default()
        };
        return Ok(runs.into_iter().map(cursor).collect());
    }
    let pieces = sorted_pieces(table, file, options, means).await?;
    let cursor = |piece| Cursor {
        input,
        piece: Some((piece, 0)),
        ..Cursor::default()
    };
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
            piece.extend(row_sizes::slices(&rows, options.batch_bytes))?;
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
    let rows = with_ordinals(&rows, *next..*next + count)?;
    *next += count;
    if order.len() == rows.num_rows() && order.is_sorted() {
        return Ok(rows);
    }
    take_record_batch(&rows, &UInt32Array::from(order)).map_err(failed)
}

fn with_ordinals(rows: &RecordBatch, ordinals: Range<u32>) -> Result<RecordBatch> {
    let numbers: ArrayRef = Arc::new(UInt32Array::from_iter_values(ordinals));
    let mut fields: Vec<Arc<Field>> = rows.schema_ref().fields().iter().cloned().collect();
    fields.push(Arc::new(Field::new(ORDINAL, DataType::UInt32, false)));
    let columns = rows.columns().iter().cloned().chain([numbers]).collect();
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
        .map_err(|e| Error::internal("rows cannot be numbered").with_source(e))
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
