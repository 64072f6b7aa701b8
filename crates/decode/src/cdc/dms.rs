//! The files that AWS DMS writes to S3.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{SourceSpec, TableSpec};
use tidegate_change::{Code, Error, Result};

use super::object::Object;
use super::{TableFilter, operation_named, parse_micros};
use crate::chunk::{Chunk, Content};
use crate::debezium::SourceBlock;
use crate::names::same_name;
use crate::order::{LogEntry, Member, PositionKind};
use crate::scan::Raw;
use crate::syntax::csv::CsvCell;
use crate::{DecodePlan, FileFormat};

/// Our names for the second and third cell of a transaction file.
const TABLE_CELLS: [&str; 2] = ["__dms_table", "__dms_schema"];

/// The name of a file without its directories.
fn base_name(file: &str) -> &str {
    file.rsplit('/').next().unwrap_or(file)
}

/// Whether a file is named like `LOAD0000000A.csv`.
#[must_use]
pub fn is_load_file(file: &str) -> bool {
    let counter = base_name(file)
        .split_once("LOAD")
        .and_then(|(_, rest)| rest.get(..8));
    counter.is_some_and(|counter| counter.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a file is named like `20260501-101500123.csv`.
#[must_use]
pub fn is_change_file(file: &str) -> bool {
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let parts = base_name(file).split_once('-');
    parts.is_some_and(|(day, time)| {
        day.len() == 8 && is_digits(day) && time.get(..9).is_some_and(is_digits)
    })
}

/// Whether a file is named like `CDC_TXN-20260501101500123.csv`. With `PreserveTransactions`, such files hold the
/// changes of all tables.
#[must_use]
pub fn is_transaction_file(file: &str) -> bool {
    base_name(file).starts_with("CDC_TXN-")
}

/// The schema and table in a path `[schema/]table/[date partitions/]file`, or in a parallel load's
/// `[schema/]table/partition/file`. Only a filter that names the schema can tell the second from the first.
fn table_in<'a>(filter: Option<&TableFilter>, file: &'a str) -> (Option<&'a str>, Option<&'a str>) {
    let is_date = |part: &&str| {
        part.bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'_'))
    };
    let mut parts = file.rsplit('/').skip(1).skip_while(is_date);
    let (table, schema, above) = (parts.next(), parts.next(), parts.next());
    match (filter, schema, table) {
        (Some(filter), Some(parent), Some(own))
            if is_load_file(file)
                && !filter.matches(None, schema, own)
                && filter.matches_qualified(above, parent) =>
        {
            (above, schema)
        }
        _ => (schema, table),
    }
}

/// Whether a file's path shows that it belongs to another table. Transaction files and messages name their tables
/// themselves.
pub(super) fn is_other_table(filter: &TableFilter, file: &str) -> bool {
    let is_tabular = matches!(
        FileFormat::from_name(file),
        Some(FileFormat::Csv | FileFormat::Parquet)
    );
    let (schema, table) = table_in(Some(filter), file);
    is_tabular
        && !is_transaction_file(file)
        && table.is_some_and(|table| !filter.matches(None, schema, table))
}

/// The part of a load file's path that names its segment of a parallel load: a partition's directory, or a prefix.
pub(super) fn segment_of<'a>(file: &'a str, table: Option<&str>) -> Option<&'a str> {
    let directory = file.rsplit('/').nth(1);
    let partition = directory.filter(|directory| table.is_some_and(|table| table != *directory));
    partition.or_else(|| Some(base_name(file).split_once("_LOAD")?.0))
}

/// Names the schema, table and segment of a load file.
pub(super) fn load_name(filter: Option<&TableFilter>, file: &str) -> String {
    let (schema, table) = table_in(filter, file);
    [schema, table, segment_of(file, table)]
        .map(Option::unwrap_or_default)
        .join("/")
}

/// The table of a row: from its own cells, or else from its file's path.
pub(super) fn table_of_row<'a>(
    filter: Option<&TableFilter>,
    control: &Object<'a>,
    file: &'a str,
) -> Option<SourceBlock<'a>> {
    let (schema, table) = match TABLE_CELLS.map(|name| control.get(name)) {
        [Some(table), schema] => (schema, Some(table)),
        [None, _] => {
            let (schema, table) = table_in(filter, file);
            (Some(Raw(schema?)), table.map(Raw))
        }
    };
    Some(SourceBlock {
        schema,
        table,
        ..SourceBlock::default()
    })
}

