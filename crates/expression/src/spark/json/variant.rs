//! Variants, which are compact JSON text with sorted keys, as Spark prints them.

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use datafusion_common::Result;
use tidegate_change::variant::VARIANT;

use super::extended::unwrapped;
use super::path::{Step, steps};
use super::{Json, is_integer, separate, write_name};
use crate::spark::cast::{self, CastMode, quoted};
use crate::spark::kernel::by_row;
use crate::spark::types::{display, map_parts};
use crate::spark::value::{Value, invalid_value};

/// None for an object with a repeated key, or for NaN and the infinities.
fn write(json: &Json<'_>, out: &mut String) -> Option<()> {
    match json {
        Json::Number(word) if !word.ends_with(|c: char| c.is_ascii_digit()) => return None,
        // Spark keeps such a number as a decimal.
        Json::Number(digits) if !is_integer(digits) && !digits.contains(['e', 'E']) => {
            let short = digits.trim_end_matches('0').trim_end_matches('.');
            out.push_str(if short == "-0" { "0" } else { short });
        }
        Json::Array(items) => {
            out.push('[');
            for item in items {
                separate(out);
                write(item, out)?;
            }
            out.push(']');
        }
        Json::Object(members) => {
            let mut sorted = Vec::from_iter(members);
            sorted.sort_by_key(|(name, _)| name);
            sorted
                .windows(2)
                .all(|pair| pair[0].0 != pair[1].0)
                .then_some(())?;
            out.push('{');
            for (name, member) in sorted {
                write_name(name, out);
                write(member, out)?;
            }
            out.push('}');
        }
        scalar => scalar.write(out),
    }
    Some(())
}

pub(super) fn text_of(json: &Json<'_>) -> Option<String> {
    let mut out = String::new();
    write(json, &mut out).map(|()| out)
}

/// `parse_json`.
pub(in crate::spark) fn parse(text: &str) -> Result<Value> {
    let is_standard = text.parse::<serde_json::Value>().is_ok();
    let variant = Json::parse(text)
        .filter(|_| is_standard)
        .as_ref()
        .and_then(text_of);
    variant.map(Value::from).ok_or_else(|| {
        invalid_value(format!(
            "expected JSON with distinct keys, found {}",
            quoted(text)
        ))
    })
}

/// Reads JSON records, or one member of each, as a type that has variants.
///
/// # Errors
/// If a record is not JSON, or does not fit the type.
pub fn read_variants(
    records: &ArrayRef,
    member: Option<&str>,
    to: &DataType,
    mode: CastMode,
) -> Result<ArrayRef> {
    by_row(
        std::slice::from_ref(records),
        records.len(),
        to,
        &|row| match (Json::parse(row[0].text()), member) {
            (Some(record), None) => convert(&record, to, mode),
            (Some(Json::Object(members)), Some(name)) => {
                let found = members.iter().rfind(|own| own.0.eq_ignore_ascii_case(name));
                found.map_or(Ok(Value::Null), |own| convert(&own.1, to, mode))
            }
            _ => Err(invalid_value("expected a JSON record".to_owned())),
        },
    )
}

/// `variant_get`.
pub(in crate::spark) fn get(
    text: &str,
    path: &str,
    to: &DataType,
    mode: CastMode,
) -> Result<Value> {
    let normal = path.replace("[\"", "['").replace("\"]", "']");
    let steps = steps(&normal).filter(|own| !own.iter().any(|step| matches!(step, Step::Each)));
    let steps =
        steps.ok_or_else(|| invalid_value(format!("invalid variant path {}", quoted(path))))?;
    let whole = Json::parse(text)
        .ok_or_else(|| invalid_value(format!("expected a variant, found {}", quoted(text))))?;
    let found = steps
        .iter()
        .try_fold(&whole, |json, step| match (json, step) {
            (Json::Object(members), Step::Dotted(name) | Step::Quoted(name)) => {
                members.iter().find(|own| own.0 == *name).map(|own| &own.1)
            }
            (Json::Array(items), Step::Index(index)) => items.get(*index),
            _ => None,
        });
    found.map_or(Ok(Value::Null), |json| convert(json, to, mode))
}

pub(super) fn convert(json: &Json<'_>, to: &DataType, mode: CastMode) -> Result<Value> {
    let scalar = |text: &str, from: DataType| {
        let value = cast::cast(&text.into(), &DataType::Utf8, &from, CastMode::Strict)?;
        cast::cast(&value, &from, to, CastMode::Strict)
    };
    let converted = match (json, to) {
        (_, &VARIANT) => text_of(json)
            .map(Value::from)
            .ok_or_else(|| invalid_value("expected distinct keys and finite numbers".to_owned())),
        (Json::Null, _) => Ok(Value::Null),
        (Json::Text(text), DataType::Utf8) => Ok(text.as_ref().into()),
        (_, DataType::Utf8) => Ok(text_of(json).into()),
        (Json::Array(items), DataType::List(item)) => items
            .iter()
            .map(|own| convert(own, item.data_type(), mode))
            .collect(),
        (Json::Object(members), DataType::Struct(fields)) => {
            let values = fields.iter().map(|field| {
                match members.iter().find(|own| own.0 == *field.name()) {
                    Some((_, member)) => convert(member, field.data_type(), mode),
                    None => Ok(Value::Null),
                }
            });
            values.collect::<Result<_>>().map(Value::Struct)
        }
        (Json::Object(members), _) if let Some((_, values)) = map_parts(to) => {
            let entries = members
                .iter()
                .map(|(name, own)| Ok((name.as_ref().into(), convert(own, values, mode)?)));
            entries.collect::<Result<_>>().map(Value::Map)
        }
        _ if let Some(wrapped) = unwrapped(json, to) => wrapped,
        (Json::Text(text), _) if !to.is_nested() => scalar(text, DataType::Utf8),
        (Json::Bool(flag), _) if to.is_numeric() || *to == DataType::Boolean => {
            scalar(&flag.to_string(), DataType::Boolean)
        }
        (Json::Number(digits), DataType::Decimal128(..)) => scalar(digits, DataType::Utf8),
        (Json::Number(digits), DataType::Boolean | DataType::Timestamp(_, Some(_))) => {
            scalar(digits, DataType::Float64)
        }
        (Json::Number(digits), _) if to.is_numeric() => scalar(
            digits,
            if is_integer(digits) && to.is_integer() {
                DataType::Int64
            } else {
                DataType::Float64
            },
        ),
        _ => Err(invalid_value(format!(
            "cannot cast the variant {} to {}",
            quoted(&json.to_text()),
            display(to)
        ))),
    };
    match converted {
        Err(_) if mode == CastMode::Try => Ok(Value::Null),
        other => other,
    }
}
