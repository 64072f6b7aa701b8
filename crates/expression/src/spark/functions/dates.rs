//! Functions on dates, timestamps and intervals.

use chrono::{Datelike, NaiveDate, Timelike};
use datafusion_common::{Result, exec_err};

use super::{Definition, attempt, strict};
use crate::spark::cast::quoted;
use crate::spark::kernel::Row;
use crate::spark::time::zone::Zone;
use crate::spark::time::{self, DAY, HOUR, MINUTE, SECOND, checked_date, pattern};
use crate::spark::value::{Value, invalid_value, overflow};

const DEFAULT_PATTERN: &str = "yyyy-MM-dd HH:mm:ss";

pub(super) const FUNCTIONS: &[Definition] = &[
    strict("current_timezone() string", |_| Ok("UTC".into())),
    strict("year(date) int", |a| Ok(date(a)?.year().into())),
    strict("__yearofweek(date) int", |a| {
        Ok(date(a)?.iso_week().year().into())
    }),
    strict("quarter(date) int", |a| {
        Ok((date(a)?.month0() / 3 + 1).into())
    }),
    strict("month(date) int", |a| Ok(date(a)?.month().into())),
    strict("weekofyear(date) int", |a| {
        Ok(date(a)?.iso_week().week().into())
    }),
    strict("day|dayofmonth(date) int", |a| Ok(date(a)?.day().into())),
    strict("dayofyear(date) int", |a| Ok(date(a)?.ordinal().into())),
    strict("dayofweek(date) int", |a| {
        Ok(date(a)?.weekday().number_from_sunday().into())
    }),
    strict("__dayofweek_iso(date) int", |a| {
        Ok(date(a)?.weekday().number_from_monday().into())
    }),
    strict("weekday(date) int", |a| {
        Ok(date(a)?.weekday().num_days_from_monday().into())
    }),
    strict("dayname(date) string", |a| {
        Ok(date(a)?.weekday().to_string().into())
    }),
    strict("monthname(date) string", |a| {
        Ok(date(a)?.format("%b").to_string().into())
    }),
    strict("hour(timestamp) int", |a| {
        Ok(time::datetime(a[0].int())?.hour().into())
    }),
    strict("minute(timestamp) int", |a| {
        Ok(time::datetime(a[0].int())?.minute().into())
    }),
    strict("second(timestamp) int", |a| {
        Ok(time::datetime(a[0].int())?.second().into())
    }),
    strict("__seconds(timestamp) decimal(8,6)", |a| {
        Ok(Value::Decimal(a[0].int().rem_euclid(MINUTE).into(), 6))
    }),
    strict("date_add|dateadd(date, int) date", |a| {
        checked_date(a[0].int() + a[1].int())
    }),
    strict("date_sub(date, int) date", |a| {
        checked_date(a[0].int() - a[1].int())
    }),
    strict("datediff|date_diff(date, date) int", |a| {
        Ok((a[0].int() - a[1].int()).into())
    }),
    strict("add_months(date, int) date", |a| {
        time::add(time::midnight(a[0].int())?, a[1].int(), 0).map(time::date_of)
    }),
    strict("last_day(date) date", |a| {
        checked_date(
            a[0].int() + i64::from(date(a)?.num_days_in_month()) - i64::from(date(a)?.day()),
        )
    }),
    strict("next_day(date, string) date", next_day),
    strict(
        "months_between(timestamp, timestamp, boolean?) double",
        months_between,
    ),
    strict(
        "timestampadd(string, bigint, timestamp) timestamp",
        timestamp_add,
    ),
    strict(
        "timestampdiff(string, timestamp, timestamp) bigint",
        timestamp_diff,
    ),
    strict("date_trunc(string, timestamp) timestamp", |a| {
        Ok(truncate(a[1].int(), unit(a[0].text()))?
            .map(Value::Timestamp)
            .into())
    }),
    strict("trunc(date, string) date", |a| {
        let is_date_unit =
            unit(a[1].text()).is_some_and(|(months, micros)| months > 0 || micros > DAY);
        Ok(truncate(time::midnight(a[0].int())?, unit(a[1].text()))?
            .filter(|_| is_date_unit)
            .map(time::date_of)
            .into())
    }),
    strict("date_format(timestamp, string) string", |a| {
        Ok(pattern::format(a[0].int(), a[1].text())?.into())
    }),
    strict("from_unixtime(bigint, string?) string", |a| {
        Ok(pattern::format(scaled(a, SECOND)?.int(), a.text_or(1, DEFAULT_PATTERN))?.into())
    }),
    strict("__parse_timestamp(string, string) timestamp", |a| {
        parse(a, true)
    }),
    attempt("__try_parse_timestamp(string, string) timestamp", |a| {
        parse(a, true)
    }),
    strict("__parse_timestamp_ntz(string, string) timestamp_ntz", |a| {
        parse(a, false)
    }),
    strict(
        "unix_timestamp|to_unix_timestamp(timestamp, string?) bigint",
        |a| Ok((a[0].int() / SECOND).into()),
    ),
    strict(
        "unix_timestamp|to_unix_timestamp(string, string) bigint",
        |a| Ok((parse(a, true)?.int() / SECOND).into()),
    ),
    strict("unix_seconds(timestamp) bigint", |a| {
        Ok(a[0].int().div_euclid(SECOND).into())
    }),
    strict("unix_millis(timestamp) bigint", |a| {
        Ok(a[0].int().div_euclid(1000).into())
    }),
    strict("unix_micros(timestamp) bigint", |a| Ok(a[0].int().into())),
    strict("unix_date(date) int", |a| Ok(a[0].int().into())),
    strict("date_from_unix_date(int) date", |a| {
        checked_date(a[0].int())
    }),
    strict("__timestamp_seconds(bigint) timestamp", |a| {
        scaled(a, SECOND)
    }),
    strict("timestamp_millis(bigint) timestamp", |a| scaled(a, 1000)),
    strict("timestamp_micros(bigint) timestamp", |a| scaled(a, 1)),
    strict("from_utc_timestamp(timestamp, string) timestamp", |a| {
        Zone::named(a[1].text())?
            .to_local(a[0].int())
            .map(Value::Timestamp)
    }),
    strict("to_utc_timestamp(timestamp, string) timestamp", |a| {
        Zone::named(a[1].text())?
            .to_utc(a[0].int())
            .map(Value::Timestamp)
    }),
    strict(
        "convert_timezone(string, timestamp_ntz) timestamp_ntz",
        |a| {
            Zone::named(a[0].text())?
                .to_local(a[1].int())
                .map(Value::Timestamp)
        },
    ),
    strict(
        "convert_timezone(string, string, timestamp_ntz) timestamp_ntz",
        |a| {
            Zone::named(a[1].text())?
                .to_local(Zone::named(a[0].text())?.to_utc(a[2].int())?)
                .map(Value::Timestamp)
        },
    ),
    strict("make_date(int, int, int) date", |a| {
        Ok(Value::Date(time::days_of(make_date(a)?)))
    }),
    strict(
        "make_timestamp(int, int, int, int, int, decimal(16,6), string?) timestamp",
        make_timestamp,
    ),
    attempt(
        "try_make_timestamp(int, int, int, int, int, decimal(16,6), string?) timestamp",
        make_timestamp,
    ),
    strict(
        "make_timestamp_ntz(int, int, int, int, int, decimal(16,6)) timestamp_ntz",
        make_timestamp,
    ),
    strict(
        "make_dt_interval(int?, int?, int?, decimal(18,6)?) duration",
        |a| {
            let parts = a
                .iter()
                .zip([DAY, HOUR, MINUTE, 1])
                .map(|(count, unit)| count.decimal().0 * i128::from(unit));
            i64::try_from(parts.sum::<i128>())
                .map(|micros| Value::Interval(0, micros))
                .map_err(|_| overflow())
        },
    ),
];