/// The table of a transaction file's record; None if the record is invalid.
pub(crate) fn table_of_record<'a>(cells: &'a [CsvCell<'_>]) -> Option<SourceBlock<'a>> {
    match cells {
        [op, table, schema, _, ..] if is_operation(&op.text) && !table.text.is_empty() => {
            Some(SourceBlock {
                schema: Some(Raw(&schema.text)),
                table: Some(Raw(&table.text)),
                ..SourceBlock::default()
            })
        }
        _ => None,
    }
}

fn is_operation(cell: &str) -> bool {
    matches!(cell, "I" | "U" | "D")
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
        .chain(TABLE_CELLS.map(str::to_owned))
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

/// The field names of a DMS file whose first record is data. Full loads and inserts-only files may lack the operation.
pub(crate) fn headerless_names(
    plan: &DecodePlan,
    file: &str,
    first: &[String],
) -> Result<Option<Vec<String>>> {
    let cells = &plan.change.dms_cells;
    let Some((_, without_op)) = cells.split_first() else {
        return Ok(None);
    };
    let has_op = first.first().is_some_and(|cell| is_operation(cell));
    Ok(match plan.change.source.header {
        Some(true) => None,
        _ if has_op && first.len() == cells.len() => Some(cells.clone()),
        // More likely a change that lacks a column than an insert whose first value is such a letter.
        _ if has_op && is_change_file(file) => None,
        _ if first.len() != without_op.len() => None,
        None if is_header(plan, without_op, first)? => None,
        _ => Some(without_op.to_vec()),
    })
}

/// Whether a record with a cell for each declared column is a header, and not a row with a value such as `ID`.
fn is_header(plan: &DecodePlan, declared: &[String], first: &[String]) -> Result<bool> {
    let named: Vec<usize> = first
        .iter()
        .filter_map(|cell| plan.names.get(cell).copied())
        .collect();
    let distinct: BTreeSet<&usize> = named.iter().collect();
    if named.is_empty() || !plan.keys.iter().all(|key| named.contains(key)) {
        return Ok(false);
    }
    let in_place = first
        .iter()
        .zip(declared)
        .filter(|(cell, name)| same_name(cell, name))
        .count();
    let is_text = |column: &usize| {
        plan.columns
            .get(*column)
            .is_some_and(|own| own.data_type == DataType::Utf8)
    };
    if distinct.len() * 2 > first.len() {
        Ok(true)
    } else if in_place < named.len() {
        Ok(false)
    } else if named.iter().all(is_text) {
        Err(Error::new(
            Code::InvalidRecord,
            "the first line could be a header or a row",
        )
        .with_hint("set source.header to the endpoint's AddColumnName, true or false"))
    } else {
        Ok(true)
    }
}

/// The field names of a transaction file, which never has a header; None for other files.
///
/// # Errors
/// `INVALID_SPEC` if the table declares no columns.
pub(crate) fn transaction_names(plan: &DecodePlan, file: &str) -> Result<Option<Vec<String>>> {
    let Some((op, rest)) = plan
        .change
        .dms_cells
        .split_first()
        .filter(|_| is_transaction_file(file))
    else {
        return Ok(None);
    };
    if plan.columns.iter().all(|column| column.rules.is_inferred) {
        return Err(Error::new(
            Code::InvalidSpec,
            "a DMS transaction file (PreserveTransactions) has no header",
        )
        .with_hint("list every column in `schema`, in the source's order"));
    }
    let names = std::iter::once(op.clone()).chain(TABLE_CELLS.map(str::to_owned));
    Ok(Some(names.chain(rest.iter().cloned()).collect()))
}

/// Whether these are the field names of a transaction file.
pub(crate) fn names_tables(names: &[String]) -> bool {
    names.iter().skip(1).take(2).eq(TABLE_CELLS)
}

/// Whether a chunk may be from a change file of `CdcInsertsOnly`: it has the declared columns and nothing else, and
/// the first is not an operation under another name.
pub(super) fn is_inserts_only(plan: &DecodePlan, chunk: &Chunk) -> bool {
    match (&chunk.content, plan.change.dms_cells.split_first()) {
        (Content::Csv { header, bytes }, Some((_, columns))) => {
            let mut first = Vec::new();
            header.records(bytes).next(&mut first);
            let has_op =
                chunk.first_row == 0 && first.first().is_some_and(|cell| is_operation(&cell.text));
            !has_op
                && header.names.len() == columns.len()
                && header
                    .names
                    .iter()
                    .all(|name| columns.iter().any(|column| same_name(column, name)))
        }
        _ => false,
    }
}

/// The operation and position of a row. `text` holds the position's text member.
pub(super) fn interpret<'a>(
    source: &SourceSpec,
    control: &Object<'_>,
    (file, row): (&str, u64),
    is_inserts_only: bool,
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
        None if is_inserts_only && is_change_file(file) => SourceOperation::Upsert,
        None if !is_change_file(file)
            && !is_transaction_file(file)
            && change_seq.flatten().is_none() =>
        {
            SourceOperation::Copy
        }
        None | Some(None) => {
            return Err(
                "expected I, U or D in the operation column; check source.op_column, or set IncludeOpForFullLoad on the endpoint",
            );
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
