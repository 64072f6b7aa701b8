//! Time zones, by Java's names.

use chrono::{Datelike, NaiveDate, NaiveDateTime, Offset, TimeZone};
use chrono_tz::Tz;
use datafusion_common::{Result, exec_datafusion_err};

use super::{DAY, HOUR, SECOND, datetime, take, take_digits, time_of_day};
use crate::spark::cast::quoted;
use crate::spark::value::overflow;

/// The last year for which `chrono_tz` lists transitions.
const LAST_LISTED_YEAR: i32 = 2099;

/// Java's abbreviations that are not zone names themselves.
const ABBREVIATIONS: [(&str, &str); 12] = [
    ("AET", "Australia/Sydney"),
    ("AST", "America/Anchorage"),
    ("BET", "America/Sao_Paulo"),
    ("BST", "Asia/Dhaka"),
    ("CST", "America/Chicago"),
    ("CTT", "Asia/Shanghai"),
    ("EAT", "Africa/Addis_Ababa"),
    ("ECT", "Europe/Paris"),
    ("IST", "Asia/Kolkata"),
    ("JST", "Asia/Tokyo"),
    ("NST", "Pacific/Auckland"),
    ("PST", "America/Los_Angeles"),
];

#[derive(Clone, Copy, Debug)]
pub(in crate::spark) enum Zone {
    /// Microseconds ahead of UTC.
    Fixed(i64),
    Region(Tz),
}

impl Zone {
    pub(in crate::spark) fn named(name: &str) -> Result<Self> {
        Self::parse(name).ok_or_else(|| exec_datafusion_err!("unknown time zone {}", quoted(name)))
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut offset = ["UTC", "GMT", "UT"]
            .iter()
            .find_map(|prefix| name.strip_prefix(prefix))
            .unwrap_or(name);
        if name == "Z" || (offset.is_empty() && !name.is_empty()) {
            return Some(Self::Fixed(0));
        }
        if offset.starts_with(['+', '-']) {
            return take_offset(&mut offset)
                .filter(|_| offset.is_empty())
                .map(Self::Fixed);
        }
        let region = ABBREVIATIONS
            .iter()
            .find(|(short, _)| *short == name)
            .map_or(name, |(_, region)| region);
        region.parse().ok().map(Self::Region)
    }

    fn offset_at(self, utc: i64) -> Result<i64> {
        Ok(match self {
            Self::Fixed(offset) => offset,
            Self::Region(region) => {
                let offset = region.offset_from_utc_datetime(&in_listed_year(datetime(utc)?));
                i64::from(offset.fix().local_minus_utc()) * SECOND
            }
        })
    }

    pub(in crate::spark) fn to_local(self, utc: i64) -> Result<i64> {
        utc.checked_add(self.offset_at(utc)?).ok_or_else(overflow)
    }

    /// A local time that is skipped or repeated gets the offset from before the transition.
    pub(in crate::spark) fn to_utc(self, local: i64) -> Result<i64> {
        datetime(local)?;
        let (before, after) = (self.offset_at(local - DAY)?, self.offset_at(local + DAY)?);
        let is_after =
            self.offset_at(local - before)? != before && self.offset_at(local - after)? == after;
        Ok(local - if is_after { after } else { before })
    }
}

/// Daylight saving rules continue after the listed years, so a later year is replaced by one with the same calendar.
fn in_listed_year(time: NaiveDateTime) -> NaiveDateTime {
    if time.year() <= LAST_LISTED_YEAR {
        return time;
    }
    let calendar =
        |year| NaiveDate::from_ymd_opt(year, 1, 1).map(|date| (date.weekday(), date.leap_year()));
    (LAST_LISTED_YEAR - 28..=LAST_LISTED_YEAR)
        .find(|year| calendar(*year) == calendar(time.year()))
        .and_then(|year| time.with_year(year))
        .unwrap_or(time)
}

/// `+h`, `+hh:mm`, `+hhmm` and the forms with seconds.
pub(super) fn take_offset(rest: &mut &str) -> Option<i64> {
    let sign = if take(rest, "-") {
        -1
    } else {
        i64::from(take(rest, "+"))
    };
    let mut fields = [take_digits(rest, 1, 2)?, 0, 0];
    for field in &mut fields[1..] {
        *field = if take(rest, ":") {
            take_digits(rest, 1, 2)?
        } else {
            take_digits(rest, 2, 2).unwrap_or(0)
        };
    }
    let offset = time_of_day(fields[0], fields[1], fields[2])?;
    (sign != 0 && offset <= 18 * HOUR).then_some(sign * offset)
}