fn date(a: &Row) -> Result<NaiveDate> {
    time::date(a[0].int())
}

fn scaled(a: &Row, unit: i64) -> Result<Value> {
    a[0].int()
        .checked_mul(unit)
        .map(Value::Timestamp)
        .ok_or_else(overflow)
}

fn parse(a: &Row, has_zone: bool) -> Result<Value> {
    pattern::parse(a[0].text(), a[1].text(), has_zone).map(Value::Timestamp)
}

/// The length of a unit, as months or as microseconds.
pub(in crate::spark) fn unit(name: &str) -> Option<(i64, i64)> {
    Some(match name.to_ascii_uppercase().as_str() {
        "YEAR" | "YYYY" | "YY" => (12, 0),
        "QUARTER" => (3, 0),
        "MONTH" | "MON" | "MM" => (1, 0),
        "WEEK" => (0, 7 * DAY),
        "DAY" | "DD" => (0, DAY),
        "HOUR" => (0, HOUR),
        "MINUTE" => (0, MINUTE),
        "SECOND" => (0, SECOND),
        "MILLISECOND" => (0, 1000),
        "MICROSECOND" => (0, 1),
        _ => return None,
    })
}

fn required_unit(name: &str) -> Result<(i64, i64)> {
    match unit(name) {
        Some(unit) => Ok(unit),
        None if name.eq_ignore_ascii_case("DAYOFYEAR") => Ok((0, DAY)),
        None => exec_err!("unknown datetime unit {}", quoted(name)),
    }
}

pub(in crate::spark) fn truncate(micros: i64, unit: Option<(i64, i64)>) -> Result<Option<i64>> {
    /// The first Monday of 1970.
    const MONDAY: i64 = 4 * DAY;
    let date = time::datetime(micros)?.date();
    Ok(unit.and_then(|unit| match unit {
        (0, length) => Some(micros - (micros - MONDAY).rem_euclid(length)),
        (months, _) => {
            let first = time::from_fields(
                date.year().into(),
                i64::from(date.month0()) / months * months + 1,
                1,
            )?;
            Some(time::micros_of(first.into()))
        }
    }))
}

