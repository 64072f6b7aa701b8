//! Changes that a pipeline captured from a database. Their control columns are typed, and are converted as whole columns.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanBufferBuilder, RecordBatch, StringArray, StructArray,
    new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;
use tidegate_change::source::{InvalidEvent, SourceOperation};
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{ChangeKind, ColumnChange, OnInvalid, RETIRED, ResolvedSpec};
use tidegate_change::{Code, Error, Result, SourceBatch, Warning, WarningCode, capture, types};

use super::tabular::invalid;
use crate::names::same_name;
use crate::plan::{DecodePlan, Decoded, PlanColumn};
use crate::rows::keep;

/// The column that keeps the values which a database's field had before it was dropped or changed its type.
pub(crate) fn retired_column<'a>(spec: &'a ResolvedSpec, field: &str) -> Option<&'a str> {
    let mut former = spec.former_names();
    former.find_map(|(old, new)| (same_name(old, field) && new.contains(RETIRED)).then_some(new))
}

/// Whether a batch of captured changes adds this field to the table, in the commit that has its values.
#[must_use]
pub fn is_added_by_batch(spec: &ResolvedSpec, field: &str) -> bool {
    let mut former = spec.former_names();
    spec.find_column(field).is_none()
        && !spec.is_dropped(field)
        && former.all(|(old, new)| !same_name(old, field) || is_released(spec, old, new))
}

/// Whether a field with a column's former name is a new column. A mirror sends no older events after it retires a
/// column, and it maps a field to the name when the source uses that again after a rename.
fn is_released(spec: &ResolvedSpec, old: &str, new: &str) -> bool {
    let mut mapped = spec.spec.source.columns.values();
    new.contains(RETIRED) || mapped.any(|own| same_name(own, old))
}

/// Makes the released names free for new columns.
pub(super) fn release_retired_names(flat: &mut ResolvedSpec) {
    let retired = flat
        .former_names()
        .filter(|(old, new)| is_released(flat, old, new));
    let added = Vec::from_iter(retired.map(|(old, _)| ColumnChange {
        kind: ChangeKind::Added,
        ..ColumnChange::new(old, None)
    }));
    flat.column_changes.extend(added);
}

/// Declares the control columns in the spec by which the rows are read.
pub(super) fn add_controls(flat: &mut ResolvedSpec) -> Result<()> {
    let mut controls = Vec::from(capture::controls().map(|(name, own)| (name.to_owned(), own)));
    for (position, key) in flat.spec.keys.iter().enumerate() {
        if let Some(key) = flat.column(key) {
            controls.push((capture::old_key(position), key.column.data_type()?));
        }
    }
    for (name, data_type) in controls {
        let column = serde_json::json!({"name": name, "type": types::type_name(&data_type)?});
        let column = serde_json::from_value(column)
            .map_err(|e| Error::internal("failed to define a control column").with_source(e))?;
        flat.columns.push(ResolvedColumn { column, since: 0 });
    }
    Ok(())
}

/// Turns the control columns of flat rows into operations and positions.
pub(super) fn interpret(plan: &DecodePlan, mut decoded: Decoded) -> Result<Decoded> {
    let batches = decoded.batches.into_iter();
    decoded.batches = batches
        .map(|batch| convert(plan, batch))
        .collect::<Result<_>>()?;
    let position = decoded.batches.iter().find_map(|own| own.position.as_ref());
    decoded.findings.position = position.map(|position| position.data_type().clone());
    Ok(decoded)
}

fn convert(plan: &DecodePlan, mut batch: SourceBatch) -> Result<SourceBatch> {
    let rows = batch.columns.clone();
    let mut kept = BooleanBufferBuilder::new(batch.len());
    let letters = control(&rows, capture::OPERATION)?.as_string::<i32>();
    if let Some(operation) = common_operation(letters) {
        kept.append_n(batch.len(), true);
        batch.operations.fill(operation);
    } else {
        for (row, letter) in letters.iter().enumerate() {
            let operation = letter.and_then(capture::operation);
            kept.append(operation.is_some());
            match operation.zip(batch.operations.get_mut(row)) {
                Some((operation, own)) => *own = operation,
                None => batch.invalid.push(unapplied(&batch, row, letter)),
            }
        }
    }
    let members = capture::SEQUENCE.iter().map(|(member, column)| {
        let field = Arc::new(Field::new(*member, DataType::Int64, true));
        Ok((field, Arc::clone(control(&rows, column)?)))
    });
    let members = members.collect::<Result<Vec<_>>>()?;
    batch.position = Some(Arc::new(StructArray::from(members)));
    batch.commit_times = Some(Arc::clone(control(&rows, capture::COMMIT_TIME)?));
    batch.old_keys = old_keys(plan, &rows)?;
    for (position, events) in listed(plan, &rows, capture::UNREPRESENTABLE)? {
        if let Some(column) = plan.columns.get(position) {
            note_unrepresentable(plan, &mut batch, column, &events, &mut kept);
        }
    }
    set_columns(plan, &mut batch, &rows)?;
    match kept.finish() {
        kept if kept.count_set_bits() < batch.len() => keep(batch, kept),
        _ => Ok(batch),
    }
}

