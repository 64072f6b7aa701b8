//! Computes exact arithmetic, and other cheap functions, over whole arrays.
//!
//! The row functions define the results: they work in 256 bits, and decide between an error and NULL. Nearly all values fit in 128
//! bits, where a loop over an array is many times faster. A shortcut therefore gives up for the whole batch, by returning None,
//! as soon as one row overflows or is invalid. For example, `DECIMAL(38, 10) * DECIMAL(38, 10)` takes it for prices, and leaves a
//! batch with 1e20 to the row function.
//!
//! Invariant: an array that a shortcut returns equals that of the row function, in both ANSI modes.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray};
use arrow::buffer::{NullBuffer, ScalarBuffer};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    ArrowNativeType, ArrowPrimitiveType, DataType, Date32Type, Decimal128Type, Decimal256Type,
    Float64Type, Int32Type, Int64Type, TimeUnit, TimestampMicrosecondType, i256,
};
use chrono::{Datelike, NaiveDate};

use super::functions::{dates, numbers};
use super::time::DAY;
use super::types::digits;

/// Takes the arguments, of which one with a single element is a constant, and the type of the result.
pub(super) type ArrayShortcut = fn(&[ArrayRef], &DataType) -> Option<ArrayRef>;

/// The shortcut of the kernel with this name, if it has one.
pub(super) fn find(name: &str) -> Option<ArrayShortcut> {
    Some(match name.trim_start_matches("lenient_") {
        "+" | "try_add" | "exact+" => |a, to| aligned(a, to, i128::checked_add),
        "-" | "try_subtract" | "exact-" => |a, to| aligned(a, to, i128::checked_sub),
        "*" | "try_multiply" => multiply,
        "exact*" => |a, to| {
            let scale = |data_type| Some(digits(data_type)?.1);
            let needed = scale(a.first()?.data_type())? + scale(a.get(1)?.data_type())?;
            (scale(to)? == needed).then(|| multiply(a, to))?
        },
        "/" | "try_divide" | "mean" | "try_mean" => divide,
        "mod" | "try_mod" => {
            |a, to| integers(a, to, i64::checked_rem).or_else(|| aligned(a, to, i128::checked_rem))
        }
        "pmod" => |a, to| integers(a, to, |x, y| x.checked_rem_euclid(y).filter(|_| y > 0)),
        "div" => |a, to| integers(a, to, i64::checked_div),
        "&" => |a, to| integers(a, to, |x, y| Some(x & y)),
        "|" => |a, to| integers(a, to, |x, y| Some(x | y)),
        "^" => |a, to| integers(a, to, |x, y| Some(x ^ y)),
        "round" => round,
        "year" => |a, _| date_part(a, |date| date.year()),
        "quarter" => |a, _| date_part(a, |date| date.month0() as i32 / 3 + 1),
        "month" => |a, _| date_part(a, |date| date.month() as i32),
        "day" | "dayofmonth" => |a, _| date_part(a, |date| date.day() as i32),
        "dayofweek" => |a, _| date_part(a, |date| date.weekday().number_from_sunday() as i32),
        "date_add" | "dateadd" => |a, to| shift_dates(a, to, i64::checked_add),
        "date_sub" => |a, to| shift_dates(a, to, i64::checked_sub),
        "date_trunc" => truncate_times,
        "datediff" | "date_diff" => |a, to| integers(a, to, i64::checked_sub),
        _ => return None,
    })
}

/// The values of an argument, whether or not they are NULL.
struct OperandValues<'a, T: Clone> {
    values: Cow<'a, [T]>,
    nulls: Option<&'a NullBuffer>,
}

impl<'a, T: ArrowNativeType> OperandValues<'a, T> {
    fn of<P: ArrowPrimitiveType<Native = T>>(array: &'a ArrayRef) -> Option<Self> {
        Some(Self {
            values: Cow::Borrowed(array.as_primitive_opt::<P>()?.values()),
            nulls: array.nulls(),
        })
    }

