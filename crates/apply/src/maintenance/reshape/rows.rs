//! Converts stored rows to the new columns. Pure.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, TimestampMicrosecondArray, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use tidegate_change::numbers::{self, NonNumbers};
use tidegate_change::sequence::SequenceEncoder;
use tidegate_change::{Code, Error, Result, types};
use tidegate_delta::schema::{changes_text, conform, rounds_longs};

use super::authors::Authors;
use super::columns::{ColumnPlan, Target};

/// Where a row's value of a merged or filled column comes from.
#[derive(Clone, Copy, Debug)]
enum Choice {
    /// The source column that an event set last.
    Set(usize),
    /// No event of the row set any source column. This one may have inherited a value.
    Unset(usize),
    Default,
}

/// The rows, of a data file or a state file, in the schema that such a file has after the change.
pub(super) fn convert(
    plan: &ColumnPlan,
    rows: &RecordBatch,
    schema: &SchemaRef,
    encoder: &SequenceEncoder,
) -> Result<RecordBatch> {
    let rows = &with_typed_sequences(plan, rows, schema, encoder)?;
    let authors = Authors::of(rows, encoder)?;
    let mut columns = Vec::new();
    let mut choices = HashMap::new();
    for field in schema.fields() {
        let target = plan.targets.iter().find(|own| own.name == *field.name());
        let Some(target) = target else {
            columns.push(system_column(plan, rows, field.name())?);
            continue;
        };
        let sources = source_values(target, rows, field.data_type())?;
        let masked = sources
            .iter()
            .map(|values| plan.masked(&target.name, values));
        let sources = masked.collect::<Result<Vec<_>>>()?;
        match authors.as_ref().filter(|_| target.changes_values()) {
            Some(authors) => {
                let chosen = (0..rows.num_rows()).map(|row| choose(target, &sources, authors, row));
                let chosen: Vec<Choice> = chosen.collect();
                columns.push(gather(target, &sources, &chosen)?);
                choices.insert(target.name.as_str(), chosen);
            }
            None => columns.push(match sources.into_iter().next() {
                Some(values) => values,
                None => new_null_array(field.data_type(), rows.num_rows()),
            }),
        }
    }
    if let Some(authors) = &authors {
        let at = schema.index_of(authors.name).map_err(failed)?;
        columns[at] = rename_leaves(plan, authors, &choices)?;
    }
    RecordBatch::try_new(Arc::clone(schema), columns).map_err(failed)
}

/// The rows with the new type of sequence in every hidden or history column that holds one.
fn with_typed_sequences(
    plan: &ColumnPlan,
    rows: &RecordBatch,
    schema: &SchemaRef,
    encoder: &SequenceEncoder,
) -> Result<RecordBatch> {
    if !plan.converts_sequence {
        return Ok(rows.clone());
    }
    let inconvertible = |why: &str| {
        let table = &plan.resolved.spec.name;
        let message = format!("table {table}: the sequence no longer sorts as text, and {why}");
        Error::new(Code::TableWouldDiffer, message).with_hint(format!(
            "create the table again with a declared type for it; to keep comparing text, run `tidegate table \
             acknowledge {table} --code TEXT_SEQUENCE`"
        ))
    };

    let mut columns = Vec::new();
    for (field, values) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        let name = field.name();
        let is_source = plan.before.columns.iter().any(|known| known.name == *name);
        let values = match schema.field_with_name(name) {
            // The cause is left out, because it quotes the value.
            Ok(wanted) if !is_source => conform(values, wanted.data_type())
                .map_err(|_| inconvertible("a stored sequence is neither an integer nor a time"))?,
            _ => Arc::clone(values),
        };
        columns.push((name, values, true));
    }
    let rows = RecordBatch::try_from_iter_with_nullable(columns).map_err(failed)?;

    if let Some(history) = &plan.before.history {
        let ends = column(&rows, &history.end)?;
        let start_bytes = encoder.encode(column(&rows, &history.start)?)?;
        let end_bytes = encoder.encode(ends)?;
        let is_reversed = |row| ends.is_valid(row) && end_bytes.row(row) < start_bytes.row(row);
        if (0..rows.num_rows()).any(is_reversed) {
            return Err(inconvertible("stored versions are already misordered"));
        }
    }
    Ok(rows)
}

/// A hidden or history column. A new commit timestamp is NULL where its sequence is, so that closed versions stay closed.
fn system_column(plan: &ColumnPlan, rows: &RecordBatch, name: &str) -> Result<ArrayRef> {
    let Some((_, sequence)) = plan.new_times.iter().find(|(time, _)| time == name) else {
        return column(rows, name).cloned();
    };
    let sequences = column(rows, sequence)?;
    let micros = plan
        .resolved
        .spec
        .times_since_ms()
        .map(|ms| ms.saturating_mul(1_000));
    let times: TimestampMicrosecondArray = (0..rows.num_rows())
        .map(|row| micros.filter(|_| sequences.is_valid(row)))
        .collect();
    Ok(Arc::new(times.with_data_type(types::timestamp_utc())))
}

