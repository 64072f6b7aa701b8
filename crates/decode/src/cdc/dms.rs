//! The files that AWS DMS writes to S3.

use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{SourceSpec, TableSpec};

use super::object::Object;
use super::{operation_named, parse_micros};
use crate::DecodePlan;
use crate::names::same_name;
use crate::order::{LogEntry, Member, PositionKind};

/// The name of a file without its directories.
fn base_name(file: &str) -> &str {
    file.rsplit('/').next().unwrap_or(file)
}

/// Whether a file is named like `LOAD0000000A.csv`.
pub(super) fn is_load_file(file: &str) -> bool {
    let counter = base_name(file)
        .split_once("LOAD")
        .and_then(|(_, rest)| rest.get(..8));
    counter.is_some_and(|counter| counter.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a file is named like `20260501-101500123.csv`.
pub(super) fn is_change_file(file: &str) -> bool {
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = base_name(file).split_once('-');
    parts.is_some_and(|(day, time)| {
        day.len() == 8 && is_digits(day) && time.get(..9).is_some_and(is_digits)
    })
}

/// The schema and table in a path `[schema/]table/[date partitions/]file`.
pub(super) fn table_in(file: &str) -> (Option<&str>, Option<&str>) {
    let is_date = |part: &&str| {
        part.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'_'))
    };
    let mut parts = file.rsplit('/').skip(1).skip_while(is_date);
    let table = parts.next();
    (parts.next(), table)
}

pub(super) fn op_column(source: &SourceSpec) -> &str {
    source.op_column.as_deref().unwrap_or("Op")
}

pub(super) fn control_columns(source: &SourceSpec) -> Vec<String> {
    let optional = source
        .commit_time_column
        .iter()
        .chain(&source.change_seq_column);
    optional
        .cloned()
        .chain([op_column(source).to_owned()])
        .collect()
}

/// The cells of a change file without a header, by their source names.
pub(super) fn cells(spec: &TableSpec) -> Vec<String> {
    let source = &spec.source;
    let controls = control_columns(source);
    let declared = spec.schema.iter().flatten().map(|column| &column.name);
    let columns = declared
        .filter(|name| !source.metadata_columns.values().any(|own| own == *name))
        .map(|name| {
            source
                .columns
                .iter()
                .find(|(_, to)| *to == name)
                .map_or(name, |(from, _)| from)
        })
        .filter(|name| !controls.iter().any(|control| same_name(control, name)));
    let rest = source
        .commit_time_column
        .iter()
        .chain(columns)
        .chain(&source.change_seq_column);
    std::iter::once(op_column(source).to_owned())
        .chain(rest.cloned())
        .collect()
}

/// The field names of a DMS file whose first record is data. Full-load files may lack the operation.
pub(crate) fn headerless_names(plan: &DecodePlan, first: &[String]) -> Option<Vec<String>> {
    let cells = &plan.change.dms_cells;
    let (_, without_op) = cells.split_first()?;
    if first.len() == cells.len() && matches!(first.first()?.as_str(), "I" | "U" | "D") {
        return Some(cells.clone());
    }
    let named: Vec<&usize> = first
        .iter()
        .filter_map(|cell| plan.names.get(cell))
        .collect();
    let is_header = !named.is_empty() && plan.keys.iter().all(|key| named.contains(&key));
    (first.len() == without_op.len() && (!is_header || plan.files.headerless.is_some()))
        .then(|| without_op.to_vec())
}

/// The operation and position of a row. `text` holds the position's text member.
pub(super) fn interpret<'a>(
    source: &SourceSpec,
    control: &Object<'_>,
    (file, row): (&str, u64),
    text: &'a mut String,
) -> Result<(SourceOperation, Option<LogEntry<'a>>), &'static str> {
    let time = source
        .commit_time_column
        .as_deref()
        .map(|name| control.word(name).and_then(parse_micros));
    let change_seq = source
        .change_seq_column
        .as_deref()
        .map(|name| control.word(name));
    let operation = match control.word(op_column(source)).map(operation_named) {
        None | Some(Some(SourceOperation::Upsert)) if is_load_file(file) => SourceOperation::Copy,
        Some(Some(operation)) => operation,
        None if !is_change_file(file) && change_seq.flatten().is_none() => SourceOperation::Copy,
        None | Some(None) => {
            return Err("expected I, U or D in the operation column; check source.op_column");
        }
    };
    let is_load = operation == SourceOperation::Copy;
    *text = match (change_seq, time) {
        // A full-load row is dated when it was written, which can be after a change that it lacks. `!` ranks it below
        // every change.
        _ if is_load => format!("!load {:020}", time.flatten().unwrap_or(0)),
        (Some(Some(change_seq)), _) => format!("{change_seq:0>35}"),
        (Some(None), _) | (None, Some(None)) => return Ok((operation, None)),
        (None, _) => base_name(file).to_owned(),
    };
    let mut entry = match change_seq {
        Some(_) => LogEntry::new(PositionKind::DmsSequence, &[Member::Text(text)]),
        None => {
            let [time, row] = [time.flatten(), i64::try_from(row + 1).ok()]
                .map(|own| own.filter(|_| !is_load).into());
            LogEntry::new(PositionKind::DmsFile, &[time, Member::Text(text), row])
        }
    };
    entry.commit_micros = time.flatten();
    Ok((operation, Some(entry)))
}