    fn widened<U: Clone + From<T>>(self) -> OperandValues<'a, U> {
        OperandValues {
            values: self.values.iter().map(|value| U::from(*value)).collect(),
            nulls: self.nulls,
        }
    }

    /// Applies a function, unless it fails for a row that is not NULL.
    fn map<R: ArrowPrimitiveType>(
        &self,
        to: &DataType,
        function: impl Fn(T) -> Option<R::Native>,
    ) -> Option<ArrayRef> {
        collect::<R>(
            self.values.iter().map(|value| function(*value)),
            self.nulls.cloned(),
            to,
        )
    }

    /// The same for two arguments.
    fn zip<R: ArrowPrimitiveType>(
        &self,
        other: &Self,
        to: &DataType,
        function: impl Fn(T, T) -> Option<R::Native>,
    ) -> Option<ArrayRef> {
        let is_known = |constant: &Self| constant.nulls.is_none_or(|nulls| nulls.null_count() == 0);
        match (&*self.values, &*other.values) {
            (left, right) if left.len() == right.len() => {
                let results = left.iter().zip(right).map(|(x, y)| function(*x, *y));
                collect::<R>(results, NullBuffer::union(self.nulls, other.nulls), to)
            }
            (&[x], _) if is_known(self) => other.map::<R>(to, |y| function(x, y)),
            (_, &[y]) if is_known(other) => self.map::<R>(to, |x| function(x, y)),
            _ => None,
        }
    }
}

fn collect<R: ArrowPrimitiveType>(
    results: impl Iterator<Item = Option<R::Native>>,
    nulls: Option<NullBuffer>,
    to: &DataType,
) -> Option<ArrayRef> {
    let mut has_failed = false;
    let values = results.enumerate().map(|(row, result)| {
        result.unwrap_or_else(|| {
            has_failed |= nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
            R::Native::default()
        })
    });
    let values = ScalarBuffer::from(values.collect::<Vec<_>>());
    (!has_failed).then(|| {
        Arc::new(PrimitiveArray::<R>::new(values, nulls).with_data_type(to.clone())) as ArrayRef
    })
}

fn longs(array: &ArrayRef) -> Option<OperandValues<'_, i64>> {
    let ints =
        || OperandValues::of::<Int32Type>(array).or_else(|| OperandValues::of::<Date32Type>(array));
    OperandValues::of::<Int64Type>(array).or_else(|| ints().map(OperandValues::widened))
}

/// The unscaled values of a decimal or an integer, and their scale.
fn unscaled(array: &ArrayRef) -> Option<(OperandValues<'_, i128>, i32)> {
    match array.data_type() {
        DataType::Decimal128(_, scale) => {
            Some((OperandValues::of::<Decimal128Type>(array)?, (*scale).into()))
        }
        DataType::Int32 | DataType::Int64 => Some((longs(array)?.widened(), 0)),
        _ => None,
    }
}

fn integers(
    arguments: &[ArrayRef],
    to: &DataType,
    function: impl Fn(i64, i64) -> Option<i64>,
) -> Option<ArrayRef> {
    let [left, right] = arguments else {
        return None;
    };
    match to {
        DataType::Int64 => longs(left)?.zip::<Int64Type>(&longs(right)?, to, function),
        DataType::Int32 => longs(left)?
            .zip::<Int32Type>(&longs(right)?, to, |x, y| function(x, y)?.try_into().ok()),
        _ => None,
    }
}

fn power_of_ten(digits: i32) -> Option<i128> {
    10_i128.checked_pow(digits.max(0).unsigned_abs())
}

/// Two factors of 64 bits need no check, and one instruction.
#[inline]
fn product(left: i128, right: i128) -> Option<i128> {
    match (i64::try_from(left), i64::try_from(right)) {
        (Ok(left), Ok(right)) => Some(i128::from(left) * i128::from(right)),
        _ => left.checked_mul(right),
    }
}

/// Rounds half away from zero.
fn quotient(dividend: i128, divisor: i128) -> Option<i128> {
    let whole = match (i64::try_from(dividend), i64::try_from(divisor)) {
        (Ok(dividend), Ok(divisor)) => dividend.checked_div(divisor)?.into(),
        _ => dividend.checked_div(divisor)?,
    };
    let remainder = (dividend - whole * divisor).unsigned_abs();
    let rounds_away = remainder >= divisor.unsigned_abs() - remainder;
    Some(whole + i128::from(rounds_away) * dividend.signum() * divisor.signum())
}

