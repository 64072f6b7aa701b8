//! Datetime arithmetic, and the datetime functions whose meaning depends on a type or a constant.

use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::DataType;
use datafusion_common::{Result, exec_err, plan_err};
use datafusion_functions::datetime::expr_fn::now;
use tidegate_change::types::timestamp_utc;

use super::{Typed, call, mismatch, native};
use crate::spark::cast::CastMode;
use crate::spark::cast::lenient::saturated_timestamp;
use crate::spark::cast::number::truncate;
use crate::spark::functions::dates::{add_interval, scale_interval};
use crate::spark::functions::numbers::negate;
use crate::spark::kernel::{Body, Row};
use crate::spark::time::{self, DAY, HOUR, MINUTE};
use crate::spark::types::{
    DAYS, DURATION, INTERVAL, MONTHS, TIMESTAMP_NTZ, is_datetime, is_interval, struct_of,
};
use crate::spark::value::{Value, division_by_zero, overflow};

pub(super) const NAMES: &str = "now current_timestamp getdate localtimestamp to_date try_to_date to_timestamp \
    try_to_timestamp to_timestamp_ltz to_timestamp_ntz timestamp_seconds date_part datepart to_char to_varchar window";

pub(super) fn resolve(name: &str, arguments: &[Typed]) -> Result<Option<Typed>> {
    let mode = if name.starts_with("try_") {
        CastMode::Try
    } else {
        CastMode::Strict
    };
    let is_ntz = |value: &Typed| value.data_type == TIMESTAMP_NTZ;
    Ok(Some(match (name, arguments) {
        ("now" | "current_timestamp" | "getdate", []) => {
            Typed::new(now(), DataType::Null).natively(&timestamp_utc())
        }
        ("localtimestamp", []) => call("now", &[])?.to(&TIMESTAMP_NTZ)?,
        ("unix_timestamp", []) => call("unix_seconds", &[call("now", &[])?])?,
        ("unix_timestamp" | "to_unix_timestamp", [text]) if text.data_type == DataType::Utf8 => {
            call(name, &[text.clone(), Typed::literal("yyyy-MM-dd HH:mm:ss")])?
        }
        ("to_date" | "try_to_date", [value, ..]) if arguments.len() < 3 => {
            let value = if value.data_type.is_numeric() {
                value.to(&DataType::Utf8)?
            } else {
                value.clone()
            };
            match arguments.get(1) {
                Some(pattern) => {
                    parse(&value, pattern, mode, &timestamp_utc())?.to(&DataType::Date32)?
                }
                None => value.cast(&DataType::Date32, mode)?,
            }
        }
        (
            "to_timestamp" | "try_to_timestamp" | "to_timestamp_ltz" | "to_timestamp_ntz",
            [value, ..],
        ) if arguments.len() < 3 => {
            let to = if name.ends_with("ntz") {
                TIMESTAMP_NTZ
            } else {
                timestamp_utc()
            };
            match arguments.get(1) {
                Some(pattern) => parse(value, pattern, mode, &to)?,
                None => value.cast(&to, mode)?,
            }
        }
        ("timestamp_seconds", [value]) if value.data_type.is_integer() => {
            call("__timestamp_seconds", arguments)?
        }
        ("timestamp_seconds", [value]) => from_fractional_seconds(super::numeric::number(value)?),
        ("timestampadd", [unit, count, start]) if is_ntz(start) => call(
            name,
            &[unit.clone(), count.clone(), start.to(&timestamp_utc())?],
        )?
        .to(&TIMESTAMP_NTZ)?,
        ("date_part" | "datepart", [field, value]) => {
            match part(&field.constant_text()?.to_ascii_uppercase(), value)? {
                Some(part) => part,
                None => native::call(name, arguments)?,
            }
        }
        // DataFusion's `to_char` takes strftime patterns.
        ("to_char" | "to_varchar", [value, pattern])
            if is_datetime(&value.data_type) && !pattern.constant_text()?.contains('%') =>
        {
            call("date_format", arguments)?
        }
        ("window", [time, width, rest @ ..]) if rest.len() < 3 => window(time, width, rest)?,
        _ => return Ok(None),
    }))
}

