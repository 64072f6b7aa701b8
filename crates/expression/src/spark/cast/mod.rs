//! Casts, with Spark's results.

pub(super) mod lenient;
pub(super) mod number;
pub(super) mod text;

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use datafusion_common::{DataFusionError, Result};
use tidegate_change::variant::VARIANT;

use super::json::convert::to_variant;
use super::json::variant;
use super::kernel::by_row;
use super::shortcuts;
use super::time::{self, DAY, SECOND};
use super::types::{DAYS, can_cast, display, is_interval, map_parts, working_type};
use super::value::{Value, null_on_error, overflow};

/// How a cast treats invalid values. The fields of structs are always matched by position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CastMode {
    /// `CAST`: an invalid value is an error.
    Strict,
    /// `TRY_CAST`: an invalid value is NULL.
    Try,
    /// Storing in a column: like `Strict`, but nested types are accepted if their values can be converted.
    Store,
    /// `CAST` without ANSI mode: like `Try`, but integers wrap around, and their text can have a fraction.
    Lenient,
}

impl CastMode {
    /// Whether Spark has this kind of cast for the pair of types.
    pub(super) fn accepts(self, from: &DataType, to: &DataType) -> bool {
        match self {
            Self::Lenient => lenient::can_cast(from, to),
            _ => can_cast(from, to),
        }
    }

    fn gives_null(self) -> bool {
        matches!(self, Self::Try | Self::Lenient)
    }
}

/// Casts an array. Pairs of types that Spark lacks get Arrow's cast.
///
/// # Errors
/// If a value is invalid for the type, or the types are incompatible.
pub fn convert(values: &ArrayRef, to: &DataType, mode: CastMode) -> Result<ArrayRef> {
    let options = CastOptions {
        safe: mode.gives_null(),
        ..CastOptions::default()
    };
    let values = &match working_type(values.data_type()) {
        _ if values.data_type() == to => return Ok(Arc::clone(values)),
        own if own == *values.data_type() => Arc::clone(values),
        own => cast_with_options(values, &own, &options)?,
    };
    let from = values.data_type();
    let is_checked_integer = to.is_integer() && mode != CastMode::Lenient;
    let arrow_agrees =
        from == to || (from.is_integer() && (is_checked_integer || to.is_floating()));
    let is_spark_cast = mode.accepts(from, to)
        || (is_interval(from) && *to == DataType::Utf8)
        || (mode == CastMode::Store
            && from.is_nested()
            && std::mem::discriminant(from) == std::mem::discriminant(to));
    if arrow_agrees || !is_spark_cast {
        return Ok(cast_with_options(values, to, &options)?);
    }
    if values.len() > 1
        && let Some(converted) = shortcuts::cast(values, to)
    {
        return Ok(converted);
    }
    let plain = working_type(to);
    let converted = by_row(std::slice::from_ref(values), values.len(), &plain, &|row| {
        cast(&row[0], from, &plain, mode)
    })?;
    Ok(cast_with_options(&converted, to, &options)?)
}

pub(super) fn cast(value: &Value, from: &DataType, to: &DataType, mode: CastMode) -> Result<Value> {
    let is_lenient = mode == CastMode::Lenient;
    let result = match (value, from, to) {
        _ if from == to || value.is_null() => return Ok(value.clone()),
        (_, &VARIANT, _) if is_lenient => variant::get(value.text(), "$", to, CastMode::Try),
        (_, &VARIANT, _) => variant::get(value.text(), "$", to, mode),
        (_, _, &VARIANT) => to_variant(value, from),
        _ if is_lenient && let Some(converted) = lenient::atomic(value, from, to) => Ok(converted),
        (_, _, DataType::Utf8) if is_lenient => {
            return Ok(text::of(&lenient::with_decimal_text(value), from)?.into());
        }
        (_, _, DataType::Utf8) => return Ok(text::of(value, from)?.into()),
        (Value::List(items), DataType::List(from), DataType::List(to)) => items
            .iter()
            .map(|item| cast(item, from.data_type(), to.data_type(), mode))
            .collect(),
        (Value::Struct(items), DataType::Struct(from), DataType::Struct(to))
            if from.len() == to.len() =>
        {
            let fields = items.iter().zip(from.iter().zip(to));
            fields
                .map(|(item, (from, to))| cast(item, from.data_type(), to.data_type(), mode))
                .collect::<Result<_>>()
                .map(Value::Struct)
        }
        _ => match map_parts(from).zip(map_parts(to)) {
            Some((from, to)) => {
                let entry = |(key, value): &(Value, Value)| {
                    Ok((
                        cast(key, from.0, to.0, CastMode::Strict)?,
                        cast(value, from.1, to.1, mode)?,
                    ))
                };
                value
                    .entries()
                    .iter()
                    .map(entry)
                    .collect::<Result<_>>()
                    .map(Value::Map)
            }
            None if can_cast(from, to) => {
                cast_atomic(value, from, to).and_then(|value| value.fit(to))
            }
            None => Err(invalid_cast(&display(from), to)),
        },
    };
    if mode.gives_null() {
        null_on_error(result)
    } else {
        result
    }
}