/// Brings unscaled values to the scale of a decimal type, and checks its precision.
#[derive(Clone, Copy)]
struct DecimalFit {
    factor: i128,
    divisor: i128,
    limit: u128,
}

impl DecimalFit {
    fn new(from_scale: i32, to: &DataType) -> Option<Self> {
        let DataType::Decimal128(precision, scale) = *to else {
            return None;
        };
        Some(Self {
            factor: power_of_ten(i32::from(scale) - from_scale)?,
            divisor: power_of_ten(from_scale - i32::from(scale))?,
            limit: power_of_ten(precision.into())?.unsigned_abs(),
        })
    }

    #[inline]
    fn apply(self, value: i128) -> Option<i128> {
        let value = match (self.factor, self.divisor) {
            (1, 1) => value,
            (factor, 1) => product(value, factor)?,
            (_, divisor) => quotient(value, divisor)?,
        };
        (value.unsigned_abs() < self.limit).then_some(value)
    }
}

/// An operation on two decimals at the larger of their scales.
fn aligned(
    arguments: &[ArrayRef],
    to: &DataType,
    function: impl Fn(i128, i128) -> Option<i128>,
) -> Option<ArrayRef> {
    let (left, left_scale) = unscaled(arguments.first()?)?;
    let (right, right_scale) = unscaled(arguments.get(1)?)?;
    let fit = DecimalFit::new(left_scale.max(right_scale), to)?;
    let left_factor = power_of_ten(right_scale - left_scale)?;
    let right_factor = power_of_ten(left_scale - right_scale)?;
    left.zip::<Decimal128Type>(&right, to, |x, y| {
        fit.apply(function(
            product(x, left_factor)?,
            product(y, right_factor)?,
        )?)
    })
}

fn multiply(arguments: &[ArrayRef], to: &DataType) -> Option<ArrayRef> {
    let (left, left_scale) = unscaled(arguments.first()?)?;
    let (right, right_scale) = unscaled(arguments.get(1)?)?;
    let fit = DecimalFit::new(left_scale + right_scale, to)?;
    left.zip::<Decimal128Type>(&right, to, |x, y| fit.apply(product(x, y)?))
}

fn divide(arguments: &[ArrayRef], to: &DataType) -> Option<ArrayRef> {
    let [left, right] = arguments else {
        return None;
    };
    let DataType::Decimal128(_, scale) = *to else {
        let (left, right) = (
            OperandValues::of::<Float64Type>(left)?,
            OperandValues::of::<Float64Type>(right)?,
        );
        let doubles = Some(to).filter(|to| **to == DataType::Float64)?;
        return left.zip::<Float64Type>(&right, doubles, |x, y| (y != 0.0).then(|| x / y));
    };
    let (left, left_scale) = unscaled(left)?;
    let (right, right_scale) = unscaled(right)?;
    let digits = i32::from(scale) + right_scale - left_scale;
    let (left_factor, right_factor) = (power_of_ten(digits)?, power_of_ten(-digits)?);
    let fit = DecimalFit::new(scale.into(), to)?;
    left.zip::<Decimal128Type>(&right, to, |x, y| {
        fit.apply(quotient(
            product(x, left_factor)?,
            product(y, right_factor)?,
        )?)
    })
}

/// The powers of ten up to this one are exact as doubles, and so are the integers up to the other limit.
const EXACT_DIGITS_MAX: i32 = 22;
const EXACT_INTEGER_MAX: u128 = 1 << 53;

/// Rounds to a constant number of digits that is not negative.
fn round(arguments: &[ArrayRef], to: &DataType) -> Option<ArrayRef> {
    let [values, digits] = arguments else {
        return None;
    };
    let digits = digits
        .as_primitive_opt::<Int32Type>()
        .filter(|digits| digits.len() == 1 && digits.is_valid(0))?;
    let digits = Some(digits.value(0)).filter(|digits| (0..=EXACT_DIGITS_MAX).contains(digits))?;
    if let DataType::Decimal128(..) = to {
        return cast(values, to);
    }

    // Spark rounds the shortest text of a double, so a value near a tie is left to the row function's conversion.
    let factor = power_of_ten(digits)? as f64;
    OperandValues::of::<Float64Type>(values)?.map::<Float64Type>(to, |value| {
        let scaled = value * factor;
        if scaled.abs() < 1e12 && (scaled.abs().fract() - 0.5).abs() > 1e-3 {
            return Some(scaled.round() / factor + 0.0);
        }
        numbers::round_double(value, digits)
    })
}

