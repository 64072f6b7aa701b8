//! DMS's before-image columns, such as `BI_id`: an update that changes the key also deletes the old key (R-K5).

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, StructArray, UInt64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{is_not_null, nullif, take, take_record_batch};
use arrow::datatypes::Field;
use arrow::error::ArrowError;
use tidegate_change::json::Encoder;
use tidegate_change::source::{Origin, SourceOperation};
use tidegate_change::{Code, Error, Result, SourceBatch, Warning, WarningCode};

use crate::Findings;
use crate::names::same_name;
use crate::plan::{DecodePlan, PlanColumn};

/// The key column whose previous values a source field holds. The prefix is case-sensitive, so that an ordinary
/// column such as `bi_id` never deletes rows.
fn key_of(plan: &DecodePlan, field: &str) -> Option<usize> {
    let prefix = plan.change.source.before_prefix.as_deref();
    let prefix = Some(prefix.unwrap_or("BI_")).filter(|prefix| !prefix.is_empty())?;
    let column = *plan.names.get(field.strip_prefix(prefix)?)?;
    plan.keys.contains(&column).then_some(column)
}

/// The column that holds the previous values of a key column.
pub(super) fn column_of(plan: &DecodePlan, key: usize) -> Option<usize> {
    plan.columns.iter().position(|column| {
        let renamed = plan
            .renames
            .iter()
            .find(|(_, to)| same_name(to, &column.name));
        key_of(plan, renamed.map_or(&column.name, |(from, _)| from)) == Some(key)
    })
}

/// Warns of a key's before image that has no column. A batch that adds the column is read again, without this warning.
pub(super) fn check_known(plan: &DecodePlan, findings: &Findings) -> Option<Warning> {
    let mut fields = findings.fields.iter();
    let field =
        fields.find(|field| field.data_type().is_some() && key_of(plan, &field.name).is_some())?;
    let message = "the table lacks this before-image column, so an update that changes the key leaves the old row; add \
        the column to the schema";
    Some(Warning::new(WarningCode::KeyNotIdentity, message).in_column(&field.name))
}

/// Puts a delete of the old key before each update that changes the key.
pub(super) fn split_key_changes(plan: &DecodePlan, batch: SourceBatch) -> Result<SourceBatch> {
    if !batch.operations.contains(&SourceOperation::Update)
        || plan.keys.iter().all(|key| column_of(plan, *key).is_none())
    {
        return Ok(batch);
    }
    let mut old_keys = Vec::new();
    let mut is_changed = vec![false; batch.len()];
    for (key, column) in plan
        .keys
        .iter()
        .filter_map(|key| Some((*key, plan.columns.get(*key)?)))
    {
        // Events without their key are rejected later.
        let Some(new) = batch.columns.column_by_name(&column.name) else {
            return Ok(batch);
        };
        let before = column_of(plan, key).and_then(|before| plan.columns.get(before));
        let mut old = Arc::clone(new);
        if let Some(before) = before.and_then(|before| batch.columns.column_by_name(&before.name)) {
            let before = as_key(column, before, &batch)?;
            old = zip(&is_not_null(&before).map_err(failed)?, &before, new).map_err(failed)?;
            for (row, operation) in batch.operations.iter().enumerate() {
                if let Some(is_changed) = is_changed.get_mut(row) {
                    *is_changed |= *operation == SourceOperation::Update
                        && before.is_valid(row)
                        && new.is_valid(row)
                        && *before.slice(row, 1) != *new.slice(row, 1);
                }
            }
        }
        old_keys.push((column, old));
    }
    match is_changed.contains(&true) {
        true => with_deletes(plan, batch, &old_keys, &is_changed).map_err(failed),
        false => Ok(batch),
    }
}

