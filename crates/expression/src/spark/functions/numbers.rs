//! Arithmetic, rounding and mathematical functions.

use arrow::datatypes::{DataType, i256};
use bigdecimal::{RoundingMode, ToPrimitive};
use datafusion_common::{Result, exec_err};
use datafusion_functions::math;
use datafusion_spark::function::math as spark;

use super::{Definition, library, nullable, strict};
use crate::spark::cast::{self, number};
use crate::spark::kernel::Row;
use crate::spark::value::{Value, division_by_zero, overflow};

pub(super) const FUNCTIONS: &[Definition] = &[
    strict("pi() double", |_| Ok(std::f64::consts::PI.into())),
    strict("e() double", |_| Ok(std::f64::consts::E.into())),
    strict("sqrt(double) double", |a| apply(a, f64::sqrt)),
    library("cbrt(double) double", math::cbrt),
    library("exp(double) double", math::exp),
    library("expm1(double) double", spark::expm1),
    library("sin(double) double", math::sin),
    library("cos(double) double", math::cos),
    library("tan(double) double", math::tan),
    strict("cot(double) double", |a| apply(a, |x| 1.0 / x.tan())),
    library("asin(double) double", math::asin),
    library("acos(double) double", math::acos),
    library("atan(double) double", math::atan),
    library("sinh(double) double", math::sinh),
    library("cosh(double) double", math::cosh),
    library("tanh(double) double", math::tanh),
    library("degrees(double) double", math::degrees),
    library("radians(double) double", math::radians),
    library("rint(double) double", spark::rint),
    strict("sign|signum(double) double", |a| {
        apply(a, |x| if x == 0.0 { x } else { x.signum() })
    }),
    library("atan2(double, double) double", spark::atan2),
    library("hypot(double, double) double", spark::hypot),
    strict("pow|power(double, double) double", |a| {
        let (base, exponent) = (a[0].double(), a[1].double());
        Ok((if base.abs() == 1.0 && !exponent.is_finite() {
            f64::NAN
        } else {
            base.powf(exponent)
        })
        .into())
    }),
    strict("ln|log(double) double", |a| {
        Ok(positive(a[0].double()).map(f64::ln).into())
    }),
    strict("log10(double) double", |a| {
        Ok(positive(a[0].double()).map(f64::log10).into())
    }),
    strict("log2(double) double", |a| {
        Ok(positive(a[0].double()).map(|x| x.ln() / 2_f64.ln()).into())
    }),
    strict("log1p(double) double", |a| {
        Ok(positive(a[0].double() + 1.0)
            .map(|_| a[0].double().ln_1p())
            .into())
    }),
    strict("log(double, double) double", |a| {
        Ok(positive(a[0].double())
            .zip(positive(a[1].double()))
            .map(|(base, x)| x.ln() / base.ln())
            .into())
    }),
    library("factorial(int) bigint", spark::factorial),
    nullable("isnan(double) boolean", |a| {
        Ok(a[0].double().is_nan().into())
    }),
    nullable("nanvl(double, double) double", |a| {
        Ok(a[usize::from(a[0].double().is_nan())].clone())
    }),
    strict("bit_count(bigint) int", |a| {
        Ok(a[0].int().count_ones().into())
    }),
    strict("__percentile(array<double>, double) double", |a| {
        let (values, rank) = ranked(a)?;
        let position = rank * values.len().saturating_sub(1) as f64;
        let bounds = values
            .get(position.floor() as usize)
            .zip(values.get(position.ceil() as usize));
        let percentile = bounds.map(|(low, high)| {
            // The distance between equal infinities would be NaN.
            if low == high {
                return low.double();
            }
            low.double() + position.fract() * (high.double() - low.double())
        });
        Ok(percentile.into())
    }),
    strict("__discrete_percentile(array<T>, double) T", |a| {
        let (values, rank) = ranked(a)?;
        let position = (rank * values.len() as f64).ceil() as usize;
        Ok(values
            .get(position.saturating_sub(1))
            .copied()
            .cloned()
            .into())
    }),
];

fn apply(a: &Row, function: fn(f64) -> f64) -> Result<Value> {
    Ok(function(a[0].double()).into())
}

fn positive(number: f64) -> Option<f64> {
    (number > 0.0 || number.is_nan()).then_some(number)
}

/// The sorted values of a percentile, and its rank.
fn ranked(a: &Row) -> Result<(Vec<&Value>, f64)> {
    if !(0.0..=1.0).contains(&a[1].double()) {
        return exec_err!("a percentile must be between 0 and 1");
    }
    let mut values: Vec<_> = a[0]
        .items()
        .iter()
        .filter(|value| !value.is_null())
        .collect();
    values.sort_unstable();
    Ok((values, a[1].double()))
}

/// The unscaled values of both operands at their larger scale, and that scale.
fn aligned(a: &Row) -> Result<(i256, i256, i32)> {
    let scale = i32::from(a[0].decimal().1.max(a[1].decimal().1));
    let align = |(unscaled, own): (i128, i8)| {
        number::shift(i256::from_i128(unscaled), scale - i32::from(own))
    };
    Ok((align(a[0].decimal())?, align(a[1].decimal())?, scale))
}

/// An operation for each kind of result.
fn arithmetic(
    a: &Row,
    exact: fn(i256, i256) -> Option<i256>,
    float: fn(f64, f64) -> f64,
) -> Result<Value> {
    if a.result.is_floating() {
        return Ok(float(a[0].double(), a[1].double()).into());
    }
    let (left, right, scale) = aligned(a)?;
    exact_result(exact(left, right).ok_or_else(overflow)?, scale, &a.result)
}

