//! Batches as multisets of rows.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions};
use arrow::compute::{cast, concat_batches, filter_record_batch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::common::DFSchema;
use tidegate_query::multiset::{Multiset, differences, first_occurrences};

use super::Attempt;
use crate::dml::encode_rows;

/// How a result changed. Every removed row was in the earlier result, and every added one is in the current result.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) removed: RecordBatch,
    pub(crate) added: RecordBatch,
}

impl Change {
    /// The same change without the rows that it both removes and adds.
    pub(crate) fn consolidated(self) -> Attempt<Self> {
        if self.removed.num_rows() == 0 || self.added.num_rows() == 0 {
            return Ok(self);
        }
        let (removed, added) =
            differences(&encode_rows(&self.removed)?, &encode_rows(&self.added)?);
        Ok(Self {
            removed: filter_record_batch(&self.removed, &removed)?,
            added: filter_record_batch(&self.added, &added)?,
        })
    }

    pub(super) fn all_rows(&self) -> Attempt<RecordBatch> {
        union(&self.removed, &self.added)
    }
}

/// The columns of the batches that hold a plan's rows.
pub(super) fn nullable(schema: &DFSchema) -> SchemaRef {
    let fields = schema
        .fields()
        .iter()
        .map(|field| field.as_ref().clone().with_nullable(true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// A batch of the first columns, in the types of a schema.
pub(super) fn conform(
    schema: &SchemaRef,
    columns: &[ArrayRef],
    rows: usize,
) -> Result<RecordBatch, ArrowError> {
    let columns = columns
        .iter()
        .zip(schema.fields())
        .map(|(values, field)| cast(values, field.data_type()));
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(
        Arc::clone(schema),
        columns.collect::<Result<_, _>>()?,
        &options,
    )
}

pub(super) fn column_name(position: usize) -> String {
    format!("c{position}")
}

/// A batch whose columns are named by position.
pub(super) fn numbered(columns: &[ArrayRef], rows: usize) -> Result<RecordBatch, ArrowError> {
    let fields = columns.iter().enumerate().map(|(position, values)| {
        Field::new(column_name(position), values.data_type().clone(), true)
    });
    conform(
        &Arc::new(Schema::new(fields.collect::<Vec<_>>())),
        columns,
        rows,
    )
}

pub(super) fn union(first: &RecordBatch, second: &RecordBatch) -> Attempt<RecordBatch> {
    Ok(concat_batches(first.schema_ref(), [first, second])?)
}

pub(super) fn distinct(rows: &RecordBatch) -> Attempt<RecordBatch> {
    let is_first = first_occurrences(&encode_rows(rows)?);
    Ok(filter_record_batch(rows, &is_first)?)
}

/// Removes one equal row, if there is any, for each of `others`.
pub(super) fn subtract(rows: &RecordBatch, others: &RecordBatch) -> Attempt<RecordBatch> {
    if rows.num_rows() == 0 || others.num_rows() == 0 {
        return Ok(rows.clone());
    }
    let (remains, _) = differences(&encode_rows(rows)?, &encode_rows(others)?);
    Ok(filter_record_batch(rows, &remains)?)
}

/// How often each row occurs.
pub(super) struct RowCounts(Multiset);

impl RowCounts {
    pub(super) fn of(rows: &RecordBatch) -> Attempt<Self> {
        Ok(Self(Multiset::of(&encode_rows(rows)?)))
    }

    pub(super) fn contains(&self, rows: &RecordBatch) -> Attempt<BooleanArray> {
        Ok(self.0.contains(&encode_rows(rows)?))
    }

    /// Which rows have an occurrence left. Each uses up one.
    pub(super) fn take(&mut self, rows: &RecordBatch) -> Attempt<BooleanArray> {
        Ok(self.0.take(&encode_rows(rows)?))
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::Int32Array;

    use super::*;

    fn batch(values: &[Option<i32>]) -> RecordBatch {
        numbered(&[Arc::new(Int32Array::from(values.to_vec()))], values.len()).unwrap()
    }

    #[test]
    fn equal_rows_cancel_one_for_one() {
        let change = Change {
            removed: batch(&[None, Some(1), Some(1)]),
            added: batch(&[Some(1), None, None]),
        };
        let change = change.consolidated().unwrap();
        assert_eq!(change.removed, batch(&[Some(1)]));
        assert_eq!(change.added, batch(&[None]));
    }
}