fn timestamp_add(a: &Row) -> Result<Value> {
    let (months, micros) = required_unit(a[0].text())?;
    let times = |unit: i64| unit.checked_mul(a[1].int()).ok_or_else(overflow);
    time::add(a[2].int(), times(months)?, times(micros)?).map(Value::Timestamp)
}

/// The number of whole units.
fn timestamp_diff(a: &Row) -> Result<Value> {
    let (start, end) = (time::datetime(a[1].int())?, time::datetime(a[2].int())?);
    Ok(match required_unit(a[0].text())? {
        (0, micros) => a[2].int().checked_sub(a[1].int()).ok_or_else(overflow)? / micros,
        (months, _) => {
            let last = match end.date().cmp(&start.date()) {
                order if order.is_gt() && end.time() < start.time() => end.date().pred_opt(),
                order if order.is_lt() && end.time() > start.time() => end.date().succ_opt(),
                _ => Some(end.date()),
            };
            let position = |date: NaiveDate| month_number(date) * 32 + i64::from(date.day());
            (position(last.ok_or_else(overflow)?) - position(start.date())) / 32 / months
        }
    }
    .into())
}

fn month_number(date: NaiveDate) -> i64 {
    i64::from(date.year()) * 12 + i64::from(date.month0())
}

/// Whole months between equal days or two month ends. Otherwise the rest counts in months of 31 days.
fn months_between(a: &Row) -> Result<Value> {
    let (end, start) = (time::datetime(a[0].int())?, time::datetime(a[1].int())?);
    let months = (month_number(end.date()) - month_number(start.date())) as f64;
    let is_last = |date: NaiveDate| date.day() == u32::from(date.num_days_in_month());
    if end.day() == start.day() || (is_last(end.date()) && is_last(start.date())) {
        return Ok(months.into());
    }
    let seconds = |time: chrono::NaiveDateTime| {
        f64::from(time.day() * 86_400 + time.num_seconds_from_midnight())
    };
    let exact = months + (seconds(end) - seconds(start)) / (31.0 * 86_400.0);
    Ok((if a.get(2).is_none_or(Value::is_true) {
        (exact * 1e8 + 0.5).floor() / 1e8
    } else {
        exact
    })
    .into())
}

fn next_day(a: &Row) -> Result<Value> {
    let name = a[1].text().to_ascii_uppercase();
    let weekday = [
        "MONDAY",
        "TUESDAY",
        "WEDNESDAY",
        "THURSDAY",
        "FRIDAY",
        "SATURDAY",
        "SUNDAY",
    ]
    .iter()
    .position(|full| [*full, &full[..2], &full[..3]].contains(&name.as_str()))
    .ok_or_else(|| invalid_value(format!("unknown day of the week {}", quoted(&name))))?;
    checked_date(
        a[0].int()
            + 1
            + (weekday as i64 - i64::from(date(a)?.weekday().number_from_monday())).rem_euclid(7),
    )
}

fn make_date(a: &Row) -> Result<NaiveDate> {
    time::from_fields(a[0].int(), a[1].int(), a[2].int())
        .ok_or_else(|| invalid_value("the year, month and day are not a valid date"))
}

fn make_timestamp(a: &Row) -> Result<Value> {
    let micros = a[5].decimal().0 as i64;
    let minute =
        time::time_of_day(a[3].int(), a[4].int(), 0).filter(|_| (0..=MINUTE).contains(&micros));
    let minute =
        minute.ok_or_else(|| invalid_value("the hour, minute and second are not a valid time"))?;
    let local = time::micros_of(make_date(a)?.into()) + minute + micros;
    Zone::named(a.text_or(6, "UTC"))?
        .to_utc(local)
        .map(Value::Timestamp)
}

/// A date or timestamp plus an interval, or the sum of two intervals.
pub(in crate::spark) fn add_interval(
    start: &Value,
    interval: &Value,
    gives_date: bool,
) -> Result<Value> {
    let &Value::Interval(months, micros) = interval else {
        return Ok(Value::Null);
    };
    let start = match *start {
        Value::Interval(own_months, own_micros) => {
            let sum = own_months
                .checked_add(months)
                .zip(own_micros.checked_add(micros));
            return sum
                .map(|(months, micros)| Value::Interval(months, micros))
                .ok_or_else(overflow);
        }
        Value::Date(days) => time::midnight(days.into())?,
        _ => start.int(),
    };
    let sum = time::add(start, months.into(), micros)?;
    Ok(if gives_date {
        time::date_of(sum)
    } else {
        Value::Timestamp(sum)
    })
}

pub(in crate::spark) fn scale_interval(
    interval: &Value,
    factor: &dyn Fn(f64) -> f64,
) -> Result<Value> {
    let &Value::Interval(months, micros) = interval else {
        return Ok(Value::Null);
    };
    let (months, micros) = (factor(months.into()).round(), factor(micros as f64).round());
    if months.abs() <= f64::from(i32::MAX) && micros.abs() < i64::MAX as f64 {
        return Ok(Value::Interval(months as i32, micros as i64));
    }
    Err(overflow())
}