fn exact_result(unscaled: i256, scale: i32, to: &DataType) -> Result<Value> {
    match to {
        DataType::Decimal128(_, to) => number::rescale(unscaled, scale, *to),
        _ => unscaled
            .to_i128()
            .and_then(|whole| i64::try_from(whole).ok())
            .map(Value::Int)
            .ok_or_else(overflow),
    }
}

fn check_divisor(divisor: &Value) -> Result<()> {
    if divisor.decimal().0 == 0 && divisor.double() == 0.0 {
        Err(division_by_zero())
    } else {
        Ok(())
    }
}

pub(in crate::spark) fn add(a: &Row) -> Result<Value> {
    arithmetic(a, i256::checked_add, |x, y| x + y)
}

pub(in crate::spark) fn subtract(a: &Row) -> Result<Value> {
    arithmetic(a, i256::checked_sub, |x, y| x - y)
}

pub(in crate::spark) fn multiply(a: &Row) -> Result<Value> {
    if a.result.is_floating() {
        return Ok((a[0].double() * a[1].double()).into());
    }
    let ((left, left_scale), (right, right_scale)) = (a[0].decimal(), a[1].decimal());
    exact_result(
        i256::from_i128(left) * i256::from_i128(right),
        (left_scale + right_scale).into(),
        &a.result,
    )
}

pub(in crate::spark) fn divide(a: &Row) -> Result<Value> {
    check_divisor(&a[1])?;
    let DataType::Decimal128(_, scale) = a.result else {
        return Ok((a[0].double() / a[1].double()).into());
    };
    let ((left, left_scale), (right, right_scale)) = (a[0].decimal(), a[1].decimal());
    let digits = i32::from(scale + right_scale - left_scale);
    let dividend = number::shift(i256::from_i128(left), digits.max(0))?;
    number::divide(
        dividend,
        number::shift(i256::from_i128(right), (-digits).max(0))?,
        scale,
    )
}

pub(in crate::spark) fn quotient(a: &Row) -> Result<Value> {
    check_divisor(&a[1])?;
    let (left, right, _) = aligned(a)?;
    exact_result(left / right, 0, &a.result)
}

/// `div` without ANSI mode, which keeps the low bits.
pub(in crate::spark) fn wrapping_quotient(a: &Row) -> Result<Value> {
    check_divisor(&a[1])?;
    let (left, right, _) = aligned(a)?;
    Ok(Value::Int((left / right).as_i128() as i64))
}

pub(in crate::spark) fn remainder(a: &Row) -> Result<Value> {
    check_divisor(&a[1])?;
    arithmetic(a, i256::checked_rem, |x, y| x % y)
}

pub(in crate::spark) fn positive_remainder(a: &Row) -> Result<Value> {
    check_divisor(&a[1])?;
    arithmetic(
        a,
        |x, y| {
            Some(if (x % y).is_negative() {
                (x % y + y) % y
            } else {
                x % y
            })
        },
        |x, y| if x % y < 0.0 { (x % y + y) % y } else { x % y },
    )
}

pub(in crate::spark) fn negate(value: &Value) -> Result<Value> {
    let negated = match *value {
        Value::Int(number) => number.checked_neg().map(Value::Int),
        Value::Decimal(unscaled, scale) => Some(Value::Decimal(-unscaled, scale)),
        Value::Interval(months, micros) => months
            .checked_neg()
            .zip(micros.checked_neg())
            .map(|(a, b)| Value::Interval(a, b)),
        _ => Some((-value.double()).into()),
    };
    negated.ok_or_else(overflow)
}

pub(in crate::spark) fn absolute(a: &Row) -> Result<Value> {
    let is_negative = a[0].decimal().0 < 0
        || a[0].double().is_sign_negative()
        || matches!(a[0], Value::Interval(..0, _));
    if is_negative {
        negate(&a[0])
    } else {
        Ok(a[0].clone())
    }
}

/// Rounds to the number of digits in the second argument.
pub(in crate::spark) fn round(a: &Row, mode: RoundingMode) -> Result<Value> {
    let Some(exact) = number::exact(&a[0]) else {
        return Ok(a[0].clone());
    };
    let rounded = exact.with_scale_round(a.int_or(1, 0).clamp(-400, 400), mode);
    let value = match &a.result {
        DataType::Decimal128(_, scale) => number::decimal(&rounded, *scale),
        float if float.is_floating() => cast::parse(&rounded.to_string(), float),
        _ => rounded.to_i64().map(Value::Int),
    };
    value.ok_or_else(overflow)
}

/// Rounds a double half up, as [`round`] does.
pub(in crate::spark) fn round_double(value: f64, digits: i32) -> Option<f64> {
    let Some(exact) = number::exact(&Value::Double(value)) else {
        return Some(value);
    };
    exact
        .with_scale_round(digits.into(), RoundingMode::HalfUp)
        .to_string()
        .parse()
        .ok()
}

/// Shifts within the width of the result, by the count modulo that width.
pub(in crate::spark) fn shift(
    a: &Row,
    long: fn(i64, u32) -> i64,
    int: fn(i32, u32) -> i32,
) -> Result<Value> {
    let (value, count) = (a[0].int(), a[1].int() as u32);
    Ok(if a.result == DataType::Int64 {
        long(value, count).into()
    } else {
        int(value as i32, count).into()
    })
}