/// Unlike a cast, this is the same in both ANSI modes. It fails for a decimal that a timestamp cannot hold exactly.
fn from_fractional_seconds(seconds: Typed) -> Typed {
    let body = Body::Strict(|a| {
        let Value::Decimal(unscaled, scale) = a[0] else {
            return Ok(saturated_timestamp(a[0].double()));
        };
        match unscaled % 10_i128.pow(u32::from(scale.unsigned_abs()).saturating_sub(6)) {
            0 => truncate(unscaled, scale - 6)
                .map(Value::Timestamp)
                .ok_or_else(overflow),
            _ => exec_err!("timestamp_seconds expects at most 6 fractional digits"),
        }
    });
    Typed::kernel("timestamp_seconds", body, &[seconds], timestamp_utc())
}

fn parse(value: &Typed, pattern: &Typed, mode: CastMode, to: &DataType) -> Result<Typed> {
    let name = match mode {
        _ if is_datetime(&value.data_type) => return value.to(to),
        CastMode::Try => "__try_parse_timestamp",
        _ if *to == TIMESTAMP_NTZ => "__parse_timestamp_ntz",
        _ => "__parse_timestamp",
    };
    call(name, &[value.clone(), pattern.clone()])
}

/// None for fields that Spark lacks.
fn part(field: &str, value: &Typed) -> Result<Option<Typed>> {
    let function = match field {
        "YEAR" | "Y" | "YEARS" | "YR" | "YRS" => "year",
        "YEAROFWEEK" => "__yearofweek",
        "QUARTER" | "QTR" => "quarter",
        "MONTH" | "MON" | "MONS" | "MONTHS" => "month",
        "WEEK" | "W" | "WEEKS" => "weekofyear",
        "DAY" | "D" | "DAYS" => "day",
        "DAYOFWEEK" | "DOW" => "dayofweek",
        "DAYOFWEEK_ISO" | "DOW_ISO" => "__dayofweek_iso",
        "DOY" | "DAYOFYEAR" => "dayofyear",
        "HOUR" | "H" | "HOURS" | "HR" | "HRS" => "hour",
        "MINUTE" | "M" | "MIN" | "MINS" | "MINUTES" => "minute",
        "SECOND" | "S" | "SEC" | "SECONDS" | "SECS" => "__seconds",
        _ => return Ok(None),
    };
    let value = std::slice::from_ref(value);
    if !is_interval(&value[0].data_type) {
        return call(function, value).map(Some);
    }
    fn months(a: &Row) -> i32 {
        if let Value::Interval(months, _) = a[0] {
            months
        } else {
            0
        }
    }
    let (body, result) = match function {
        "year" => (
            Body::Strict(|a| Ok((months(a) / 12).into())),
            DataType::Int32,
        ),
        "month" => (
            Body::Strict(|a| Ok((months(a) % 12).into())),
            DataType::Int8,
        ),
        "day" => (
            Body::Strict(|a| Ok((a[0].int() / DAY).into())),
            DataType::Int32,
        ),
        "hour" => (
            Body::Strict(|a| Ok((a[0].int() / HOUR % 24).into())),
            DataType::Int8,
        ),
        "minute" => (
            Body::Strict(|a| Ok((a[0].int() / MINUTE % 60).into())),
            DataType::Int8,
        ),
        "__seconds" => (
            Body::Strict(|a| Ok(Value::Decimal((a[0].int() % MINUTE).into(), 6))),
            DataType::Decimal128(8, 6),
        ),
        _ => return Ok(None),
    };
    Ok(Some(Typed::kernel(function, body, value, result)))
}

