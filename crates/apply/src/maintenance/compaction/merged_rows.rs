//! Sorted inputs to one sorted stream of rows.

use arrow::array::{Array, ArrayData, Capacities, MutableArrayData, RecordBatch, make_array};
use arrow::buffer::Buffer;
use arrow::compute::interleave_record_batch;
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use tidegate_change::{Error, Result};
use tidegate_index::IndexHash;

use super::sorted::{Cursor, CursorRoom};
use crate::table::TableView;

/// Rows that follow each other in their input, on average, from which on they are copied together.
const RUN_ROWS: usize = 4;

/// Rows in order, with where each came from.
#[derive(Debug)]
pub(super) struct MergedRows {
    pub(super) rows: RecordBatch,
    /// Index hashes of their keys.
    pub(super) hashes: Vec<IndexHash>,
    /// Input, and live row of it, that each was.
    pub(super) origins: Vec<(usize, u32)>,
}

impl MergedRows {
    /// Removes and returns the rows from a position on.
    pub(super) fn split_off(&mut self, position: usize) -> Self {
        let rows = self.rows.slice(position, self.rows.num_rows() - position);
        self.rows = self.rows.slice(0, position);
        Self {
            rows,
            hashes: self.hashes.split_off(position),
            origins: self.origins.split_off(position),
        }
    }
}

/// Merges inputs with a batch of each in memory.
#[derive(Debug)]
pub(super) struct RowMerger {
    cursors: Vec<Cursor>,
    room: CursorRoom,
}

/// A row of a cursor's current batch.
#[derive(Clone, Copy, Debug)]
struct Picked {
    prefix: u128,
    cursor: u32,
    row: u32,
}

impl RowMerger {
    pub(super) fn new(cursors: Vec<Cursor>, room: CursorRoom) -> Self {
        Self { cursors, room }
    }

    /// The next rows; None behind the last.
    ///
    /// All rows up to the least last key of the batches in memory: no later batch can hold one before them.
    ///
    /// # Errors
    /// Failures of storage.
    pub(super) async fn next(&mut self, table: &TableView) -> Result<Option<MergedRows>> {
        let mut bytes: usize = self.cursors.iter().map(|cursor| cursor.bytes).sum();
        for cursor in &mut self.cursors {
            let others_bytes = bytes - cursor.bytes;
            cursor.fill(table, &self.room, others_bytes).await?;
            bytes = others_bytes + cursor.bytes;
        }
        self.cursors.retain(|cursor| cursor.current().is_some());
        let Some(ends) = self.ends() else {
            return Ok(None);
        };
        for (cursor, end) in self.cursors.iter_mut().zip(&ends) {
            cursor.load(table, *end)?;
        }
        let merged = self.gather(&ends)?;
        for (cursor, end) in self.cursors.iter_mut().zip(ends) {
            cursor.advance_to(end);
        }
        Ok(Some(merged))
    }

    /// By cursor: the end of the rows that can go out; None when there are no rows.
    fn ends(&self) -> Option<Vec<usize>> {
        let currents = || self.cursors.iter().filter_map(Cursor::current);
        let (frontier, _) = currents().min_by(|(a, _), (b, _)| {
            let last = |len: usize| len.saturating_sub(1);
            a.keys
                .compare(last(a.keys.len()), &b.keys, last(b.keys.len()))
        })?;
        let last = frontier.keys.len().saturating_sub(1);
        let end = |(rows, at): (&super::sorted::SortedRows, usize)| {
            let (mut low, mut high) = (at, rows.keys.len());
            while low < high {
                let middle = usize::midpoint(low, high);
                match rows.keys.compare(middle, &frontier.keys, last).is_le() {
                    true => low = middle + 1,
                    false => high = middle,
                }
            }
            low
        };
        Some(currents().map(end).collect())
    }

    fn gather(&self, ends: &[usize]) -> Result<MergedRows> {
        let parts: Vec<_> = self.cursors.iter().filter_map(Cursor::current).collect();
        let picked = self.in_order(ends)?;
        let lost = || Error::internal("a merged row is not there");
        let mut hashes = Vec::with_capacity(picked.len());
        let mut origins = Vec::with_capacity(picked.len());
        for own in &picked {
            let (cursor, row) = (own.cursor as usize, own.row as usize);
            let (rows, _) = parts.get(cursor).ok_or_else(lost)?;
            hashes.push(rows.keys.hash(row).ok_or_else(lost)?);
            let ordinal = rows.ordinals.get(row).ok_or_else(lost)?;
            let input = self.cursors.get(cursor).ok_or_else(lost)?.input;
            origins.push((input, *ordinal));
        }
        let batches: Vec<&RecordBatch> = parts.iter().map(|(rows, _)| &rows.rows).collect();
        let rows = joined(&batches, &picked)
            .map_err(|e| Error::internal("rows cannot be merged").with_source(e))?;
        Ok(MergedRows {
            rows,
            hashes,
            origins,
        })
    }

