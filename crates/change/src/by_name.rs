//! Maps for code that looks up every column of a table by name.
//!
//! Arrow searches a schema from its start, so a loop over its lookups is quadratic in the columns. As in Arrow, the first
//! of several equal names wins.

use std::collections::HashMap;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::Fields;

/// Maps the name of each field to its position.
#[must_use]
pub fn field_positions(fields: &Fields) -> HashMap<&str, usize> {
    let names = fields.iter().map(|field| field.name().as_str());
    names.zip(0..fields.len()).rev().collect()
}

/// Maps the name of each column to its values.
#[must_use]
pub fn columns_by_name(rows: &RecordBatch) -> HashMap<&str, &ArrayRef> {
    let fields = rows.schema_ref().fields();
    let names = fields.iter().map(|field| field.name().as_str());
    names.zip(rows.columns()).rev().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::Int32Array;

    use super::*;

    #[test]
    fn lookups_agree_with_arrow() {
        let column = |value: i32| -> ArrayRef { Arc::new(Int32Array::from(vec![value])) };
        let columns = [("a", column(1)), ("b", column(2)), ("a", column(3))];
        let rows = RecordBatch::try_from_iter(columns).unwrap();
        let positions = field_positions(rows.schema_ref().fields());
        let columns = columns_by_name(&rows);
        for name in ["a", "b", "A", "c"] {
            let position = rows.schema_ref().index_of(name).ok();
            assert_eq!(positions.get(name).copied(), position);
            assert_eq!(columns.get(name).copied(), rows.column_by_name(name));
        }
    }
}
