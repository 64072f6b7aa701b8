//! Empty strings in partition columns. Delta's protocol reads them as NULL.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::nullif;
use tidegate_change::{Error, Result, TableSpec, Warning, WarningCode};

use crate::read::constraints::is_not_null;

/// The rows in which a partition column has an empty string, or None if there are none.
pub(crate) fn empty_values(
    spec: &TableSpec,
    column: &str,
    values: &ArrayRef,
) -> Option<BooleanBuffer> {
    if !spec.partition_by.iter().any(|name| name == column) {
        return None;
    }
    let texts = values.as_string_opt::<i32>()?;
    let empty: BooleanBuffer = texts.iter().map(|text| text == Some("")).collect();
    (empty.count_set_bits() > 0).then_some(empty)
}

/// Why a partition column cannot take an empty string, or None if it can hold NULL instead.
pub(crate) fn refusal_reason(spec: &TableSpec, column: &str) -> Option<&'static str> {
    if spec.keys.iter().any(|key| key == column) {
        Some("Delta stores an empty partition value as NULL, which a key cannot be")
    } else if is_not_null(spec, column) {
        Some("Delta stores an empty partition value as NULL, but the column is NOT NULL")
    } else {
        None
    }
}

/// The warning that an empty string was stored as NULL.
pub(crate) fn stored_as_null(column: &str) -> Warning {
    let message = "Delta stores an empty partition value as NULL; to keep the two apart, replace \
                   empty strings in a transform, or partition by another column";
    Warning::new(WarningCode::EmptyPartitionValue, message).in_column(column)
}

/// Returns the rows as the table will read them, with NULL for each empty partition value.
///
/// # Errors
/// `INTERNAL` if a partition column is not nullable.
pub fn with_stored_partitions(spec: &TableSpec, rows: &RecordBatch) -> Result<RecordBatch> {
    if spec.partition_by.is_empty() {
        return Ok(rows.clone());
    }
    let columns = rows.schema_ref().fields().iter().zip(rows.columns());
    let stored = columns.map(
        |(field, values)| match empty_values(spec, field.name(), values) {
            Some(empty) => nullif(values, &BooleanArray::new(empty, None)),
            None => Ok(Arc::clone(values)),
        },
    );
    stored
        .collect::<Result<Vec<_>, _>>()
        .and_then(|columns| RecordBatch::try_new(rows.schema(), columns))
        .map_err(|e| Error::internal("failed to replace empty partition values").with_source(e))
}
