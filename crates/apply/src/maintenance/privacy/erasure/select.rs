//! Turns keys and conditions into a selection.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::compute::concat_batches;
use serde_json::Value;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, hidden};
use tidegate_privacy::hashes::{ErasedHash, aliases};
use tidegate_privacy::masks::is_hash;

use super::condition::{RowTest, checked_masks, condition_test};
use super::files::{Listing, failed, key_rows, key_schema};
use super::matches::{add_rows, too_many_keys};
use super::rejects::add_rejects;
use super::selection::{HASHES_MAX, Hints, Selection, add_warnings};
use super::traces;
use crate::maintenance::key_state::key_columns;
use crate::maintenance::verify::{VerifyWork, view};
use crate::read::privacy::ledger::key_hasher;
use crate::table::TableView;

fn invalid(message: &str) -> Error {
    Error::new(Code::InvalidArgument, message)
}

/// Selects some keys, and what matches a condition in any version.
///
/// # Errors
/// `INVALID_ARGUMENT` for an invalid key or too many, `INVALID_EXPRESSION`, or a storage failure.
pub async fn select(
    work: &VerifyWork,
    keys: &[Value],
    condition: Option<&str>,
) -> Result<Selection> {
    if keys.is_empty() && condition.is_none() {
        return Err(invalid("expected keys or a condition"));
    }
    require_columns(work)?;
    let test = condition.map(|sql| condition_test(work, sql)).transpose()?;
    Box::pin(select_all(work, keys, test.as_deref())).await
}

/// Selects what matches a test in any version.
///
/// # Errors
/// As [`select`].
pub async fn select_where(work: &VerifyWork, test: &dyn RowTest) -> Result<Selection> {
    require_columns(work)?;
    Box::pin(select_all(work, &[], Some(test))).await
}

fn require_columns(work: &VerifyWork) -> Result<()> {
    let resolved = &work.resolved;
    if resolved.columns.is_empty()
        || resolved
            .spec
            .keys
            .iter()
            .any(|key| resolved.column(key).is_none())
    {
        return Err(invalid("its columns are unknown until the first batch")
            .with_hint("declare them in `schema`"));
    }
    Ok(())
}

async fn select_all(
    work: &VerifyWork,
    requested: &[Value],
    test: Option<&dyn RowTest>,
) -> Result<Selection> {
    let table = Arc::new(view(work)?);
    let mut keys = stored_keys(work, &table, requested)?;
    let mut selection = Selection {
        alternatives: keys.num_rows() - requested.len(),
        ..Selection::default()
    };
    if !requested.is_empty() {
        let hashes = key_hasher(&work.snapshot)?.hashes(keys.columns())?;
        selection.hashes.extend(hashes.into_iter().flatten());
    }
    let mut row_aliases = aliases_of(&table, &keys, Vec::new(), &mut selection)?;
    if let Some(test) = test {
        selection.warnings.extend(test.warnings());
        let listing = Listing::of(&table).await?;
        let rows = Box::pin(add_rows(&table, &listing, test, &mut selection)).await?;
        Box::pin(add_rejects(&table, &listing, test, &mut selection)).await?;
        row_aliases.extend(aliases_of(&table, &rows, test.columns(), &mut selection)?);
        keys =
            concat_batches(&keys.schema(), [&keys, &key_rows(&table, &rows)?]).map_err(failed)?;
    }
    if selection.hashes.len() > HASHES_MAX {
        return Err(too_many_keys());
    }
    for alias in row_aliases {
        if selection.hashes.len() + selection.aliases.len() >= HASHES_MAX {
            let message = "the table has no key, and cannot remember this many rows of one erasure, so a copy, a \
                comparison or a corrected file may restore some; delete them in the source";
            selection
                .warnings
                .push(Warning::new(WarningCode::ErasureIncomplete, message));
            break;
        }
        selection.aliases.insert(alias);
    }
    if !requested.is_empty() {
        selection.was_in_index = Box::pin(traces::in_index(&table, &keys)).await?;
    }
    selection.hints = Hints::of(keys);
    Ok(selection)
}

/// The requested keys as the table stores them. One that may be a mask already yields two rows.
fn stored_keys(work: &VerifyWork, table: &TableView, keys: &[Value]) -> Result<RecordBatch> {
    if table.layout.position.is_some() && !keys.is_empty() {
        return Err(invalid("an append table has no key").with_hint("select the rows with --where"));
    }
    let masked = work.resolved.masks();
    let is_masked = work
        .resolved
        .spec
        .keys
        .iter()
        .any(|key| masked.contains_key(&key.to_lowercase()));
    let masks = if is_masked && !keys.is_empty() {
        checked_masks(work)?
    } else {
        None
    };
    let schema = key_schema(table);
    let mut rows = Vec::new();
    for (number, key) in (1..).zip(keys) {
        // The cause is left out, because it quotes the value.
        let columns = key_columns(&table.layout, key)
            .map_err(|e| Error::new(e.code(), format!("key {number}: {e}")))?;
        let row = RecordBatch::try_new(Arc::clone(&schema), columns).map_err(failed)?;
        if let Some(masks) = &masks {
            rows.push(masks.apply(&row)?);
        }
        if masks.is_none() || row.columns().iter().any(may_be_hash) {
            rows.push(row);
        }
    }
    key_rows(table, &concat_batches(&schema, &rows).map_err(failed)?)
}

/// A masked key may also be given as the table shows it.
fn may_be_hash(column: &ArrayRef) -> bool {
    let text = column.as_string_opt::<i32>().map(|texts| texts.value(0));
    text.is_some_and(is_hash)
}

/// The aliases of rows that were selected by some columns, if the table or its source has no key.
fn aliases_of(
    table: &TableView,
    rows: &RecordBatch,
    names: Vec<String>,
    selection: &mut Selection,
) -> Result<Vec<ErasedHash>> {
    let position = aliases::row_id_position(&table.resolved, &table.layout);
    let records = rows.column_by_name(hidden::POSITION);
    if rows.num_rows() == 0 || (position.is_none() && records.is_none()) {
        return Ok(Vec::new());
    }
    let hasher = key_hasher(&table.snapshot)?;
    let by_id = match (records, position) {
        (Some(keys), _) => aliases::of_file_records(&hasher, keys)?,
        (None, Some(position)) => aliases::of_row_ids(&hasher, &table.keys_of(rows)?, position)?,
        (None, None) => Vec::new(),
    };
    let columns = Vec::from_iter(
        names
            .iter()
            .filter_map(|name| rows.column_by_name(name).cloned()),
    );
    let names_row_id = position
        .and_then(|position| table.layout.key_columns().nth(position))
        .is_some_and(|key| names.contains(&key.name));
    let is_hashable = !names_row_id
        && !columns.is_empty()
        && columns.iter().all(|column| !column.data_type().is_nested());
    let mut all = Vec::new();
    if is_hashable && by_id.iter().any(Option::is_some) {
        all = aliases::of_values(&hasher, &names, &columns)?;
        selection.alias_columns.insert(names);
    }
    let is_mirrored = records.is_none() && by_id.iter().any(Option::is_some);
    if is_mirrored && (all.is_empty() || all.contains(&None)) {
        let message = "the source table has no key, so some rows are recognized only by their whole content, and an \
            update or a change of columns can restore them; delete them in the source";
        add_warnings(
            &mut selection.warnings,
            [Warning::new(WarningCode::ErasureIncomplete, message)],
        );
    }
    Ok(all.into_iter().chain(by_id).flatten().collect())
}
