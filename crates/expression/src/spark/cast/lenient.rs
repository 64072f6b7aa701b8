//! The casts whose result without ANSI mode is neither that of `CAST` nor that of `TRY_CAST`.

use arrow::datatypes::DataType;

use super::text::scientific_decimal;
use crate::spark::types::{self, map_parts};
use crate::spark::value::Value;

/// The cast of a value that has no parts. None if it is that of `TRY_CAST`.
pub(super) fn atomic(value: &Value, from: &DataType, to: &DataType) -> Option<Value> {
    Some(match (value, to) {
        (Value::Date(_), _) if to.is_numeric() || *to == DataType::Boolean => Value::Null,
        (Value::Timestamp(micros), DataType::Boolean) => (*micros != 0).into(),
        (Value::Bool(flag), DataType::Timestamp(..)) => Value::Timestamp((*flag).into()),
        (Value::Float(_) | Value::Double(_), DataType::Timestamp(..)) => {
            saturated_timestamp(value.double())
        }
        (Value::Decimal(unscaled, scale), DataType::Timestamp(..)) => {
            let factor = 10_i128.checked_pow((scale - 6).unsigned_abs().into())?;
            let micros = if *scale < 6 {
                unscaled.wrapping_mul(factor)
            } else {
                unscaled / factor
            };
            Value::Timestamp(micros as i64)
        }
        (Value::Int(whole), DataType::Binary) => {
            let bytes = whole.to_be_bytes();
            bytes[bytes.len() - from.primitive_width()?..]
                .to_vec()
                .into()
        }
        _ if to.is_integer() => integer(value, to)?,
        _ => return None,
    })
}

/// The nearest timestamp to a number of seconds; NULL unless that is finite.
pub(in crate::spark) fn saturated_timestamp(seconds: f64) -> Value {
    if seconds.is_finite() {
        Value::Timestamp((seconds * 1e6) as i64)
    } else {
        Value::Null
    }
}

/// A number or a string as an integer of type `to`. None for other values.
fn integer(value: &Value, to: &DataType) -> Option<Value> {
    let whole = match value {
        Value::Text(text) => {
            let parsed = integral_part(text).and_then(|whole| Value::Int(whole).fit(to).ok());
            return Some(parsed.unwrap_or_default());
        }
        Value::Int(whole) => *whole,
        Value::Decimal(unscaled, scale) => {
            (unscaled / 10_i128.pow(scale.unsigned_abs().into())) as i64
        }
        Value::Float(_) | Value::Double(_) if *to == DataType::Int64 => value.double() as i64,
        // Java saturates at the range of an `int`, and then drops bits for smaller types.
        Value::Float(_) | Value::Double(_) => i64::from(value.double() as i32),
        _ => return None,
    };
    Some(wrapped(whole, to))
}

/// The low bits of an integer.
pub(in crate::spark) fn wrapped(whole: i64, to: &DataType) -> Value {
    Value::Int(match to {
        DataType::Int8 => i64::from(whole as i8),
        DataType::Int16 => i64::from(whole as i16),
        DataType::Int32 => i64::from(whole as i32),
        _ => whole,
    })
}

fn integral_part(text: &str) -> Option<i64> {
    let text = text.trim_matches(|c: char| c <= ' ' || c == '\u{7f}');
    match text.split_once('.') {
        None => text.parse().ok(),
        Some((_, fraction)) if !fraction.bytes().all(|c| c.is_ascii_digit()) => None,
        Some(("" | "+" | "-", _)) => Some(0),
        Some((whole, _)) => whole.parse().ok(),
    }
}

/// A value whose decimals are replaced by their text, which has an exponent if they are small.
pub(super) fn with_decimal_text(value: &Value) -> Value {
    match value {
        Value::Decimal(unscaled, scale) => scientific_decimal(*unscaled, *scale).into(),
        Value::List(items) => Value::List(items.iter().map(with_decimal_text).collect()),
        Value::Struct(items) => Value::Struct(items.iter().map(with_decimal_text).collect()),
        Value::Map(entries) => {
            let entries = entries
                .iter()
                .map(|(key, value)| (with_decimal_text(key), with_decimal_text(value)));
            Value::Map(entries.collect())
        }
        other => other.clone(),
    }
}

/// Whether `CAST` accepts the pair of types without ANSI mode.
pub(in crate::spark) fn can_cast(from: &DataType, to: &DataType) -> bool {
    use DataType as T;
    match (from, to) {
        _ if types::can_cast(from, to) => true,
        (T::Date32 | T::Timestamp(_, Some(_)), T::Boolean)
        | (T::Boolean, T::Timestamp(_, Some(_))) => true,
        (T::Date32, _) => to.is_numeric(),
        (_, T::Binary) => from.is_integer(),
        (T::List(from), T::List(to)) => can_cast(from.data_type(), to.data_type()),
        (T::Struct(from), T::Struct(to)) => {
            from.len() == to.len()
                && from
                    .iter()
                    .zip(to)
                    .all(|(from, to)| can_cast(from.data_type(), to.data_type()))
        }
        // A key cannot become NULL.
        _ => map_parts(from)
            .zip(map_parts(to))
            .is_some_and(|(from, to)| types::can_cast(from.0, to.0) && can_cast(from.1, to.1)),
    }
}
