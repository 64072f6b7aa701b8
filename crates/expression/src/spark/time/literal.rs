//! The date and timestamp texts that a cast accepts.

use chrono::NaiveDate;

use super::zone::Zone;
use super::{days_of, from_fields, micros_of, take, take_digits, take_fraction, time_of_day};

/// `yyyy[-[m]m[-[d]d]]`. Only a complete date may be followed by more text.
fn take_date(rest: &mut &str) -> Option<NaiveDate> {
    let sign = if !take(rest, "+") && take(rest, "-") {
        -1
    } else {
        1
    };
    let mut fields = [sign * take_digits(rest, 4, 7)?, 1, 1];
    for field in &mut fields[1..] {
        if rest.is_empty() {
            break;
        }
        *rest = rest.strip_prefix('-')?;
        *field = take_digits(rest, 1, 2)?;
    }
    if !rest.is_empty() {
        *rest = rest.strip_prefix([' ', 'T'])?;
    }
    from_fields(fields[0], fields[1], fields[2])
}

pub(in crate::spark) fn date(mut text: &str) -> Option<i32> {
    take_date(&mut text).map(days_of)
}

/// A date, then `[h]h[:[m]m[:[s]s[.fraction][zone]]]`. The zone is ignored unless `has_zone` is set.
pub(in crate::spark) fn timestamp(text: &str, has_zone: bool) -> Option<i64> {
    let rest = &mut { text };
    let midnight = micros_of(take_date(rest)?.into());
    if rest.is_empty() {
        return (!text.ends_with('T')).then_some(midnight);
    }
    let mut fields = [take_digits(rest, 1, 2)?, 0, 0];
    for field in &mut fields[1..] {
        if rest.is_empty() {
            break;
        }
        *rest = rest.strip_prefix(':')?;
        *field = take_digits(rest, 1, 2)?;
    }
    let mut local = midnight + time_of_day(fields[0], fields[1], fields[2])?;
    if take(rest, ".") {
        local += take_fraction(rest, usize::MAX).unwrap_or(0);
    }
    if rest.is_empty() {
        return Some(local);
    }
    let zone = Zone::parse(rest.trim())?;
    if has_zone {
        zone.to_utc(local).ok()
    } else {
        Some(local)
    }
}