fn cast_atomic(value: &Value, from: &DataType, to: &DataType) -> Result<Value> {
    match (value, to) {
        (Value::Text(text), _) => parse(text, to).ok_or_else(|| invalid_cast(&quoted(text), to)),
        (Value::Bool(flag), _) => number::convert(&Value::Int((*flag).into()), to),
        (Value::Decimal(unscaled, _), DataType::Boolean) => Ok((*unscaled != 0).into()),
        (_, DataType::Boolean) => Ok((value.double() != 0.0).into()),
        (Value::Date(days), _) => time::midnight((*days).into()).map(Value::Timestamp),
        (Value::Timestamp(micros), DataType::Date32) => Ok(time::date_of(*micros)),
        (Value::Timestamp(_), DataType::Timestamp(..)) => Ok(value.clone()),
        (Value::Timestamp(micros), _) if to.is_integer() => Ok(micros.div_euclid(SECOND).into()),
        (Value::Timestamp(micros), _) => number::convert(&(*micros as f64 / 1e6).into(), to),
        (Value::Interval(0, micros), _) if to.is_integer() => {
            Ok((micros / if *from == DAYS { DAY } else { SECOND }).into())
        }
        (Value::Interval(0, _), _) => Ok(value.clone()),
        (Value::Interval(..), _) => Err(invalid_cast("an interval with months", to)),
        (Value::Int(seconds), DataType::Timestamp(..)) => {
            Ok(Value::Timestamp(seconds.saturating_mul(SECOND)))
        }
        (Value::Decimal(unscaled, scale), DataType::Timestamp(..)) => {
            let micros = number::truncate(*unscaled, scale - 6).ok_or_else(overflow)?;
            Ok(Value::Timestamp(micros))
        }
        (_, DataType::Timestamp(..)) => number::whole(value.double() * 1e6).map(Value::Timestamp),
        _ => number::convert(value, to),
    }
}

/// Reads text as a value of an atomic type.
pub(super) fn parse(text: &str, to: &DataType) -> Option<Value> {
    let trimmed = text.trim_matches(|c: char| c <= ' ' || c == '\u{7f}');
    match to {
        DataType::Binary => Some(text.as_bytes().to_vec().into()),
        DataType::Boolean => match trimmed.to_ascii_lowercase().as_str() {
            "t" | "true" | "y" | "yes" | "1" => Some(true.into()),
            "f" | "false" | "n" | "no" | "0" => Some(false.into()),
            _ => None,
        },
        DataType::Date32 => time::literal::date(trimmed).map(Value::Date),
        DataType::Timestamp(_, zone) => {
            time::literal::timestamp(trimmed, zone.is_some()).map(Value::Timestamp)
        }
        _ => number::parse(trimmed, to),
    }
}

/// The start of a text, for messages.
pub(super) fn quoted(text: &str) -> String {
    format!("'{}'", text.chars().take(60).collect::<String>())
}

fn invalid_cast(what: &str, to: &DataType) -> DataFusionError {
    ArrowError::CastError(format!("cannot cast {what} to {}", display(to))).into()
}
