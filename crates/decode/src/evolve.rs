//! The spec that follows from what decoding met and the plan did not know (R-E1, R-E2).

pub(crate) mod announced;
mod ddl;
pub(crate) mod defaults;
mod definition;
mod empty_fields;
mod fills;
pub(crate) mod memory;
pub(crate) mod mistyped;
pub(crate) mod outlines;
mod seeded;
pub(crate) mod shape;
mod statement;
pub(crate) mod tables;
mod warnings;

use arrow::datatypes::DataType;
use tidegate_change::spec::layout::ResolvedColumn;
use tidegate_change::spec::{ColumnSpec, RESERVED, ResolvedSpec, SchemaEvolution, SourceFormat};
use tidegate_change::{Code, Error, HIDDEN_PREFIX, Result, types};

use crate::findings::{Findings, SeenField};
use crate::names::same_name;
use crate::seen::{FIELDS_MAX, Seen};
use crate::{members, metadata_columns};

/// The spec with what was found, under its `schema_evolution` (R-E1, R-E2); None when nothing changes.
///
/// In the table's `first` batch undeclared fields are taken whatever the policy, under the current
/// schema number. Fields that were NULL throughout wait until a value tells their type.
///
/// # Errors
/// `RESERVED_COLUMN` or `INVALID_RECORD` for a field whose name no column can have; `INVALID_RECORD` for
/// positions of another kind than the table's sequence (R-S1).
pub fn evolve(
    spec: &ResolvedSpec,
    findings: &Findings,
    first: bool,
) -> Result<Option<ResolvedSpec>> {
    let mut next = spec.clone();
    let since = if first {
        spec.schema_number
    } else {
        spec.schema_number + 1
    };
    for column in metadata_columns(&spec.spec.source)? {
        if !next
            .columns
            .iter()
            .any(|known| known.column.name == column.name)
        {
            next.columns.push(ResolvedColumn { column, since });
        }
    }
    let policy = spec.spec.schema_evolution;
    if first || policy != SchemaEvolution::None {
        if findings.fields.len() > FIELDS_MAX {
            let message = format!(
                "table {}: the batch has more than {FIELDS_MAX} undeclared columns",
                spec.spec.name
            );
            return Err(Error::new(Code::ResourceExhausted, message)
                .with_hint("move variable fields into a map column"));
        }
        for field in &findings.fields {
            add_column(&mut next, field, since)?;
        }
        // A declared struct selects its fields under `none`, also in the first batch.
        for field in findings
            .grown
            .iter()
            .filter(|_| policy != SchemaEvolution::None)
        {
            grow_column(&mut next, field)?;
        }
        defaults::adopt(&mut next, spec, findings, first);
        findings.adopt_fills(&mut next, since, first)?;
    }
    if policy == SchemaEvolution::WidenTypes {
        for field in &findings.widened {
            widen_column(&mut next, field)?;
        }
    }
    if next.columns != spec.columns {
        next.schema_number = since;
    }
    fix_sequence(&mut next, findings)?;
    Ok((next != *spec).then_some(next))
}

fn add_column(next: &mut ResolvedSpec, field: &SeenField, since: u32) -> Result<()> {
    let Some(mut data_type) = field.data_type() else {
        return Ok(());
    };
    let name = &field.name;
    // As doubles, the keys 1.1 and 1.10 would be one. As strings, 1.0 and 1 would be two.
    if field.seen == Seen::Double && next.spec.keys.iter().any(|key| same_name(key, name)) {
        data_type = match field.is_whole && !field.spells_null {
            true => DataType::Int64,
            false => DataType::Utf8,
        };
    }
    if next.column(name).is_some() || next.is_dropped(name) {
        return Ok(());
    }
    check_name(next, field)?;
    let column = ColumnSpec {
        name: spelling(next, name).to_owned(),
        type_name: types::type_name(&data_type)?,
        default: None,
        encoding: None,
        scale: None,
        format: None,
    };
    check_type(next, &column)?;
    inherit_lists(next, &column.name);
    empty_fields::remember(next, &column.name, &field.seen);
    next.columns.push(ResolvedColumn { column, since });
    Ok(())
}

/// A mirror's column that returns with another type is stored and tracked like the one that it succeeds.
fn inherit_lists(next: &mut ResolvedSpec, name: &str) {
    let is_mirror = next.spec.source.format == SourceFormat::Postgres;
    let retired = crate::cdc::retired_column(next, name).filter(|_| is_mirror);
    let Some(retired) = retired.map(str::to_owned) else {
        return;
    };
    let lists = [
        &mut next.spec.column_list,
        &mut next.spec.track_history_column_list,
        &mut next.spec.track_history_except_column_list,
    ];
    for list in lists.into_iter().flatten() {
        if list.contains(&retired) && list.iter().all(|own| own != name) {
            list.push(name.to_owned());
        }
    }
}

