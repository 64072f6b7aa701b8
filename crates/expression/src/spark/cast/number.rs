//! Conversions between numbers, and from text.

use std::str::FromStr;

use arrow::datatypes::{DataType, i256};
use bigdecimal::{BigDecimal, RoundingMode, ToPrimitive};
use datafusion_common::Result;

use crate::spark::value::{Value, overflow};

/// Beyond this exponent, a number overflows every decimal or rounds to zero.
const EXPONENT_MAX: i64 = 400;

pub(in crate::spark) fn convert(value: &Value, to: &DataType) -> Result<Value> {
    let converted = match (value, to) {
        (Value::Decimal(unscaled, scale), _) if to.is_floating() => {
            parse(&format!("{unscaled}e-{scale}"), to)
        }
        (_, DataType::Float64) => Some(value.double().into()),
        (_, DataType::Float32) => Some(Value::Float(value.double() as f32)),
        (Value::Float(_) | Value::Double(_), DataType::Decimal128(_, scale)) => {
            match exact(value) {
                Some(number) => decimal(&number, *scale),
                None => Some(Value::Null),
            }
        }
        (Value::Float(_) | Value::Double(_), _) => Some(whole(value.double())?.into()),
        (_, DataType::Decimal128(_, scale)) => {
            let (unscaled, own) = value.decimal();
            return rescale(i256::from_i128(unscaled), own.into(), *scale);
        }
        _ => truncate(value.decimal().0, value.decimal().1).map(Value::Int),
    };
    converted.ok_or_else(overflow)
}

pub(super) fn parse(text: &str, to: &DataType) -> Option<Value> {
    // Java reads `1.5f` and `2d` as numbers.
    let float = || {
        text.strip_suffix(['d', 'D', 'f', 'F'])
            .filter(|rest| rest.ends_with(|c: char| c == '.' || c.is_ascii_digit()))
            .unwrap_or(text)
    };
    match to {
        DataType::Float64 => float().parse().ok().map(Value::Double),
        DataType::Float32 => float().parse().ok().map(Value::Float),
        DataType::Decimal128(_, scale) => decimal(&parse_decimal(text)?, *scale),
        _ => text.parse().ok().map(Value::Int),
    }
}

fn parse_decimal(text: &str) -> Option<BigDecimal> {
    let is_plain = text.len() <= 4096
        && text
            .bytes()
            .all(|c| c.is_ascii_digit() || b"+-.eE".contains(&c));
    let number = is_plain.then(|| BigDecimal::from_str(text).ok())??;
    (number.fractional_digit_count().unsigned_abs() <= EXPONENT_MAX.unsigned_abs())
        .then_some(number)
}

/// A finite number, with the digits that its shortest text has.
pub(in crate::spark) fn exact(value: &Value) -> Option<BigDecimal> {
    match value {
        Value::Float(_) | Value::Double(_) => parse_decimal(&format!("{:e}", value.double())),
        _ => Some(BigDecimal::new(
            value.decimal().0.into(),
            value.decimal().1.into(),
        )),
    }
}

pub(in crate::spark) fn decimal(number: &BigDecimal, scale: i8) -> Option<Value> {
    let (unscaled, _) = number
        .with_scale_round(scale.into(), RoundingMode::HalfUp)
        .into_bigint_and_exponent();
    Some(Value::Decimal(unscaled.to_i128()?, scale))
}

/// The integral part of a double.
pub(super) fn whole(value: f64) -> Result<i64> {
    if value >= i64::MIN as f64 && value <= i64::MAX as f64 {
        Ok(value as i64)
    } else {
        Err(overflow())
    }
}

/// The integral part of a decimal.
pub(in crate::spark) fn truncate(unscaled: i128, scale: i8) -> Option<i64> {
    let factor = 10_i128.checked_pow(scale.unsigned_abs().into())?;
    i64::try_from(if scale < 0 {
        unscaled.checked_mul(factor)?
    } else {
        unscaled / factor
    })
    .ok()
}

/// `value * 10^digits`.
pub(in crate::spark) fn shift(value: i256, digits: i32) -> Result<i256> {
    let factor = i256::from_i128(10).checked_pow(digits.unsigned_abs());
    factor
        .and_then(|factor| value.checked_mul(factor))
        .ok_or_else(overflow)
}

/// A quotient, rounded half away from zero, as a decimal.
pub(in crate::spark) fn divide(dividend: i256, divisor: i256, scale: i8) -> Result<Value> {
    let (mut quotient, remainder) = (dividend / divisor, (dividend % divisor).wrapping_abs());
    if remainder >= divisor.wrapping_abs() - remainder {
        quotient += dividend.signum() * divisor.signum();
    }
    quotient
        .to_i128()
        .map(|unscaled| Value::Decimal(unscaled, scale))
        .ok_or_else(overflow)
}

pub(in crate::spark) fn rescale(unscaled: i256, from: i32, to: i8) -> Result<Value> {
    let added = i32::from(to) - from;
    divide(
        shift(unscaled, added.max(0))?,
        shift(i256::ONE, (-added).max(0))?,
        to,
    )
}
