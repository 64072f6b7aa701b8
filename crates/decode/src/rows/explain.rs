//! Explains a rejected value by its shape, never its content, and names the setting that would accept it.

use std::borrow::Cow;

use arrow::datatypes::DataType;
use tidegate_change::text::time;
use tidegate_change::types;

use super::Cell;
use crate::column::{
    Notes, decimal_separator_of, fits_double, has_prefix, is_ambiguous, parse_lenient,
};
use crate::plan::PlanColumn;
use crate::scan::Kind;

const NULL_WORDS: [&str; 9] = [
    "null", "\\n", "na", "n/a", "#n/a", "none", "nil", "nat", "-",
];

/// Whether some tool writes this text for NULL.
pub(crate) fn is_null_word(text: &str) -> bool {
    NULL_WORDS
        .iter()
        .any(|word| word.eq_ignore_ascii_case(text))
}

/// "expected X, found Y", followed by the fix if there is one.
pub(super) fn explain(
    column: &PlanColumn,
    cell: Cell<'_>,
    notes: Notes,
    can_widen: bool,
) -> String {
    let text = match cell {
        Cell::Text(text) => Some(Cow::Borrowed(text)),
        Cell::Json(raw) | Cell::Typed(raw, _) if raw.kind() == Kind::Number => {
            Some(Cow::Borrowed(raw.0))
        }
        Cell::Json(raw) | Cell::Typed(raw, _) => raw.string(),
        _ => None,
    };
    let text = text.as_deref().map(str::trim);
    let advice = if notes.has(Notes::NAME_CONFLICT) {
        Some("two of its field names differ only in case; declare the column as string or map")
    } else if notes.has(Notes::UNNAMED_FIELD) {
        Some("one of its fields has an empty name; declare the column as string or map")
    } else if notes.has(Notes::TRUNCATED) && !column.rules.truncates {
        Some(
            "truncating its digits beyond microseconds could merge keys or reorder events; declare the column as string",
        )
    } else if can_widen && !column.strict {
        Some("widen the column with `table alter`, or set schema_evolution: widen_types")
    } else if text.is_some_and(is_null_word) && matches!(cell, Cell::Text(_)) {
        Some("if it means NULL, set source.null_value")
    } else {
        text.and_then(|text| advice(column, text))
    };
    let found = text.map_or_else(|| shape_of_cell(cell), shape_of_text);
    let advice = advice
        .map(|advice| format!("; {advice}"))
        .unwrap_or_default();
    format!(
        "expected {}, found {found}{advice}",
        expected(&column.data_type)
    )
}

fn expected(data_type: &DataType) -> String {
    match data_type {
        DataType::Int64 => "an integer".into(),
        DataType::Int32 => "a 32-bit integer".into(),
        DataType::Int16 => "a 16-bit integer".into(),
        DataType::Int8 => "an 8-bit integer".into(),
        DataType::Binary => "binary data".into(),
        DataType::List(_) => format!(
            "an {:.200}",
            types::type_name(data_type).unwrap_or_default()
        ),
        _ => format!("a {:.200}", types::type_name(data_type).unwrap_or_default()),
    }
}

fn shape_of_cell(cell: Cell<'_>) -> String {
    match cell {
        Cell::Arrow(array, _) => match types::type_name(array.data_type()) {
            Ok(name) => format!("an incompatible {name:.200} value"),
            Err(_) => "an incompatible value".into(),
        },
        Cell::Json(raw) | Cell::Typed(raw, _) => match raw.kind() {
            Kind::Boolean => "a boolean",
            Kind::Array => "an incompatible array",
            Kind::Object => "an incompatible object",
            _ => "a string with an invalid escape",
        }
        .into(),
        _ => "an incompatible value".into(),
    }
}

fn shape_of_text(text: &str) -> String {
    let digits = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let is_plain = !whole.is_empty()
        && whole
            .bytes()
            .chain(fraction.bytes())
            .all(|b| b.is_ascii_digit());
    match (is_plain, fraction.len()) {
        _ if text.is_empty() => "an empty string".into(),
        (true, 0) => format!("a {}-digit integer", whole.len()),
        (true, scale) => format!(
            "a number with precision {} and scale {scale}",
            whole.len() + scale
        ),
        _ if text.contains(['e', 'E']) && text.parse::<f64>().is_ok() => {
            "a number in scientific notation".into()
        }
        _ => "text".into(),
    }
}

fn advice(column: &PlanColumn, text: &str) -> Option<&'static str> {
    let rules = &column.rules;
    let is_number = text.parse::<f64>().is_ok();
    let is_time = time::parse_timestamp(text).is_ok() || parse_lenient(text).is_ok();
    Some(match &column.data_type {
        DataType::Decimal128(..) if rules.scale.is_some() => {
            "`scale` expects base64; remove it if the source sends decimal text"
        }
        DataType::Timestamp(..) if is_number => {
            "if this is time since the epoch, set `encoding` on the column (epoch_s, epoch_ms, epoch_us or epoch_ns)"
        }
        DataType::Timestamp(_, None) if is_time => {
            "it has a time zone; declare the column as timestamp"
        }
        DataType::Date32 if is_time => "it has a time of day; declare the column as timestamp",
        DataType::Date32 | DataType::Timestamp(..) => {
            "set a matching `format` on the column, such as dd/MM/yyyy or MM/dd/yyyy"
        }
        DataType::Binary => "set `encoding` on the column (base64 or hex)",
        numeric
            if numeric.is_numeric()
                && rules.is_inferred
                && is_number
                && (has_prefix(text) || !fits_double(text)) =>
        {
            "the inferred type would drop a leading zero, a plus sign or digits; declare this type in schema to accept that, or declare a new string column and map the field to it with source.columns"
        }
        numeric
            if numeric.is_numeric()
                && (is_ambiguous(text) || (!is_number && decimal_separator_of(text).is_some())) =>
        {
            "set source.decimal_separator to specify how its separators are read"
        }
        DataType::Decimal128(..) if text.ends_with('=') => {
            "if this is base64, set `scale` on the column"
        }
        _ if rules.is_inferred => {
            "the type was inferred from earlier data; declare a new column and map the field to it with source.columns"
        }
        integer if integer.is_integer() && is_number && text.contains('.') => {
            "declare the column as decimal or double"
        }
        _ => return None,
    })
}