fn source_values(target: &Target, rows: &RecordBatch, wanted: &DataType) -> Result<Vec<ArrayRef>> {
    let sources = target.sources.iter().map(|source| {
        let values = column(rows, &source.name)?;
        require_exact_doubles(target, &source.name, values, wanted)?;
        if !target.converts_number && changes_text(values, wanted) {
            let name = &source.name;
            let message =
                format!("column {name}: a nested field that holds strings received another type");
            return Err(Error::new(Code::InvalidValue, message)
                .with_hint("declare the column's current type with `table alter`"));
        }
        // The cause is left out, because it quotes the value.
        let converted = if target.converts_number {
            numbers::convert(values, wanted, NonNumbers::Keep)?
        } else {
            conform(values, wanted).ok()
        };
        converted.ok_or_else(|| {
            let message = format!("column {}: a value does not fit type {wanted}", source.name);
            Error::new(Code::InvalidAlter, message).with_hint("widen the column first")
        })
    });
    sources.collect()
}

fn require_exact_doubles(
    target: &Target,
    name: &str,
    values: &ArrayRef,
    wanted: &DataType,
) -> Result<()> {
    if !rounds_longs(values, wanted) {
        return Ok(());
    }
    if target.sources.len() > 1 {
        let message = format!(
            "column {name}: cannot be merged, because a double would round one of its stored integers"
        );
        return Err(Error::new(Code::InvalidAlter, message)
            .with_hint("update the values beyond 2^53 first, or keep both columns"));
    }
    let message = format!(
        "column {name}: cannot hold fractions, because a double would round one of its stored integers"
    );
    Err(Error::new(Code::InvalidValue, message)
        .with_hint("declare a decimal type, such as decimal(38,9), with `table alter`"))
}

/// The latest author wins. An event that lacks a field may set it to NULL, so a value wins a tie.
fn choose(target: &Target, sources: &[ArrayRef], authors: &Authors<'_>, row: usize) -> Choice {
    let candidates = target.sources.iter().zip(sources).enumerate();
    let ranked = candidates.map(|(at, (column, values))| {
        let author = authors.of_value(row, column, values.is_null(row));
        (author, values.is_valid(row), std::cmp::Reverse(at))
    });
    match ranked.max() {
        Some((Some(_), _, at)) => Choice::Set(at.0),
        Some((None, has_value, at)) if has_value || target.default.is_none() => Choice::Unset(at.0),
        _ => Choice::Default,
    }
}

fn gather(target: &Target, sources: &[ArrayRef], chosen: &[Choice]) -> Result<ArrayRef> {
    let arrays = sources.iter().chain(&target.default);
    let arrays: Vec<&dyn Array> = arrays.map(AsRef::as_ref).collect();
    let places = chosen.iter().enumerate().map(|(row, choice)| match choice {
        Choice::Set(at) | Choice::Unset(at) => (*at, row),
        Choice::Default => (sources.len(), 0),
    });
    interleave(&arrays, &places.collect::<Vec<_>>()).map_err(failed)
}

/// Moves each column's author to the column that took its value.
fn rename_leaves(
    plan: &ColumnPlan,
    authors: &Authors<'_>,
    choices: &HashMap<&str, Vec<Choice>>,
) -> Result<ArrayRef> {
    let stored = plan.before.columns.iter();
    let mut successors: HashMap<&str, Option<(&str, usize)>> =
        stored.map(|own| (own.name.as_str(), None)).collect();
    for target in &plan.targets {
        for (at, source) in target.sources.iter().enumerate() {
            successors.insert(source.name.as_str(), Some((target.name.as_str(), at)));
        }
    }
    authors.renamed(|row, name| {
        let Some(successor) = successors.get(name) else {
            // A hidden leaf, such as the commit time.
            return Some(name);
        };
        let (target, at) = (*successor)?;
        match choices.get(target).map(|chosen| chosen[row]) {
            None | Some(Choice::Unset(_)) => Some(target),
            Some(Choice::Set(chosen)) => (chosen == at).then_some(target),
            Some(Choice::Default) => None,
        }
    })
}

pub(crate) fn column<'a>(rows: &'a RecordBatch, name: &str) -> Result<&'a ArrayRef> {
    rows.column_by_name(name)
        .ok_or_else(|| Error::internal(format!("stored rows lack column {name}")))
}

pub(crate) fn failed(error: ArrowError) -> Error {
    Error::internal("failed to convert rows to the new columns").with_source(error)
}
