//! Spark's conversion to text, which every explicit and implicit cast to a string uses.

use arrow::datatypes::DataType;
use datafusion_common::Result;

use crate::spark::time::{self, DAY, SECOND};
use crate::spark::types::{DAYS, map_parts};
use crate::spark::value::Value;

pub(in crate::spark) fn of(value: &Value, data_type: &DataType) -> Result<String> {
    let joined = |parts: Result<Vec<String>>| parts.map(|parts| parts.join(", "));
    Ok(match (value, data_type) {
        (Value::Null, _) => "null".to_owned(),
        (Value::Bool(flag), _) => flag.to_string(),
        (Value::Int(number), _) => number.to_string(),
        (Value::Float(number), _) => float(&format!("{number:e}")),
        (Value::Double(number), _) => double(*number),
        (Value::Decimal(unscaled, scale), _) => decimal(*unscaled, *scale),
        (Value::Text(text), _) => text.clone(),
        (Value::Bytes(bytes), _) => String::from_utf8_lossy(bytes).into_owned(),
        (Value::Date(days), _) => time::date((*days).into())?.to_string(),
        (Value::Timestamp(micros), _) => {
            let seconds = time::datetime(*micros)?.format("%Y-%m-%d %H:%M:%S");
            format!("{seconds}{}", fraction(micros.rem_euclid(SECOND)))
        }
        (Value::Interval(months, micros), _) => interval(*months, *micros, data_type),
        (Value::List(items), DataType::List(item)) => {
            format!(
                "[{}]",
                joined(
                    items
                        .iter()
                        .map(|value| of(value, item.data_type()))
                        .collect()
                )?
            )
        }
        (Value::Struct(items), DataType::Struct(fields)) => {
            let fields = items
                .iter()
                .zip(fields)
                .map(|(value, field)| of(value, field.data_type()));
            format!("{{{}}}", joined(fields.collect())?)
        }
        _ => {
            let (keys, values) = map_parts(data_type).unwrap_or((data_type, data_type));
            let entry = |(key, value): &(Value, Value)| {
                Ok(format!("{} -> {}", of(key, keys)?, of(value, values)?))
            };
            format!(
                "{{{}}}",
                joined(value.entries().iter().map(entry).collect())?
            )
        }
    })
}

pub(in crate::spark) fn double(number: f64) -> String {
    float(&format!("{number:e}"))
}

/// Java's notation for a number in Rust's scientific notation: plain from 0.001 to below 10,000,000.
fn float(scientific: &str) -> String {
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.replace("inf", "Infinity");
    };
    let sign = if mantissa.starts_with('-') { "-" } else { "" };
    let digits = mantissa.replace(['-', '.'], "");
    let split = |integral: usize| {
        let padded = format!("{digits:0<width$}", width = integral + 1);
        format!("{sign}{}.{}", &padded[..integral], &padded[integral..])
    };
    match exponent.parse::<isize>() {
        Ok(exponent @ 0..7) => split(exponent.unsigned_abs() + 1),
        Ok(exponent @ -3..0) => format!(
            "{sign}0.{}{digits}",
            "0".repeat(exponent.unsigned_abs() - 1)
        ),
        _ => format!("{}E{exponent}", split(1)),
    }
}

pub(in crate::spark) fn decimal(unscaled: i128, scale: i8) -> String {
    let scale = usize::from(scale.unsigned_abs());
    let digits = format!("{:0width$}", unscaled.unsigned_abs(), width = scale + 1);
    let (integral, fraction) = digits.split_at(digits.len() - scale);
    let (sign, point) = (
        if unscaled < 0 { "-" } else { "" },
        if scale > 0 { "." } else { "" },
    );
    format!("{sign}{integral}{point}{fraction}")
}

/// Java writes decimals below 0.000001 with an exponent.
pub(in crate::spark) fn scientific_decimal(unscaled: i128, scale: i8) -> String {
    let fraction_digits = unscaled.unsigned_abs().checked_ilog10().unwrap_or(0) as i8;
    match fraction_digits - scale {
        exponent @ ..-6 => format!("{}E{exponent}", decimal(unscaled, fraction_digits)),
        _ => decimal(unscaled, scale),
    }
}

/// Microseconds as a decimal fraction without trailing zeros.
fn fraction(micros: i64) -> String {
    format!(".{micros:06}")
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
}

fn interval(months: i32, micros: i64, data_type: &DataType) -> String {
    let sign = |is_negative: bool| if is_negative { "-" } else { "" };
    let (days, seconds) = ((micros / DAY).abs(), (micros % DAY / SECOND).abs());
    let day_time = format!(
        "INTERVAL '{}{days} {:02}:{:02}:{:02}{}' DAY TO SECOND",
        sign(micros < 0),
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60,
        fraction((micros % SECOND).abs())
    );
    let year_month = format!(
        "INTERVAL '{}{}-{}' YEAR TO MONTH",
        sign(months < 0),
        (months / 12).abs(),
        (months % 12).abs()
    );
    match (months, micros) {
        _ if *data_type == DAYS => format!("INTERVAL '{}' DAY", micros / DAY),
        (0, _) => day_time,
        (_, 0) => year_month,
        _ => format!("{year_month} + {day_time}"),
    }
}
