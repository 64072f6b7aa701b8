//! Keeps the order of events whose sequence timestamps differ only beyond microseconds.
//!
//! If a table's first rows have such digits, its sequence becomes a struct with the truncated nanoseconds as the last
//! member. This is only possible while no row is stored, and where no visible column has the sequence's type.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int32Array, RecordBatch, StructArray};
use arrow::datatypes::{DataType, Field, FieldRef, Int32Type};
use tidegate_change::spec::{ResolvedSpec, ScdType, TableMode};
use tidegate_change::{Error, Result, SourceBatch, WarningCode, Warnings, types};
use tidegate_decode::NANOSECONDS;

/// The spec with nanoseconds in its sequence, if reading truncated some and the table can keep them.
pub(crate) fn extend_sequence(
    resolved: &ResolvedSpec,
    warnings: &Warnings,
) -> Option<ResolvedSpec> {
    let mut warnings = warnings.as_slice().iter();
    let is_truncated = warnings.any(|warning| warning.is(WarningCode::SequenceTruncated));
    is_truncated.then(|| with_nanoseconds(resolved))?
}

/// The spec with nanoseconds in its sequence, if the table can keep them.
pub(crate) fn with_nanoseconds(resolved: &ResolvedSpec) -> Option<ResolvedSpec> {
    let spec = &resolved.spec;
    let is_hidden = spec.mode == TableMode::Cdc
        && spec.stored_as_scd_type != ScdType::Two
        && !spec.is_soft_delete();
    if !is_hidden {
        return None;
    }
    let name = spec.sequence_by.as_ref()?.names().last()?;
    let mut fields: Vec<FieldRef> = match resolved.layout().ok()?.sequence_type? {
        DataType::Struct(fields) => fields.to_vec(),
        timestamp => vec![Arc::new(Field::new(name, timestamp, true))],
    };
    // Once nanoseconds are the last member, only other members can be truncated.
    if !matches!(fields.last()?.data_type(), DataType::Timestamp(..)) {
        return None;
    }
    fields.push(Arc::new(Field::new(NANOSECONDS, DataType::Int32, true)));
    let sequence_type = types::type_name(&DataType::Struct(fields.into())).ok()?;
    Some(ResolvedSpec {
        sequence_type: Some(sequence_type),
        ..resolved.clone()
    })
}

/// Appends the decoded nanoseconds, or those `parsed` from text, to a sequence, if the table's sequence has them.
pub(super) fn append(
    sequence: ArrayRef,
    batch: &SourceBatch,
    parsed: &RecordBatch,
    sequence_type: &DataType,
) -> Result<ArrayRef> {
    let fields = match sequence_type {
        DataType::Struct(fields) if fields.find(NANOSECONDS).is_some() => fields.clone(),
        _ => return Ok(sequence),
    };
    let mut members = match sequence.as_struct_opt() {
        Some(members) => members.columns().to_vec(),
        None => vec![Arc::clone(&sequence)],
    };
    let decoded = batch.columns.column_by_name(NANOSECONDS);
    let values = match parsed.column_by_name(NANOSECONDS).or(decoded) {
        Some(values) => values.as_primitive::<Int32Type>().values().clone(),
        None => vec![0i32; batch.len()].into(),
    };
    let nulls = members
        .last()
        .and_then(|timestamps| timestamps.nulls().cloned());
    members.push(Arc::new(Int32Array::new(values, nulls)));
    let extended = StructArray::try_new(fields, members, None)
        .map_err(|e| Error::internal("failed to build the sequence").with_source(e))?;
    Ok(Arc::new(extended))
}
