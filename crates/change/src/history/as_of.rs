//! Point-in-time reads of SCD 2 tables, as SQL conditions over the bounds.

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, TimestampMicrosecondType};
use serde_json::Value;

use super::{HistoryLayout, typed_value};
use crate::quoting::{quote_name, quote_text};
use crate::snapshot::{GivenSequence, parse_sequence};
use crate::spec::ResolvedSpec;
use crate::text::time::write_timestamp;
use crate::{Code, Error, Result, json, types};

/// The condition that selects the versions valid at a sequence value, or at a commit time.
///
/// Omitted trailing members of a struct count as greatest.
///
/// # Errors
/// `INVALID_ARGUMENT` if the table keeps no history or the value has the wrong type.
pub fn as_of_filter(resolved: &ResolvedSpec, text: &str) -> Result<String> {
    if !resolved.spec.keeps_history() {
        let message = format!(
            "table {}: --as-of requires stored_as_scd_type: 2",
            resolved.spec.name
        );
        return Err(Error::new(Code::InvalidArgument, message)
            .with_hint("use --version or --timestamp to read an earlier table version"));
    }
    let Some((history, sequence)) = bounds(resolved)? else {
        // The first event determines the type of the bounds, so there are no rows.
        return Ok("false".into());
    };
    let time = typed_value(&types::timestamp_utc(), &text.into());
    let (start, end, given) = match (&history.times, time) {
        (Some((start, end)), Some(value)) => {
            require_known_time(resolved, &value)?;
            (start, end, GivenSequence { value, members: 0 })
        }
        _ => (
            &history.start,
            &history.end,
            parse_sequence(&resolved.spec, "--as-of", &sequence, text)?,
        ),
    };
    let is_open = is_open(&history, &sequence)?;
    let (started, ended) = (
        at_most(&quote_name(start), &given)?,
        at_most(&quote_name(end), &given)?,
    );
    Ok(format!("{started} AND ({is_open} OR NOT {ended})"))
}

/// Rejects a time before the table gained its commit timestamps.
fn require_known_time(resolved: &ResolvedSpec, time: &ArrayRef) -> Result<()> {
    let micros = time.as_primitive::<TimestampMicrosecondType>().value(0);
    let since = resolved
        .spec
        .times_since_ms()
        .map(|ms| ms.saturating_mul(1_000));
    let Some(since) = since.filter(|since| micros < *since) else {
        return Ok(());
    };
    let mut text = Vec::new();
    write_timestamp(since, true, &mut text);
    let message = format!(
        "table {}: --as-of: commit times are known only from {}",
        resolved.spec.name,
        String::from_utf8_lossy(&text)
    );
    Err(Error::new(Code::InvalidArgument, message)
        .with_hint("to read earlier versions, pass a sequence value"))
}

/// The condition that selects the open versions; None unless the table has versions.
///
/// # Errors
/// `UNKNOWN_COLUMN` if the spec does not match its columns.
pub fn current_filter(resolved: &ResolvedSpec) -> Result<Option<String>> {
    bounds(resolved)?
        .map(|(history, sequence)| is_open(&history, &sequence))
        .transpose()
}

fn bounds(resolved: &ResolvedSpec) -> Result<Option<(HistoryLayout, DataType)>> {
    if resolved.columns.is_empty() || !resolved.spec.keeps_history() {
        return Ok(None);
    }
    let layout = resolved.layout()?;
    Ok(layout.history.zip(layout.sequence_type))
}

fn is_open(history: &HistoryLayout, sequence: &DataType) -> Result<String> {
    let open_end = history.open_end_value(sequence)?;
    match open_end.filter(|(name, _)| *name == history.end) {
        Some((name, value)) => equals(&quote_name(name), &value),
        None => Ok(format!("{} IS NULL", quote_name(&history.end))),
    }
}

/// The scalar parts of a column in comparison order, each with its literal; None for NULL.
fn parts(column: &str, value: &ArrayRef, members: usize) -> Result<Vec<(String, Option<String>)>> {
    let Some(value) = value.as_struct_opt() else {
        return Ok(vec![(column.to_owned(), literal(value)?)]);
    };
    let mut all = Vec::new();
    for (field, member) in value.fields().iter().zip(value.columns()).take(members) {
        all.extend(parts(
            &format!("{column}[{}]", quote_text(field.name())),
            member,
            usize::MAX,
        )?);
    }
    Ok(all)
}

fn literal(value: &ArrayRef) -> Result<Option<String>> {
    let text = match json::value_at(value, 0)? {
        Value::Null => return Ok(None),
        Value::String(text) => text,
        other => other.to_string(),
    };
    Ok(Some(match value.data_type() {
        DataType::Binary => {
            format!("X'{}'", hex::encode(value.as_binary::<i32>().value(0)))
        }
        DataType::Decimal128(precision, scale) => {
            format!("CAST('{text}' AS DECIMAL({precision},{scale}))")
        }
        DataType::Float32 => format!("CAST('{text}' AS FLOAT)"),
        DataType::Float64 => format!("CAST('{text}' AS DOUBLE)"),
        DataType::Utf8 | DataType::Date32 | DataType::Timestamp(..) => quote_text(&text),
        _ => text,
    }))
}

/// `column <= value` in sequence order, where NULL sorts first (R-S4). Never evaluates to NULL.
fn at_most(column: &str, given: &GivenSequence) -> Result<String> {
    let parts = parts(column, &given.value, given.members)?.into_iter();
    Ok(
        parts.rfold("true".to_owned(), |rest, (part, literal)| match literal {
            Some(value) => {
                format!("({part} IS NULL OR {part} < {value} OR {part} = {value} AND {rest})")
            }
            None => format!("({part} IS NULL AND {rest})"),
        }),
    )
}

fn equals(column: &str, value: &ArrayRef) -> Result<String> {
    let terms = parts(column, value, usize::MAX)?.into_iter();
    let terms = terms.map(|(part, literal)| match literal {
        Some(value) => format!("{part} = {value}"),
        None => format!("{part} IS NULL"),
    });
    Ok(terms.collect::<Vec<_>>().join(" AND "))
}
