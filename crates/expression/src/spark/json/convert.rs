//! `from_json` and `to_json`.

use arrow::datatypes::DataType;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use datafusion_common::Result;
use tidegate_change::variant::VARIANT;

use super::extended::unwrapped;
use super::{Json, is_integer, separate, write_float, write_name, write_string};
use crate::spark::cast::{self, text};
use crate::spark::time::{DAY, SECOND, pattern};
use crate::spark::types::map_parts;
use crate::spark::value::{Value, invalid_value};

/// The options of `from_json`.
#[derive(Clone, Copy, Debug)]
pub(in crate::spark) struct Reading<'a> {
    /// Whether a value that does not fit is an error.
    pub fails_fast: bool,
    /// Whether MongoDB's wrapped numbers and dates fit their types. Files are read exactly as in Spark.
    pub unwraps: bool,
    /// Empty for the default formats.
    pub date_format: &'a str,
    pub timestamp_format: &'a str,
}

/// In Spark's permissive mode, a field that does not fit is NULL, and a malformed struct has only NULL fields.
pub(in crate::spark) fn from_json(text: &str, to: &DataType, how: Reading<'_>) -> Result<Value> {
    let value = Json::parse(text).and_then(|json| match (json, to) {
        (object @ Json::Object(_), DataType::List(item))
            if matches!(item.data_type(), DataType::Struct(_)) =>
        {
            typed(&Json::Array(vec![object]), to, how)
        }
        (json, _) => typed(&json, to, how).filter(|value| !value.is_null()),
    });
    match (value, to) {
        (Some(value), _) => Ok(value),
        _ if text.trim().is_empty() => Ok(Value::Null),
        _ if how.fails_fast => Err(invalid_value(format!(
            "from_json: {} does not fit the schema",
            cast::quoted(text)
        ))),
        (None, DataType::Struct(_)) => Ok(Value::Struct(Vec::new())),
        (None, _) => Ok(Value::Null),
    }
}

/// The only JSON strings that Spark reads as floating-point numbers.
const NON_FINITE: [&str; 7] = [
    "NaN",
    "Infinity",
    "+Infinity",
    "-Infinity",
    "INF",
    "+INF",
    "-INF",
];

/// None if the value does not fit the type.
pub(in crate::spark) fn typed(json: &Json<'_>, to: &DataType, how: Reading<'_>) -> Option<Value> {
    match (json, to) {
        (_, &VARIANT) => super::variant::text_of(json).map(Value::from),
        (Json::Null, _) => Some(Value::Null),
        (_, DataType::Utf8) => Some(json.to_text().into()),
        (Json::Bool(flag), DataType::Boolean) => Some((*flag).into()),
        (Json::Number(digits), DataType::Timestamp(_, Some(_))) if is_integer(digits) => digits
            .parse::<i64>()
            .ok()?
            .checked_mul(SECOND)
            .map(Value::Timestamp),
        (Json::Number(digits), _) if to.is_numeric() => cast::parse(digits, to)?.fit(to).ok(),
        (Json::Text(text), DataType::Binary) => {
            STANDARD.decode(text.as_bytes()).ok().map(Value::Bytes)
        }
        (Json::Text(text), DataType::Decimal128(..)) => {
            cast::parse(&text.replace(',', ""), to)?.fit(to).ok()
        }
        (Json::Text(text), DataType::Float32 | DataType::Float64) => {
            cast::parse(text, to).filter(|_| NON_FINITE.contains(&text.as_ref()))
        }
        (Json::Text(text), DataType::Date32) if !how.date_format.is_empty() => {
            let days = pattern::parse(text, how.date_format, false)
                .ok()?
                .div_euclid(DAY);
            days.try_into().ok().map(Value::Date)
        }
        (Json::Text(text), DataType::Timestamp(_, Some(_))) if !how.timestamp_format.is_empty() => {
            pattern::parse(text, how.timestamp_format, true)
                .ok()
                .map(Value::Timestamp)
        }
        (Json::Text(text), DataType::Date32 | DataType::Timestamp(..)) => {
            cast::parse(text.trim(), to)
        }
        (Json::Array(items), DataType::List(item)) => items
            .iter()
            .map(|json| typed(json, item.data_type(), how))
            .collect(),
        (Json::Object(members), DataType::Struct(fields)) => {
            let values = fields.iter().map(|field| {
                let named = members
                    .iter()
                    .rev()
                    .filter(|(name, _)| name == field.name());
                let mut values = named.map(|(_, member)| typed(member, field.data_type(), how));
                match how.fails_fast {
                    true => values.next().unwrap_or(Some(Value::Null)),
                    false => Some(values.flatten().next().unwrap_or_default()),
                }
            });
            values.collect::<Option<_>>().map(Value::Struct)
        }
        _ if how.unwraps
            && let Some(wrapped) = unwrapped(json, to) =>
        {
            wrapped.ok()
        }
        (Json::Object(members), _) => {
            let (_, values) = map_parts(to)?;
            let entries = members
                .iter()
                .map(|(name, member)| Some((name.as_ref().into(), typed(member, values, how)?)));
            entries.collect::<Option<_>>().map(Value::Map)
        }
        _ => None,
    }
}