/// The name of a new column: as the spec spells it, if the spec mentions it.
fn spelling<'a>(resolved: &'a ResolvedSpec, name: &'a str) -> &'a str {
    let spec = &resolved.spec;
    let lists = [
        &spec.column_list,
        &spec.except_column_list,
        &spec.track_history_column_list,
        &spec.track_history_except_column_list,
    ];
    let mut mentioned = ordering_columns(resolved)
        .chain(&spec.partition_by)
        .chain(&spec.cluster_by)
        .chain(lists.into_iter().flatten().flatten())
        .chain(&spec.columns_to_update)
        .chain(&spec.event_time)
        .chain(spec.source.columns.values());
    mentioned
        .find(|known| same_name(known, name))
        .map_or_else(|| name.trim(), String::as_str)
}

/// The key and sequence columns, whose types never change.
fn ordering_columns(resolved: &ResolvedSpec) -> impl Iterator<Item = &String> {
    let spec = &resolved.spec;
    spec.sequence_by
        .iter()
        .flat_map(|by| by.names())
        .chain(&spec.keys)
}

fn check_type(next: &ResolvedSpec, column: &ColumnSpec) -> Result<()> {
    column.data_type().map(drop).map_err(|e| {
        e.context(format!("table {}", next.spec.name))
            .with_hint("declare the column as string to store it as JSON")
    })
}

fn grow_column(next: &mut ResolvedSpec, field: &SeenField) -> Result<()> {
    let place = format!("table {}: column {}", next.spec.name, field.name);
    if ordering_columns(next).any(|name| *name == field.name) {
        let message = format!("{place}: found a new struct field in a key or sequence column");
        return Err(Error::new(Code::InvalidRecord, message)
            .with_hint("set schema_evolution: none to ignore new fields"));
    }
    if let Some(known) = next
        .columns
        .iter_mut()
        .find(|known| known.column.name == field.name)
    {
        let grown = members::grow(&known.column.data_type()?, &field.seen).ok_or_else(|| {
            Error::new(
                Code::ResourceExhausted,
                format!("{place}: a struct has more than {FIELDS_MAX} fields"),
            )
            .with_hint("use a map or string column for objects with variable names")
        })?;
        known.column.type_name = types::type_name(&grown)?;
        empty_fields::remember(next, &field.name, &field.seen);
    }
    Ok(())
}

fn is_reserved(resolved: &ResolvedSpec, name: &str) -> bool {
    let is_bound = |reserved: &str| reserved.starts_with("__");
    let applies = |reserved: &&&str| !is_bound(reserved) || resolved.spec.keeps_history();
    (RESERVED.iter().filter(applies)).any(|reserved| same_name(reserved, name))
        || name.trim().to_ascii_lowercase().starts_with(HIDDEN_PREFIX)
        || (resolved.spec.is_soft_delete() && (name == "is_deleted" || name == "deleted_at"))
}

fn check_name(next: &ResolvedSpec, field: &SeenField) -> Result<()> {
    let (table, name) = (&next.spec.name, &field.name);
    let place = field.at.as_ref().map(|at| format!("{at}, "));
    let place = format!("table {table}: {}field {name}", place.unwrap_or_default());
    let hint = "rename it under source.columns";
    if is_reserved(next, name) {
        let message = format!("{place}: the name is reserved");
        return Err(Error::new(Code::ReservedColumn, message).with_hint(hint));
    }
    match next
        .columns
        .iter()
        .find(|known| same_name(&known.column.name, name))
    {
        Some(known) => {
            let known = &known.column.name;
            let message = format!("{place}: the name differs from column {known} only in case");
            Err(Error::new(Code::InvalidRecord, message).with_hint(hint))
        }
        None => Ok(()),
    }
}

fn widen_column(next: &mut ResolvedSpec, field: &SeenField) -> Result<()> {
    if ordering_columns(next).any(|name| *name == field.name) {
        return Ok(());
    }
    let Some(needed) = field.data_type() else {
        return Ok(());
    };
    for known in next
        .columns
        .iter_mut()
        .filter(|known| known.column.name == field.name)
    {
        let declared = known.column.data_type()?;
        if declared != needed && types::widens_to(&declared, &needed) {
            known.column.type_name = types::type_name(&needed)?;
        }
    }
    Ok(())
}

fn fix_sequence(next: &mut ResolvedSpec, findings: &Findings) -> Result<()> {
    let derived = next.spec.sequence_by.is_none() && next.spec.has_derived_sequence();
    let (Some(position), true) = (&findings.position, derived) else {
        return Ok(());
    };
    let found = types::type_name(position)?;
    match &next.sequence_type {
        Some(fixed)
            if *fixed != found
                && !crate::order::is_upgrade(&types::parse_type(fixed)?, position) =>
        {
            let place = findings.position_at.as_ref().map(|at| format!("{at}, "));
            let message = format!(
                "table {}: {}field source: positions are {found}, the table's sequence is {fixed}",
                next.spec.name,
                place.unwrap_or_default(),
            );
            Err(Error::new(Code::InvalidRecord, message))
        }
        _ => {
            next.sequence_type = Some(found);
            Ok(())
        }
    }
}