/// Before images in the key's type, which an inferred column may not have.
fn as_key(key: &PlanColumn, values: &ArrayRef, batch: &SourceBatch) -> Result<ArrayRef> {
    if *values.data_type() == key.data_type {
        return Ok(Arc::clone(values));
    }
    let (encoder, mut column, mut text) = (Encoder::new(values)?, key.builder()?, Vec::new());
    for (row, operation) in batch.operations.iter().enumerate() {
        if values.is_null(row) || *operation != SourceOperation::Update {
            column.append_null();
            continue;
        }
        text.clear();
        encoder.write_text(row, &mut text);
        if column.append_text(&String::from_utf8_lossy(&text)).is_err() {
            let (file, place) = (&batch.origin.file, batch.origin.place(row));
            let message = format!(
                "{file} {place}: the before image of key {} does not fit its type",
                key.name
            );
            return Err(Error::new(Code::InvalidValue, message).with_hint(
                "if the column is not a before image, set source.before_prefix to \"\"",
            ));
        }
    }
    column.finish()
}

/// For each event after the split: its row, whether it deletes an old key, and whether it fills a new one.
fn events_of(is_changed: &[bool]) -> (Vec<usize>, Vec<bool>, Vec<bool>) {
    let mut events = (Vec::new(), Vec::new(), Vec::new());
    for (row, is_changed) in is_changed.iter().enumerate() {
        events.extend(is_changed.then_some((row, true, false)));
        events.extend([(row, false, *is_changed)]);
    }
    events
}

fn with_deletes(
    plan: &DecodePlan,
    mut batch: SourceBatch,
    old_keys: &[(&PlanColumn, ArrayRef)],
    is_changed: &[bool],
) -> Result<SourceBatch, ArrowError> {
    let (rows, is_delete, is_moved) = events_of(is_changed);
    let indices = UInt64Array::from_iter_values(rows.iter().map(|row| *row as u64));
    let spread = |array: &ArrayRef| take(array, &indices, None);
    let deletes = BooleanArray::from(is_delete.clone());
    let old = old_keys.iter().map(|(_, old)| spread(old));
    let old = old.collect::<Result<Vec<_>, _>>()?;
    let (schema, mut arrays, _) = take_record_batch(&batch.columns, &indices)?.into_parts();
    for ((field, array), authored) in schema
        .fields()
        .iter()
        .zip(&mut arrays)
        .zip(&mut batch.authored)
    {
        let key = old_keys
            .iter()
            .position(|(key, _)| key.name == *field.name());
        if let Some(old) = key.and_then(|key| old.get(key)) {
            *array = zip(&deletes, old, &*array)?;
        }
        // The other values describe the new row.
        let column = plan
            .columns
            .iter()
            .find(|column| column.name == *field.name());
        let is_payload = column.is_some_and(|column| !column.strict && column.metadata.is_none());
        if is_payload {
            *array = nullif(&*array, &deletes)?;
        }
        let bits = rows.iter().zip(&is_delete).map(|(row, deletes)| {
            !(is_payload && *deletes) && authored.as_ref().is_none_or(|bits| bits.value(*row))
        });
        *authored = Some(bits.collect::<BooleanBuffer>());
    }
    batch.columns = RecordBatch::try_new(schema, arrays)?;
    let fields = old_keys
        .iter()
        .map(|(key, _)| Field::new(&key.name, key.data_type.clone(), true));
    batch.old_keys = Some(StructArray::try_new(
        fields.collect(),
        old,
        Some(NullBuffer::from(is_moved)),
    )?);
    batch.position = batch.position.as_ref().map(spread).transpose()?;
    batch.commit_times = batch.commit_times.as_ref().map(spread).transpose()?;
    batch.operations = pick(&batch.operations, &rows);
    for (operation, _) in batch
        .operations
        .iter_mut()
        .zip(is_delete)
        .filter(|(_, deletes)| *deletes)
    {
        *operation = SourceOperation::Delete;
    }
    pick_origins(&mut batch.origin, &rows);
    Ok(batch)
}

fn pick_origins(origin: &mut Origin, rows: &[usize]) {
    origin.rows = pick(&origin.rows, rows);
    origin.topics = origin.topics.as_ref().map(|values| pick(values, rows));
    origin.partitions = origin.partitions.as_ref().map(|values| pick(values, rows));
    origin.offsets = origin.offsets.as_ref().map(|values| pick(values, rows));
}

fn pick<T: Clone>(values: &[T], rows: &[usize]) -> Vec<T> {
    rows.iter()
        .filter_map(|row| values.get(*row).cloned())
        .collect()
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to split a key change").with_source(error)
}