/// The reject for an event without an operation. That of a parked event has its operation, so that a replay applies it.
fn unapplied(batch: &SourceBatch, row: usize, letter: Option<&str>) -> InvalidEvent {
    let parked = letter.filter(|letter| capture::operation(&letter.to_lowercase()).is_some());
    let Some(letter) = parked else {
        return invalid(batch, row, NOT_CAPTURED);
    };
    let event = invalid(batch, row, "the table is stopped");
    let member = |letter: &str| format!("\"{}\":\"{letter}\"", capture::OPERATION);
    InvalidEvent {
        code: Code::Parked,
        policy: Some(OnInvalid::Quarantine),
        raw: event
            .raw
            .replace(&member(letter), &member(&letter.to_lowercase())),
        ..event
    }
}

/// The operation of all events if they have the same, as the rows of a copy do.
fn common_operation(letters: &StringArray) -> Option<SourceOperation> {
    let first = letters.iter().next()??;
    let operation = capture::operation(first)?;
    let offsets = letters.offsets();
    let start = *letters.value_offsets().first()? as usize;
    let text = letters.value_data().get(start..start + letters.len())?;
    let is_common = letters.null_count() == 0
        && offsets.lengths().all(|length| length == 1)
        && text.get(1..) == text.get(..text.len() - 1);
    is_common.then_some(operation)
}

const NOT_CAPTURED: &str = "expected a change that a pipeline captured from a database";

fn control<'a>(rows: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    rows.column_by_name(name).ok_or_else(|| {
        Error::new(Code::InvalidRecord, NOT_CAPTURED).with_hint(
            "only a pipeline with `source.postgres` or `source.mysql` writes tables of this format",
        )
    })
}

/// The events that list a column in a control column, by the column's position in the plan.
fn listed(
    plan: &DecodePlan,
    rows: &RecordBatch,
    name: &str,
) -> Result<BTreeMap<usize, Vec<usize>>> {
    let mut events: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let column = control(rows, name)?;
    if column.null_count() == column.len() {
        return Ok(events);
    }
    let lists = column.as_string::<i32>().iter().enumerate();
    for (row, list) in lists.filter_map(|(row, list)| Some((row, list?))) {
        let names: Vec<String> = serde_json::from_str(list)
            .map_err(|_| Error::new(Code::InvalidRecord, NOT_CAPTURED))?;
        for position in names.iter().filter_map(|name| plan.names.get(name)) {
            events.entry(*position).or_default().push(row);
        }
    }
    Ok(events)
}

fn note_unrepresentable(
    plan: &DecodePlan,
    batch: &mut SourceBatch,
    column: &PlanColumn,
    events: &[usize],
    kept: &mut BooleanBufferBuilder,
) {
    let policy = plan.unrepresentable_policy();
    if policy.is_none() && !column.strict {
        let count = events.len() as u64;
        batch.unrepresentable += count;
        let warning = Warning::new(WarningCode::SetToNull, crate::rows::SET_TO_NULL);
        batch
            .warnings
            .push(warning.in_column(&column.name).times(count));
        return;
    }
    for row in events {
        if kept.get_bit(*row) {
            kept.set_bit(*row, false);
            batch.invalid.push(InvalidEvent {
                code: Code::InvalidValue,
                field: Some(column.name.clone()),
                policy,
                ..invalid(batch, *row, "Delta cannot represent the value")
            });
        }
    }
}

fn old_keys(plan: &DecodePlan, rows: &RecordBatch) -> Result<Option<StructArray>> {
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    let keys = plan.keys.iter().filter_map(|key| plan.columns.get(*key));
    for (position, key) in keys.enumerate() {
        fields.push(Field::new(&key.name, key.data_type.clone(), true));
        arrays.push(Arc::clone(control(rows, &capture::old_key(position))?));
    }
    let first = arrays.first().filter(|own| own.null_count() < own.len());
    let Some(nulls) = first.map(|own| own.logical_nulls()) else {
        return Ok(None);
    };
    let keys = StructArray::try_new(fields.into(), arrays, nulls);
    keys.map(Some).map_err(failed)
}

/// Events are whole rows: a column that the source no longer has is NULL.
fn set_columns(plan: &DecodePlan, batch: &mut SourceBatch, rows: &RecordBatch) -> Result<()> {
    let unchanged = listed(plan, rows, capture::UNCHANGED)?;
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    batch.authored.clear();
    for (position, column) in plan.columns.iter().enumerate() {
        let metadata = &plan.change.source.metadata_columns;
        let mut controls = capture::METADATA.iter();
        let control = controls.find(|(field, _)| metadata.get(*field) == Some(&column.name));
        let array = rows.column_by_name(control.map_or(&column.name, |(_, name)| name));
        let nulls = || new_null_array(&column.data_type, rows.num_rows());
        arrays.push(array.map_or_else(nulls, Arc::clone));
        fields.push(Field::new(&column.name, column.data_type.clone(), true));
        batch.authored.push(unchanged.get(&position).map(|events| {
            BooleanBuffer::collect_bool(rows.num_rows(), |row| events.binary_search(&row).is_err())
        }));
    }
    batch.columns = RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).map_err(failed)?;
    Ok(())
}

fn failed(error: ArrowError) -> Error {
    Error::internal("failed to convert captured changes").with_source(error)
}
