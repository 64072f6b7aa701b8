//! The checks of SQL's constraints that need the stored rows. A violation fails the batch.

use arrow::array::Array;
use tidegate_change::{Code, Error, Result, variant};
use tidegate_merge::{Grouped, MergeRules, Merged, Stored, StoredRef, first_conflict};

use crate::events::event_part::Places;
use crate::read::constraints::{enforces_key, is_not_null};
use crate::table::TableView;

/// Fails if the table enforces its primary key, and would skip an event with other values than its key's row (R-I1).
///
/// # Errors
/// `DUPLICATE_KEY`.
pub(crate) fn check_key(
    table: &TableView,
    rules: &MergeRules,
    (grouped, places): (&Grouped, Option<&Places>),
    stored: &Stored<'_>,
) -> Result<()> {
    let spec = &table.resolved.spec;
    if !enforces_key(spec) {
        return Ok(());
    }
    let columns = spec.sql_schema(&table.layout.table_schema())?;
    let is_variant = |name: &str| {
        columns
            .field_with_name(name)
            .is_ok_and(|own| *own.data_type() == variant::VARIANT)
    };
    let Some(event) = first_conflict(rules, grouped, stored, is_variant)? else {
        return Ok(());
    };
    let message = format!(
        "table {}: {} has the primary key ({}) of another row, but other values",
        spec.name,
        record_name(table, places, event),
        spec.keys.join(", ")
    );
    Err(Error::new(Code::DuplicateKey, message).with_hint(
        "use MERGE to update rows; to skip such records instead, set the table property tidegate.mode = insert_only",
    ))
}

/// Fails if partial updates leave a `NOT NULL` column without a value. A NULL that was stored before may stay.
///
/// # Errors
/// `INVALID_VALUE`.
pub(crate) fn check_omitted_columns(
    table: &TableView,
    (grouped, places): (&Grouped, Option<&Places>),
    stored: &Stored<'_>,
    merged: &Merged,
) -> Result<()> {
    let spec = &table.resolved.spec;
    // Without partial updates, each event was checked when it was read.
    if spec.is_row_mode() {
        return Ok(());
    }
    let columns = merged
        .rows
        .schema_ref()
        .fields()
        .iter()
        .zip(merged.rows.columns());
    for (field, values) in columns {
        let name = field.name();
        if values.null_count() == 0 || !is_not_null(spec, name) {
            continue;
        }
        let was_null =
            |group: usize| match (stored.refs.get(group), stored.rows.column_by_name(name)) {
                (Some(StoredRef::Row(row)), Some(old)) => old.is_null(*row as usize),
                _ => false,
            };
        let mut groups = merged
            .row_groups
            .iter()
            .map(|group| *group as usize)
            .enumerate();
        let violation = groups.find(|(row, group)| values.is_null(*row) && !was_null(*group));
        if let Some(event) = violation.and_then(|(_, group)| grouped.event_rows(group).last()) {
            let message = format!(
                "table {}: {} omits the NOT NULL column {name}, and its key has no value for it",
                spec.name,
                record_name(table, places, event)
            );
            return Err(Error::new(Code::InvalidValue, message).with_hint(
                "send the whole row, or allow NULL with ALTER COLUMN ... DROP NOT NULL",
            ));
        }
    }
    Ok(())
}

/// Names an event by its position. The events that remain of a hot key have none.
fn record_name(table: &TableView, places: Option<&Places>, event: u32) -> String {
    let place = places.and_then(|places| places.get(event as usize));
    let name = place.and_then(|(source, row)| {
        let file = table.sources.get(source as usize)?;
        Some(format!("{file} record {}", row + 1))
    });
    name.unwrap_or_else(|| "a record".to_owned())
}