    fn in_order(&self, ends: &[usize]) -> Result<Vec<Picked>> {
        let parts: Vec<_> = self.cursors.iter().filter_map(Cursor::current).collect();
        let too_many = |_| Error::internal("a batch of more than 2^32 rows");
        let rows = parts.iter().zip(ends).map(|((_, at), end)| end - at);
        let mut picked = Vec::with_capacity(rows.sum());
        for (number, ((rows, at), end)) in parts.iter().zip(ends).enumerate() {
            let cursor = u32::try_from(number).map_err(too_many)?;
            for row in *at..*end {
                picked.push(Picked {
                    prefix: rows.keys.prefix(row),
                    cursor,
                    row: u32::try_from(row).map_err(too_many)?,
                });
            }
        }
        // A stable sort of what consists of sorted runs merges them.
        picked.sort_by(|a, b| {
            a.prefix.cmp(&b.prefix).then_with(|| {
                let keys =
                    |own: &Picked| parts.get(own.cursor as usize).map(|(rows, _)| &rows.keys);
                match (keys(a), keys(b)) {
                    (Some(own), Some(other)) => own.compare(a.row as usize, other, b.row as usize),
                    _ => std::cmp::Ordering::Equal,
                }
            })
        });
        Ok(picked)
    }
}

/// The picked rows as one batch.
fn joined(batches: &[&RecordBatch], picked: &[Picked]) -> Result<RecordBatch, ArrowError> {
    let follows = |a: &Picked, b: &Picked| a.cursor == b.cursor && a.row + 1 == b.row;
    let run = |own: &[Picked]| {
        let first = own.first()?;
        Some((first.cursor as usize, first.row as usize, own.len()))
    };
    let runs: Vec<(usize, usize, usize)> = picked.chunk_by(follows).filter_map(run).collect();
    let lost = || ArrowError::ComputeError("a cursor has no rows".to_owned());
    if let [(cursor, first, rows)] = runs.as_slice() {
        let batch = batches.get(*cursor).ok_or_else(lost)?;
        return Ok(batch.slice(*first, *rows));
    }
    if runs.len() * RUN_ROWS > picked.len() {
        let place = |own: &Picked| (own.cursor as usize, own.row as usize);
        let order: Vec<(usize, usize)> = picked.iter().map(place).collect();
        return interleave_record_batch(batches, &order);
    }
    // Most runs of a file, and files of few rows, have none among these.
    let mut sources = vec![None; batches.len()];
    let mut used = Vec::new();
    for (cursor, ..) in &runs {
        let source = sources.get_mut(*cursor).ok_or_else(lost)?;
        if source.is_none() {
            *source = Some(used.len());
            used.push(*batches.get(*cursor).ok_or_else(lost)?);
        }
    }
    let schema = used.first().ok_or_else(lost)?.schema();
    let column = |number: usize| {
        let parts: Vec<ArrayData> = used
            .iter()
            .filter_map(|batch| batch.columns().get(number))
            .map(|column| column.to_data())
            .collect();
        let capacities = capacities(&parts, picked.len());
        let mut column =
            MutableArrayData::with_capacities(parts.iter().collect(), false, capacities);
        for (cursor, first, rows) in &runs {
            let source = sources.get(*cursor).copied().flatten().ok_or_else(lost)?;
            column.try_extend(source, *first, first + rows)?;
        }
        Ok(make_array(column.freeze()))
    };
    let columns = (0..schema.fields().len())
        .map(column)
        .collect::<Result<_, ArrowError>>()?;
    RecordBatch::try_new(schema, columns)
}

/// Room for so many rows like these.
fn capacities(parts: &[ArrayData], rows: usize) -> Capacities {
    match parts.first().map(ArrayData::data_type) {
        Some(DataType::Utf8 | DataType::Binary) => {
            let values = parts.iter().filter_map(|part| part.buffers().get(1));
            let bytes: usize = values.map(Buffer::len).sum();
            let all: usize = parts.iter().map(ArrayData::len).sum();
            Capacities::Binary(rows, Some(bytes / all.max(1) * rows))
        }
        _ => Capacities::Array(rows),
    }
}
