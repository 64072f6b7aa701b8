//! The key range of a sorted data file.
//!
//! Delta statistics bound each column separately, which cannot show that files of a composite key are disjoint. The range
//! only guides compaction: a search relies on the order of the rows, but not on these bounds.

use arrow::array::{ArrayRef, RecordBatch};
use arrow::row::{RowConverter, SortField};
use tidegate_change::{Error, Result};

use crate::error;

/// Bounds are truncated to this many bytes, because every commit that touches the file repeats them.
const BOUND_BYTES_MAX: usize = 96;

/// The first and last key, each in Arrow's row format as hex digits, so that bounds compare as text.
#[derive(Debug, Default)]
pub(super) struct KeyRange(Option<(String, String)>);

impl KeyRange {
    /// Extends the range by sorted rows, of which there is at least one.
    pub(super) fn add(&mut self, keys: &[String], rows: &RecordBatch) -> Result<()> {
        for row in [0, rows.num_rows().saturating_sub(1)] {
            let key = bound(keys, rows, row)?;
            self.0 = Some(match self.0.take() {
                Some((first, last)) => (first.min(key.clone()), last.max(key)),
                None => (key.clone(), key),
            });
        }
        Ok(())
    }

    /// The value of the file's tag.
    pub(super) fn finish(self) -> Option<String> {
        self.0.map(|(first, last)| format!("{first}-{last}"))
    }
}

fn bound(keys: &[String], rows: &RecordBatch, row: usize) -> Result<String> {
    let values = keys
        .iter()
        .map(|key| Some(rows.column_by_name(key)?.slice(row, 1)));
    let values: Option<Vec<ArrayRef>> = values.collect();
    let values = values.ok_or_else(|| Error::internal("rows lack a key column"))?;
    let fields = values
        .iter()
        .map(|key| SortField::new(key.data_type().clone()));
    let encoded = RowConverter::new(fields.collect())
        .and_then(|converter| converter.convert_columns(&values))
        .map_err(|e| error::arrow_internal("failed to encode a key", e))?;
    let key = encoded.row(0).data();
    Ok(hex::encode(key.get(..BOUND_BYTES_MAX).unwrap_or(key)))
}