fn date_part(arguments: &[ArrayRef], part: impl Fn(NaiveDate) -> i32) -> Option<ArrayRef> {
    let days = OperandValues::of::<Date32Type>(arguments.first()?)?;
    days.map::<Int32Type>(&DataType::Int32, |days| {
        NaiveDate::from_epoch_days(days).map(&part)
    })
}

fn shift_dates(
    arguments: &[ArrayRef],
    to: &DataType,
    shift: impl Fn(i64, i64) -> Option<i64>,
) -> Option<ArrayRef> {
    let ([dates, days], DataType::Date32) = (arguments, to) else {
        return None;
    };
    let valid =
        i64::from(NaiveDate::MIN.to_epoch_days())..=i64::from(NaiveDate::MAX.to_epoch_days());
    longs(dates)?.zip::<Date32Type>(&longs(days)?, to, |date, days| {
        shift(date, days)
            .filter(|days| valid.contains(days))?
            .try_into()
            .ok()
    })
}

/// Truncates to a constant unit.
fn truncate_times(arguments: &[ArrayRef], to: &DataType) -> Option<ArrayRef> {
    let ([name, times], DataType::Timestamp(TimeUnit::Microsecond, _)) = (arguments, to) else {
        return None;
    };
    let name = name.as_string_opt::<i32>().filter(|name| name.len() == 1)?;
    let unit = dates::unit(name.iter().next()??);
    let times = OperandValues::of::<TimestampMicrosecondType>(times)?;
    times.map::<TimestampMicrosecondType>(to, |micros| dates::truncate(micros, unit).ok()?)
}

/// The casts from exact numbers to decimals and doubles, and between dates and timestamps.
pub(super) fn cast(values: &ArrayRef, to: &DataType) -> Option<ArrayRef> {
    match (values.data_type(), to) {
        (DataType::Date32, DataType::Timestamp(TimeUnit::Microsecond, _)) => {
            longs(values)?.map::<TimestampMicrosecondType>(to, |days| days.checked_mul(DAY))
        }
        (DataType::Timestamp(..), DataType::Date32) => {
            let micros = OperandValues::of::<TimestampMicrosecondType>(values)?;
            micros.map::<Date32Type>(to, |micros| micros.div_euclid(DAY).try_into().ok())
        }
        (_, DataType::Decimal128(..)) => {
            let (values, scale) = unscaled(values)?;
            let fit = DecimalFit::new(scale, to)?;
            values.map::<Decimal128Type>(to, |value| fit.apply(value))
        }
        // The quotient of two exact doubles is rounded correctly, as the number's text would be.
        (DataType::Decimal128(_, scale), DataType::Float64)
            if i32::from(*scale) <= EXACT_DIGITS_MAX =>
        {
            let (values, scale) = unscaled(values)?;
            let divisor = power_of_ten(scale)? as f64;
            values.map::<Float64Type>(to, |value| {
                (value.unsigned_abs() <= EXACT_INTEGER_MAX).then(|| value as i64 as f64 / divisor)
            })
        }
        _ => None,
    }
}

/// Arrow's cast of exact numbers to a decimal type, which is slow because it checks each value in several steps.
///
/// # Errors
/// If a value does not fit.
pub fn to_decimals(values: &ArrayRef, to: &DataType) -> Result<ArrayRef, arrow::error::ArrowError> {
    let widened = || match (values.data_type(), to) {
        (DataType::Decimal128(_, from), DataType::Decimal256(38.., scale)) if from == scale => {
            unscaled(values)?
                .0
                .map::<Decimal256Type>(to, |value| Some(i256::from_i128(value)))
        }
        (_, DataType::Decimal128(..)) => cast(values, to),
        _ => None,
    };
    let strict = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    widened().map_or_else(|| cast_with_options(values, to, &strict), Ok)
}

#[cfg(test)]
mod tests;
