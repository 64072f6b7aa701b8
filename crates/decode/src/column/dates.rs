//! Dates and timestamps that are not ISO 8601: declared patterns, and spellings with only one meaning.

use std::sync::LazyLock;

use chrono::format::{Item, Parsed as Fields, StrftimeItems, parse, parse_and_remainder};
use chrono::{DateTime, Datelike as _, NaiveTime, Timelike as _};
use tidegate_change::text::time::{self, ZonedText};
use tidegate_change::text::{Failure, Parsed};

type Pattern = Vec<Item<'static>>;

/// The year comes first or the month is a name, so the order of day and month is never guessed.
static DATES: LazyLock<Vec<Pattern>> = LazyLock::new(|| {
    compile(&[
        "%Y-%m-%d",
        "%Y/%m/%d",
        "%Y.%m.%d",
        "%d-%B-%Y",
        "%d %B %Y",
        "%B %d, %Y",
        "%B %d %Y",
        "%a, %d %B %Y",
    ])
});
static TIMES: LazyLock<Vec<Pattern>> = LazyLock::new(|| {
    compile(&[
        "%I:%M:%S%.f %p",
        "%I.%M.%S%.f %p",
        "%I:%M %p",
        "%H:%M:%S%.f",
        "%H:%M",
    ])
});
static OFFSET: LazyLock<Vec<Pattern>> = LazyLock::new(|| compile(&["%#z"]));

fn compile(patterns: &[&str]) -> Vec<Pattern> {
    patterns
        .iter()
        .map(|pattern| StrftimeItems::new(pattern).map(Item::to_owned).collect())
        .collect()
}

/// A parsed timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    pub(crate) time: ZonedText,
    /// The nanoseconds beyond the last microsecond.
    pub(crate) nanos: i128,
}

/// A column's `format`.
#[derive(Debug)]
pub(crate) struct DateFormat(Pattern);

impl DateFormat {
    /// Compiles a strftime or Spark pattern; None unless it identifies a date.
    pub(crate) fn new(pattern: &str) -> Option<Self> {
        let pattern = match pattern.contains('%') {
            // Python's `.%f` is a fraction; chrono's would count nanoseconds.
            true => pattern.replace(".%f", "%.f"),
            false => to_strftime(pattern)?,
        };
        let printer = StrftimeItems::new(&pattern).parse().ok()?;
        let format = Self(
            StrftimeItems::new(&pattern.replace("%z", "%#z"))
                .parse_to_owned()
                .ok()?,
        );
        let mut example = String::new();
        DateTime::from_timestamp(1_700_000_000, 0)?
            .format_with_items(printer.iter())
            .write_to(&mut example)
            .ok()?;
        // chrono skips a zone name (`%Z`) without applying it.
        (format.parse(&example).is_ok() && !pattern.contains("%Z") && !pattern.contains("%f"))
            .then_some(format)
    }

    pub(crate) fn parse(&self, text: &str) -> Parsed<Moment> {
        let mut fields = Fields::new();
        parse(&mut fields, text.trim(), self.0.iter()).map_err(|_| Failure::Invalid)?;
        moment(&fields, text)
    }
}

fn to_strftime(pattern: &str) -> Option<String> {
    let mut out = String::new();
    for (part, is_literal) in pattern.split('\'').zip([false, true].into_iter().cycle()) {
        let letters: Vec<char> = part.chars().collect();
        for run in letters.chunk_by(|a, b| a == b) {
            let letter = *run.first()?;
            if is_literal || !letter.is_ascii_alphabetic() {
                out.extend(run);
                continue;
            }
            out.push_str(match (letter, run.len()) {
                ('y' | 'Y', 2) => "%y",
                ('y' | 'Y', _) => "%Y",
                ('M', 1 | 2) => "%m",
                ('M', _) => "%B",
                ('d' | 'D', 1 | 2) => "%d",
                ('E', _) => "%A",
                ('H', _) => "%H",
                ('h', _) => "%I",
                ('m', _) => "%M",
                ('s', _) => "%S",
                ('S', _) => "%f",
                ('a', _) => "%p",
                ('X' | 'x' | 'Z', _) => "%z",
                _ => return None,
            });
        }
    }
    Some(out.replace(".%f", "%.f"))
}

