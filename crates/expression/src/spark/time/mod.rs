//! Dates and timestamps in the proleptic Gregorian calendar. The session time zone is UTC.

pub(super) mod literal;
pub(super) mod pattern;
pub(super) mod zone;

use chrono::{DateTime, Months, NaiveDate, NaiveDateTime};
use datafusion_common::Result;

use super::value::{Value, overflow};

// Units, in microseconds.
pub(super) const SECOND: i64 = 1_000_000;
pub(super) const MINUTE: i64 = 60 * SECOND;
pub(super) const HOUR: i64 = 60 * MINUTE;
pub(super) const DAY: i64 = 24 * HOUR;

pub(super) fn datetime(micros: i64) -> Result<NaiveDateTime> {
    DateTime::from_timestamp_micros(micros)
        .map(|time| time.naive_utc())
        .ok_or_else(overflow)
}

pub(super) fn date(days: i64) -> Result<NaiveDate> {
    Ok(datetime(midnight(days)?)?.date())
}

pub(super) fn midnight(days: i64) -> Result<i64> {
    days.checked_mul(DAY).ok_or_else(overflow)
}

pub(super) fn micros_of(time: NaiveDateTime) -> i64 {
    time.and_utc().timestamp_micros()
}

pub(super) fn days_of(date: NaiveDate) -> i32 {
    (micros_of(date.into()) / DAY) as i32
}

pub(super) fn date_of(micros: i64) -> Value {
    Value::Date(micros.div_euclid(DAY) as i32)
}

/// A date that must be in the range of the calendar.
pub(super) fn checked_date(days: i64) -> Result<Value> {
    Ok(Value::Date(days_of(date(days)?)))
}

/// Adds months, stopping at the end of a shorter month, and then microseconds.
pub(super) fn add(start: i64, months: i64, micros: i64) -> Result<i64> {
    let count = Months::new(u32::try_from(months.unsigned_abs()).map_err(|_| overflow())?);
    let moved = match months {
        0 => Some(start),
        1.. => datetime(start)?.checked_add_months(count).map(micros_of),
        _ => datetime(start)?.checked_sub_months(count).map(micros_of),
    };
    moved
        .and_then(|moved| moved.checked_add(micros))
        .ok_or_else(overflow)
}

/// Takes between `min` and `max` digits from the start of a text.
fn take_digits(rest: &mut &str, min: usize, max: usize) -> Option<i64> {
    let count = rest
        .bytes()
        .take(max)
        .take_while(u8::is_ascii_digit)
        .count();
    let number = rest[..count].parse().ok().filter(|_| count >= min)?;
    *rest = &rest[count..];
    Some(number)
}

/// Takes a prefix, ignoring case.
fn take(rest: &mut &str, prefix: &str) -> bool {
    let is_next = rest
        .get(..prefix.len())
        .is_some_and(|next| next.eq_ignore_ascii_case(prefix));
    if is_next {
        *rest = &rest[prefix.len()..];
    }
    is_next
}

/// Takes up to `max` digits of a fraction of a second, and returns microseconds.
fn take_fraction(rest: &mut &str, max: usize) -> Option<i64> {
    let (digits, after) = rest.split_at(
        rest.bytes()
            .take(max)
            .take_while(u8::is_ascii_digit)
            .count(),
    );
    *rest = after;
    (!digits.is_empty()).then(|| format!("{digits:0<6.6}").parse().ok())?
}

pub(super) fn from_fields(year: i64, month: i64, day: i64) -> Option<NaiveDate> {
    NaiveDate::from_ymd_opt(
        year.try_into().ok()?,
        month.try_into().ok()?,
        day.try_into().ok()?,
    )
}

/// Microseconds since midnight.
pub(super) fn time_of_day(hour: i64, minute: i64, second: i64) -> Option<i64> {
    let is_valid =
        (0..24).contains(&hour) && (0..60).contains(&minute) && (0..60).contains(&second);
    is_valid.then(|| hour * HOUR + minute * MINUTE + second * SECOND)
}
