//! Reads a row's sequence columns to decide whether the rest of the row is needed.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, RecordBatch, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::take;
use arrow::datatypes::{Int32Type, SchemaRef};
use arrow::row::Rows;
use tidegate_change::sequence::SequenceBytes;
use tidegate_change::{Error, Result, hidden};
use tidegate_merge::{FileBounds, RowHead, Spared, StoredRef};

use crate::merge::lookup::need::Need;
use crate::table::TableView;

/// What hidden columns say of some rows of a file.
pub(super) struct Heads {
    sequences: Rows,
    schemas: Int32Array,
    /// Where some row has one.
    floors: Option<(ArrayRef, Rows)>,
    /// Where some row has them.
    leaves: Option<ArrayRef>,
    /// Whose sequence is known.
    known: Option<NullBuffer>,
}

impl Heads {
    pub(super) fn new(table: &TableView, heads: &RecordBatch) -> Result<Self> {
        let sparse = |name: &str| {
            let column = heads.column_by_name(name);
            column.filter(|c| c.null_count() < c.len()).cloned()
        };
        let sequences = heads.column(0);
        let encoded = |floors: ArrayRef| -> Result<(ArrayRef, Rows)> {
            let rows = table.encoder.encode(&floors)?;
            Ok((floors, rows))
        };
        Ok(Self {
            sequences: table.encoder.encode(sequences)?,
            schemas: heads.column(1).as_primitive::<Int32Type>().clone(),
            floors: sparse(hidden::FLOOR).map(encoded).transpose()?,
            leaves: sparse(hidden::LEAVES),
            known: sequences.nulls().cloned(),
        })
    }

    /// None for a row whose leaves have sequences of their own.
    pub(super) fn of(&self, row: usize) -> Option<RowHead> {
        let is_known = self.known.as_ref().is_none_or(|known| known.is_valid(row));
        let is_full = self.leaves.as_ref().is_none_or(|own| own.is_null(row));
        let floors = self.floors.as_ref().filter(|(own, _)| own.is_valid(row));
        (is_known && is_full).then(|| RowHead {
            sequence: SequenceBytes::from_row(self.sequences.row(row)),
            schema: self.schemas.is_valid(row).then(|| self.schemas.value(row)),
            floor: floors.map(|(_, own)| SequenceBytes::from_row(own.row(row))),
        })
    }

    pub(super) fn judge(
        &self,
        positions: Vec<(u32, usize)>,
        need: Need<'_>,
        takes_floor: impl Fn() -> bool,
    ) -> Judged {
        let mut judged = Judged::default();
        for (row, (position, key)) in (0u32..).zip(positions) {
            let head = self.of(row as usize);
            let spared = head.as_ref().and_then(|head| need.spared(key, head));
            let has_floor = head.is_some_and(|head| head.floor.is_some());
            let Some(Spared { own, late }) = spared else {
                judged.rest.push((position, key));
                continue;
            };
            judged.late += late;
            match own {
                StoredRef::Unread if has_floor => judged.floored.push((row, key)),
                StoredRef::Raised if !takes_floor() => judged.rest.push((position, key)),
                own => judged.known.push((key, own)),
            }
        }
        judged
    }
}

/// What follows from the heads of a file's rows.
#[derive(Default)]
pub(super) struct Judged {
    /// Keys of which no more is needed.
    pub known: Vec<(usize, StoredRef)>,
    /// Rows of which only the floor is needed, and their keys.
    pub floored: Vec<(u32, usize)>,
    /// Positions of which all is needed, and their keys.
    pub rest: Vec<(u32, usize)>,
    /// Events older than rows that need no reading.
    pub late: u64,
}

impl Judged {
    /// The floors of the rows of which only these are needed.
    pub(super) fn floors(&self, heads: &RecordBatch) -> Result<(ArrayRef, Vec<usize>)> {
        let column = heads.column_by_name(hidden::FLOOR);
        let column = column.ok_or_else(|| Error::internal("a floor without a column"))?;
        let rows = self.floored.iter().map(|(row, _)| *row);
        let floors = take(column, &UInt32Array::from_iter_values(rows), None)
            .map_err(|e| Error::internal("floors cannot be gathered").with_source(e))?;
        Ok((floors, self.floored.iter().map(|(_, key)| *key).collect()))
    }
}

/// No more than sequence and schema number of rows, and what is sparse where their file has it; None for a table
/// without these columns.
///
/// A file of millions of rows holds newer ones than many an event: few small columns tell which of them matter, where
/// whole rows would have all its pages decoded.
pub(super) fn head_columns(table: &TableView, bounds: &FileBounds) -> Result<Option<SchemaRef>> {
    let sparse: &[&str] = match bounds.has_sparse_hidden {
        true => &[hidden::FLOOR, hidden::LEAVES],
        false => &[],
    };
    let names = [hidden::SEQUENCE, hidden::SCHEMA].iter().chain(sparse);
    let columns: Result<Vec<usize>, _> = names.map(|n| table.file_schema.index_of(n)).collect();
    let Ok(columns) = columns else {
        return Ok(None);
    };
    let head = table.file_schema.project(&columns);
    let head = head.map_err(|e| Error::internal("the head of a row").with_source(e))?;
    Ok(Some(Arc::new(head)))
}
