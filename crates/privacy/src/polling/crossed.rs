//! Finds exchanged columns where no key matches the source's rows with the stored ones, by looking up values in all rows.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use tidegate_change::Result;
use tidegate_change::temp_rows::failed;

use super::evidence::{ComparisonInputs, MOVED_BYTES_MIN};
use super::matcher::{Compared, event_column, texts};

fn distinctive(column: &ArrayRef) -> Result<HashSet<String>> {
    let values = texts(column)?.into_iter().flatten();
    Ok(values
        .filter(|value| value.len() >= MOVED_BYTES_MIN)
        .collect())
}

/// Whether a clear field has lost its stored values, and either a hidden field has them, or it has that field's.
/// `has_most` returns whether the table has most of several values in a field.
///
/// # Errors
/// If a lookup fails, or a column cannot be printed or masked.
pub async fn is_crossed<Lookup: Future<Output = Result<bool>>>(
    field: &str,
    probe: &RecordBatch,
    compared: &Compared,
    inputs: &ComparisonInputs<'_>,
    has_most: impl Fn(String, HashSet<String>) -> Lookup,
) -> Result<bool> {
    let column = event_column(probe, field)?;
    // Unrelated columns often hold the same days.
    if column.data_type().is_temporal() {
        return Ok(false);
    }
    let values = distinctive(column)?;
    for name in inputs.hidden {
        let Some(other) = event_column(probe, name)
            .ok()
            .filter(|other| other.data_type() == column.data_type())
        else {
            continue;
        };
        let hidden_values = distinctive(other)?;
        let mut has_moved = has_most(field.to_owned(), &hidden_values - &values).await?;
        if let Some(masks) = inputs
            .masks
            .filter(|_| !has_moved && compared.stored.contains_key(name))
        {
            let text_column: ArrayRef =
                Arc::new(StringArray::from(Vec::from_iter(&values - &hidden_values)));
            let rows =
                RecordBatch::try_from_iter([(name.as_str(), text_column)]).map_err(failed)?;
            let hashes = distinctive(masks.apply(&rows)?.column(0))?;
            has_moved = has_most(name.clone(), hashes).await?;
        }
        if has_moved {
            return Ok(!has_most(field.to_owned(), values).await?);
        }
    }
    Ok(false)
}