pub(in crate::spark) fn to_json(
    value: &Value,
    data_type: &DataType,
    keeps_nulls: bool,
) -> Result<Value> {
    let mut writer = Writer {
        out: String::new(),
        keeps_nulls,
        is_variant: false,
    };
    writer.write(value, data_type)?;
    Ok(writer.out.into())
}

/// A value as a variant.
pub(in crate::spark) fn to_variant(value: &Value, data_type: &DataType) -> Result<Value> {
    let mut writer = Writer {
        out: String::new(),
        keeps_nulls: true,
        is_variant: true,
    };
    writer.write(value, data_type)?;
    super::variant::parse(&writer.out)
}

struct Writer {
    /// A variant keeps the microseconds of a timestamp.
    is_variant: bool,
    out: String,
    keeps_nulls: bool,
}

impl Writer {
    fn write(&mut self, value: &Value, data_type: &DataType) -> Result<()> {
        let out = &mut self.out;
        match (value, data_type) {
            (Value::Null | Value::Bool(_) | Value::Int(_), _) => {
                out.push_str(&text::of(value, data_type)?);
            }
            (Value::Text(json), &VARIANT) => out.push_str(json),
            (Value::Float(_) | Value::Double(_), _) => {
                write_float(&text::of(value, data_type)?, out);
            }
            (Value::Decimal(unscaled, scale), _) => {
                out.push_str(&text::scientific_decimal(*unscaled, *scale));
            }
            (Value::Bytes(bytes), _) => write_string(&STANDARD.encode(bytes), out),
            (Value::Timestamp(_), DataType::Timestamp(_, zone)) if self.is_variant => {
                write_string(
                    &(text::of(value, data_type)? + zone.as_ref().map_or("", |_| "+00:00")),
                    out,
                );
            }
            (Value::Timestamp(micros), DataType::Timestamp(_, zone)) => {
                let zone = if zone.is_some() { "Z" } else { "" };
                write_string(
                    &(pattern::format(*micros, "yyyy-MM-dd'T'HH:mm:ss.SSS")? + zone),
                    out,
                );
            }
            (Value::List(items), DataType::List(item)) => {
                out.push('[');
                for value in items {
                    separate(&mut self.out);
                    self.write(value, item.data_type())?;
                }
                self.out.push(']');
            }
            (Value::Struct(items), DataType::Struct(fields)) => {
                out.push('{');
                for (value, field) in items.iter().zip(fields) {
                    if self.keeps_nulls || !value.is_null() {
                        write_name(field.name(), &mut self.out);
                        self.write(value, field.data_type())?;
                    }
                }
                self.out.push('}');
            }
            (Value::Map(entries), _) => {
                let (keys, values) = map_parts(data_type).unwrap_or((data_type, data_type));
                out.push('{');
                for (key, value) in entries {
                    // Spark writes the internal number of a date or timestamp key.
                    let name = if keys.is_temporal() {
                        key.int().to_string()
                    } else {
                        text::of(key, keys)?
                    };
                    write_name(&name, &mut self.out);
                    self.write(value, values)?;
                }
                self.out.push('}');
            }
            _ => write_string(&text::of(value, data_type)?, out),
        }
        Ok(())
    }
}
