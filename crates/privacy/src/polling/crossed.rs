//! Finds exchanged columns where no key matches the source's rows with the stored ones, by looking up values in all rows.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use tidegate_apply::Masks;
use tidegate_change::Result;
use tidegate_stream::staging::failed;

use super::evidence::MOVED_BYTES_MIN;
use super::probe::{Compared, Probe, texts};
use crate::rows::{Stored, renamed};

/// The stored rows that one lookup reads.
const STORED_ROWS_MAX: usize = 1_000_000;

fn distinctive(column: &ArrayRef) -> Result<HashSet<String>> {
    let values = texts(column)?.into_iter().flatten();
    Ok(values
        .filter(|value| value.len() >= MOVED_BYTES_MIN)
        .collect())
}

/// Whether a stored column has most of several values.
async fn has_most(stored: &Stored, field: &str, mut missing: HashSet<String>) -> Result<bool> {
    let count = missing.len();
    if count < 2 {
        return Ok(false);
    }
    let column = renamed(&stored.resolved.spec, field).to_owned();
    let mut rows = stored.rows(vec![column], None)?;
    let mut rows_read = 0;
    while rows_read < STORED_ROWS_MAX
        && let Some(batch) = rows.next_batch().await?
    {
        rows_read += batch.num_rows();
        for value in texts(batch.column(0))?.iter().flatten() {
            missing.remove(value);
        }
        if missing.len() * 2 < count {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a clear field has lost its stored values, and either a hidden field has them, or it has that field's.
pub(super) async fn is_crossed(
    field: &str,
    probe: &Probe,
    compared: &Compared,
    stored: &Stored,
    hidden: &BTreeSet<String>,
    masks: Option<&Masks>,
) -> Result<bool> {
    let column = probe.column(field)?;
    // Unrelated columns often hold the same days.
    if column.data_type().is_temporal() {
        return Ok(false);
    }
    let values = distinctive(column)?;
    for name in hidden {
        let Some(other) = probe
            .column(name)
            .ok()
            .filter(|other| other.data_type() == column.data_type())
        else {
            continue;
        };
        let hidden_values = distinctive(other)?;
        let mut has_moved = has_most(stored, field, &hidden_values - &values).await?;
        if let Some(masks) = masks.filter(|_| !has_moved && compared.stored.contains_key(name)) {
            let text_column: ArrayRef =
                Arc::new(StringArray::from(Vec::from_iter(&values - &hidden_values)));
            let rows =
                RecordBatch::try_from_iter([(name.as_str(), text_column)]).map_err(failed)?;
            let hashes = distinctive(masks.apply(&rows)?.column(0))?;
            has_moved = has_most(stored, name, hashes).await?;
        }
        if has_moved {
            return Ok(!has_most(stored, field, values).await?);
        }
    }
    Ok(false)
}