/// The tumbling window that contains a time.
fn window(time: &Typed, width: &Typed, rest: &[Typed]) -> Result<Typed> {
    let micros = |duration: &Typed| {
        let parsed = parse_interval_month_day_nano(
            duration.constant_text()?.trim_start_matches("interval "),
        )?;
        if parsed.months != 0 {
            return plan_err!("a window cannot be measured in months or years");
        }
        Ok(time::midnight(parsed.days.into())?.saturating_add(parsed.nanoseconds / 1000))
    };
    let (width, offset) = (micros(width)?, rest.get(1).map_or(Ok(0), micros)?);
    if width <= 0 || rest.first().map_or(Ok(width), micros)? != width {
        return plan_err!("only tumbling windows with a positive duration are supported");
    }
    let time = if time.data_type == TIMESTAMP_NTZ {
        time.clone()
    } else {
        time.implicitly(&timestamp_utc())?
    };
    let result = struct_of([
        ("start", time.data_type.clone()),
        ("end", time.data_type.clone()),
    ]);
    let body = Body::Strict(|a| {
        let since_offset = a[0].int().checked_sub(a[2].int()).ok_or_else(overflow)?;
        let start = time::add(a[0].int(), 0, -since_offset.rem_euclid(a[1].int()))?;
        Ok(Value::Struct(vec![
            Value::Timestamp(start),
            Value::Timestamp(time::add(start, 0, a[1].int())?),
        ]))
    });
    Ok(Typed::kernel(
        "window",
        body,
        &[time, Typed::literal(width), Typed::literal(offset)],
        result,
    ))
}

/// `+`, `-`, `*` and `/` where an operand is a date, a timestamp or an interval.
pub(super) fn arithmetic(name: &str, left: &Typed, right: &Typed) -> Result<Typed> {
    let (a, b, operands) = (
        &left.data_type,
        &right.data_type,
        [left.clone(), right.clone()],
    );
    let is_days = |own: &DataType| own.is_integer() || own.is_null();
    match name {
        "+" if is_interval(a) && !is_interval(b) && (is_datetime(b) || *b == DataType::Utf8) => {
            arithmetic(name, right, left)
        }
        "*" if is_interval(b) && !is_interval(a) => arithmetic(name, right, left),
        "*" | "/" if is_interval(a) && !is_interval(b) => {
            let body = match name {
                "*" => Body::Strict(|a| scale_interval(&a[0], &|length| length * a[1].double())),
                _ => Body::Strict(|a| match a[1].double() {
                    0.0 => Err(division_by_zero()),
                    divisor => scale_interval(&a[0], &|length| length / divisor),
                }),
            };
            let result = if *a == DAYS { DURATION } else { a.clone() };
            Ok(Typed::kernel(
                name,
                body,
                &[left.clone(), right.implicitly(&DataType::Float64)?],
                result,
            ))
        }
        "+" | "-" if is_interval(b) && *a == DataType::Utf8 => {
            arithmetic(name, &left.to(&timestamp_utc())?, right)?.to(a)
        }
        "+" | "-" if is_interval(b) && (is_datetime(a) || is_interval(a) || a.is_null()) => {
            let result = match a {
                DataType::Date32 if *b != DAYS && *b != MONTHS => timestamp_utc(),
                _ if a == b || is_datetime(a) => a.clone(),
                _ if [a, b].contains(&&DURATION) && ![a, b].contains(&&MONTHS) => DURATION,
                _ => INTERVAL,
            };
            let body = match name {
                "+" => Body::Strict(|a| add_interval(&a[0], &a[1], a.result == DataType::Date32)),
                _ => Body::Strict(|a| {
                    add_interval(&a[0], &negate(&a[1])?, a.result == DataType::Date32)
                }),
            };
            Ok(Typed::kernel(name, body, &operands, result))
        }
        "+" if is_days(a) && *b == DataType::Date32 => arithmetic(name, right, left),
        "+" if *a == DataType::Date32 && is_days(b) => call("date_add", &operands),
        "-" if *a == DataType::Date32 && is_days(b) => call("date_sub", &operands),
        "-" => difference(&operands),
        _ => Err(mismatch(name, &operands)),
    }
}

/// The interval between two dates or timestamps.
fn difference(operands: &[Typed; 2]) -> Result<Typed> {
    let common = Typed::common(operands)
        .ok()
        .filter(is_datetime)
        .ok_or_else(|| mismatch("-", operands))?;
    let body = Body::Strict(|a| {
        let count = a[0].int().checked_sub(a[1].int()).ok_or_else(overflow)?;
        let micros = if a.result == DAYS {
            time::midnight(count)?
        } else {
            count
        };
        Ok(Value::Interval(0, micros))
    });
    let result = if common == DataType::Date32 {
        DAYS
    } else {
        DURATION
    };
    let converted = [operands[0].to(&common)?, operands[1].to(&common)?];
    Ok(Typed::kernel("-", body, &converted, result))
}
