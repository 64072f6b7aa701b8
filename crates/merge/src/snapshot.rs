//! Compares the rows of a snapshot with stored rows (R-P1).

use arrow::array::{AsArray, RecordBatch, UInt32Array};
use arrow::buffer::BooleanBuffer;
use arrow::compute::take;
use tidegate_change::by_name::columns_by_name;
use tidegate_change::history::is_current;
use tidegate_change::spec::TableLayout;

use crate::sequences::position;
use crate::values::equal;
use crate::{Error, EventKind, Events, MergeRules, Result};

/// The column that [`present`] needs, if any.
#[must_use]
pub fn presence_column(layout: &TableLayout) -> Option<&'static str> {
    match layout.history {
        Some(_) => Some(tidegate_change::hidden::FLAGS),
        None => layout.soft_delete.then_some("is_deleted"),
    }
}

/// Which stored rows exist in the source: all except closed versions and soft-deleted rows.
///
/// # Errors
/// `INTERNAL` if the rows were read without [`presence_column`].
pub fn present(layout: &TableLayout, rows: &RecordBatch) -> Result<BooleanBuffer> {
    if layout.history.is_some() {
        return Ok(is_current(rows)?.values().clone());
    }
    let Some(name) = presence_column(layout) else {
        return Ok(BooleanBuffer::new_set(rows.num_rows()));
    };
    let deleted = rows
        .column_by_name(name)
        .and_then(|column| column.as_boolean_opt());
    Ok(!deleted
        .ok_or_else(|| Error::internal("rows were read without is_deleted"))?
        .values())
}

/// Which stored rows the snapshot leaves unchanged; `matches` has the event for each row.
///
/// Compares the payload columns that `rows` has. Values that an event does not author are unchanged (R-N5).
///
/// # Errors
/// `INTERNAL` if the rows do not match the layout.
pub fn unchanged(
    rules: &MergeRules,
    events: &Events,
    matches: &[u32],
    rows: &RecordBatch,
) -> Result<BooleanBuffer> {
    let event = |row: usize| position(matches[row]);
    let upserts = BooleanBuffer::collect_bool(matches.len(), |row| {
        events.kinds[event(row)] == EventKind::Upsert
    });
    let mut same = &present(&rules.layout, rows)? & &upserts;
    let places = UInt32Array::from_iter_values(matches.iter().map(|own| events.payload_row(*own)));
    let columns = columns_by_name(rows);
    for (at, (column, payload)) in rules.payload.iter().zip(&events.payload).enumerate() {
        let (Some(values), Some(&stored)) = (&payload.values, columns.get(column.name.as_str()))
        else {
            continue;
        };
        let values = take(values, &places, None)
            .map_err(|e| Error::internal("failed to gather snapshot rows").with_source(e))?;
        let mut own = equal(&rules.as_stored(at, &values), stored)?;
        if let Some(authored) = &payload.authored {
            own = &own
                | &BooleanBuffer::collect_bool(matches.len(), |row| !authored.value(event(row)));
        }
        same = &same & &own;
    }
    Ok(same)
}