/// Parses a date or timestamp that the strict parser rejected.
pub(crate) fn parse_lenient(text: &str) -> Parsed<Moment> {
    let text = text.trim();
    if is_zero_date(text) {
        return Err(Failure::Unrepresentable);
    }
    let mut fields = Fields::new();
    let mut rest = first_match(&DATES, &mut fields, text).ok_or(Failure::Invalid)?;
    if let Some(clock) = rest.strip_prefix(['T', ' ']) {
        rest = first_match(&TIMES, &mut fields, clock)
            .ok_or(Failure::Invalid)?
            .trim_start();
        if ["UTC", "GMT"]
            .iter()
            .any(|name| rest.eq_ignore_ascii_case(name))
        {
            rest = "Z";
        }
        rest = first_match(&OFFSET, &mut fields, rest).unwrap_or(rest);
    }
    if rest.is_empty() {
        moment(&fields, text)
    } else {
        Err(Failure::Invalid)
    }
}

/// Reads text as a timestamp column without a `format` does. Returns the time, and the nanoseconds that it lacks.
#[must_use]
pub fn parse_instant(text: &str) -> Option<(ZonedText, i32)> {
    if let Ok(time) = time::parse_timestamp(text) {
        return Some((time, 0));
    }
    let moment = parse_lenient(text).ok()?;
    Some((moment.time, moment.nanos.try_into().ok()?))
}

/// MySQL's `0000-00-00`, and its dates with a zero month or day.
pub(super) fn is_zero_date(text: &str) -> bool {
    let date = text.split([' ', 'T']).next().unwrap_or_default();
    let is_shaped = date.split('-').map(str::len).eq([4, 2, 2])
        && date.bytes().all(|b| b.is_ascii_digit() || b == b'-');
    is_shaped && date.contains("-00")
}

fn first_match<'a>(patterns: &[Pattern], fields: &mut Fields, text: &'a str) -> Option<&'a str> {
    patterns.iter().find_map(|pattern| {
        let mut attempt = fields.clone();
        let rest = parse_and_remainder(&mut attempt, text, pattern.iter()).ok()?;
        *fields = attempt;
        Some(rest)
    })
}

fn moment(fields: &Fields, text: &str) -> Parsed<Moment> {
    let date = fields.to_naive_date().map_err(|_| Failure::Invalid)?;
    let clock = match (fields.hour_mod_12(), fields.minute()) {
        (None, None) => NaiveTime::MIN,
        _ => fields.to_naive_time().map_err(|_| Failure::Invalid)?,
    };
    // `%Y` also matches one or two digits, which would read 01/02/03 as the year 1.
    let is_written =
        |part: &str| part.len() >= 4 && part.starts_with(&format!("{:04}", date.year()));
    let before_clock = text.split(':').next().unwrap_or_default();
    let is_short_year = date.year() < 1000
        && !before_clock
            .split(|c: char| !c.is_ascii_digit())
            .any(is_written);
    if is_short_year || fields.second() == Some(60) {
        return Err(Failure::Invalid);
    }
    let local = date.and_time(clock).and_utc().timestamp_micros();
    let micros =
        time::timestamp_in_range(local - i64::from(fields.offset().unwrap_or(0)) * 1_000_000)?;
    Ok(Moment {
        time: ZonedText {
            micros,
            offset_s: fields.offset(),
        },
        nanos: i128::from(clock.nanosecond() % 1_000),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unambiguous_spellings_equal_their_iso_form() {
        for (text, iso) in [
            ("2026-05-01 10:00:00.1 UTC", "2026-05-01T10:00:00.1Z"),
            (
                "2026-05-01 10:00:00.1234567 -0700",
                "2026-05-01T10:00:00.123456-07:00",
            ),
            ("2026/5/1 1:02 PM", "2026-05-01T13:02"),
            ("01-SEP-2026", "2026-09-01"),
            ("0001-01-01 00:00:00 +00:00", "0001-01-01T00:00Z"),
        ] {
            assert_eq!(
                parse_lenient(text).map(|moment| moment.time),
                time::parse_timestamp(iso),
                "{text}"
            );
        }
        for text in [
            "01/02/03",
            "01/02/2026",
            "31/12/2026",
            "01-SEP-26",
            "2026-02-30",
            "2026-05-01 10:00 CST",
        ] {
            assert_eq!(parse_lenient(text), Err(Failure::Invalid), "{text}");
        }
    }

    #[test]
    fn both_pattern_styles_agree() {
        for pattern in ["dd/MM/yyyy'T'HH:mm:ss.SSSXXX", "%d/%m/%YT%H:%M:%S.%f%z"] {
            let moment = DateFormat::new(pattern)
                .unwrap()
                .parse("01/02/2026T03:04:05.600Z");
            assert_eq!(
                moment.map(|moment| moment.time),
                time::parse_timestamp("2026-02-01T03:04:05.6Z")
            );
        }
        for pattern in ["dd/mm/yyyy", "%Q", "dd/MM", "dd/MM/yyyy hh:mm", "%F %T %Z"] {
            assert!(DateFormat::new(pattern).is_none(), "{pattern}");
        }
    }
}
