//! Spark's datetime patterns, such as `yyyy-MM-dd'T'HH:mm:ss[.SSS]XXX`.

use std::cell::RefCell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use chrono::{Datelike, NaiveDate, NaiveDateTime, Timelike};
use datafusion_common::{Result, exec_err};

use super::zone::{Zone, take_offset};
use super::{datetime, from_fields, micros_of, take, take_digits, take_fraction, time_of_day};
use crate::spark::cache::Cache;
use crate::spark::cast::quoted;
use crate::spark::value::invalid_value;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = [
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
    "Sunday",
];
/// Deepest nesting of optional sections.
const DEPTH_MAX: usize = 16;

#[derive(Debug)]
enum Item {
    Literal(char),
    /// A pattern letter and how often it is repeated.
    Field(char, usize),
    Optional(Vec<Item>),
}

type Characters<'a> = std::iter::Peekable<std::str::Chars<'a>>;

fn compiled(pattern: &str) -> Result<Rc<Vec<Item>>> {
    thread_local!(static PATTERNS: RefCell<Cache<Vec<Item>>> = RefCell::default());
    PATTERNS.with_borrow_mut(|cache| {
        cache.get(pattern, &|pattern| {
            items(&mut pattern.chars().peekable(), 0)
        })
    })
}

fn items(rest: &mut Characters<'_>, depth: usize) -> Result<Vec<Item>> {
    let (mut found, mut is_quoted) = (Vec::new(), false);
    while let Some(next) = rest.next() {
        match next {
            '\'' if rest.next_if_eq(&'\'').is_some() => found.push(Item::Literal('\'')),
            '\'' => is_quoted = !is_quoted,
            _ if is_quoted => found.push(Item::Literal(next)),
            '[' if depth < DEPTH_MAX => found.push(Item::Optional(items(rest, depth + 1)?)),
            ']' if depth > 0 => break,
            _ if next.is_ascii_alphabetic() || "[]{}#".contains(next) => {
                let count = 1 + std::iter::from_fn(|| rest.next_if_eq(&next)).count();
                let allowed = match next {
                    'y' => 1..=6,
                    'M' | 'L' | 'E' => 1..=4,
                    'd' | 'H' | 'h' | 'k' | 'K' | 'm' | 's' => 1..=2,
                    'D' | 'Q' | 'q' | 'G' | 'z' => 1..=3,
                    'S' => 1..=9,
                    'X' | 'x' | 'Z' => 1..=5,
                    'V' => 2..=2,
                    'a' => 1..=1,
                    _ => 0..=0,
                };
                if !allowed.contains(&count) {
                    return exec_err!(
                        "invalid or unsupported datetime pattern {}",
                        next.to_string().repeat(count)
                    );
                }
                found.push(Item::Field(next, count));
            }
            _ => found.push(Item::Literal(next)),
        }
    }
    if is_quoted {
        return exec_err!("a datetime pattern has an unclosed quote");
    }
    Ok(found)
}

pub(in crate::spark) fn format(micros: i64, pattern: &str) -> Result<String> {
    let mut text = String::new();
    write(&compiled(pattern)?, datetime(micros)?, &mut text);
    Ok(text)
}

fn write(items: &[Item], time: NaiveDateTime, text: &mut String) {
    for item in items {
        match item {
            Item::Literal(character) => text.push(*character),
            Item::Field(letter, count) => text.push_str(&field(*letter, *count, time)),
            Item::Optional(inner) => write(inner, time, text),
        }
    }
}

/// The full name for four letters, else the abbreviation.
fn name(full: &str, count: usize) -> &str {
    if count == 4 { full } else { &full[..3] }
}

fn field(letter: char, count: usize, time: NaiveDateTime) -> String {
    let number = |value: u32| format!("{value:0count$}");
    match (letter, count) {
        ('y', 2) => number(time.year().unsigned_abs() % 100),
        ('y', _) if time.year() < 0 => format!("-{}", number(time.year().unsigned_abs())),
        ('y', 4) if time.year() > 9999 => format!("+{}", time.year()),
        ('y', _) => number(time.year().unsigned_abs()),
        ('M' | 'L', 3..) => name(MONTHS[time.month0() as usize], count).to_owned(),
        ('M' | 'L', _) => number(time.month()),
        ('E', _) => name(
            WEEKDAYS[time.weekday().num_days_from_monday() as usize],
            count,
        )
        .to_owned(),
        ('d', _) => number(time.day()),
        ('D', _) => number(time.ordinal()),
        ('Q' | 'q', 3) => format!("Q{}", time.month0() / 3 + 1),
        ('Q' | 'q', _) => number(time.month0() / 3 + 1),
        ('H', _) => number(time.hour()),
        ('h', _) => number(time.hour12().1),
        ('k', _) => number((time.hour() + 23) % 24 + 1),
        ('K', _) => number(time.hour() % 12),
        ('m', _) => number(time.minute()),
        ('s', _) => number(time.second()),
        ('S', _) => format!("{:09}", time.nanosecond())[..count].to_owned(),
        ('a', _) => (if time.hour() < 12 { "AM" } else { "PM" }).to_owned(),
        ('G', _) => (if time.year() > 0 { "AD" } else { "BC" }).to_owned(),
        ('X', _) | ('Z', 5) => "Z".to_owned(),
        ('x', 1) => "+00".to_owned(),
        ('x', 3 | 5) => "+00:00".to_owned(),
        ('Z', 4) => "GMT".to_owned(),
        ('x' | 'Z', _) => "+0000".to_owned(),
        _ => "UTC".to_owned(),
    }
}

/// The fields read so far.
#[derive(Clone, Copy, Default)]
struct Parsed {
    year: Option<i64>,
    month: Option<i64>,
    day: Option<i64>,
    day_of_year: Option<i64>,
    hour: Option<i64>,
    hour_of_half: Option<i64>,
    is_afternoon: Option<bool>,
    minute: i64,
    second: i64,
    micros: i64,
    zone: Option<Zone>,
}

/// Microseconds since 1970. A zone in the text is ignored unless `has_zone` is set.
pub(in crate::spark) fn parse(text: &str, pattern: &str, has_zone: bool) -> Result<i64> {
    let (items, mut parsed, mut rest) = (compiled(pattern)?, Parsed::default(), text);
    if items
        .iter()
        .any(|item| matches!(item, Item::Field('E' | 'Q' | 'q' | 'G', _)))
    {
        return exec_err!(
            "the datetime pattern letters E, G, Q and q can only be used for formatting"
        );
    }
    let local = parsed
        .read(&items, &mut rest)
        .filter(|()| rest.is_empty())
        .and_then(|()| parsed.local());
    let local = local.ok_or_else(|| {
        invalid_value(format!(
            "{} does not match the pattern {}",
            quoted(text),
            quoted(pattern)
        ))
    })?;
    parsed
        .zone
        .filter(|_| has_zone)
        .map_or(Ok(local), |zone| zone.to_utc(local))
}

/// The digits that directly following fields of a fixed width need.
fn reserved_digits(items: &[Item]) -> usize {
    let width = |item: &Item| match item {
        Item::Field('y', 4) => Some(4),
        Item::Field('D', 3) => Some(3),
        Item::Field('y' | 'M' | 'd' | 'H' | 'h' | 'k' | 'K' | 'm' | 's', 2) => Some(2),
        _ => None,
    };
    items.iter().map_while(width).sum()
}

fn take_zone(letter: char, count: usize, rest: &mut &str) -> Option<Zone> {
    let shapes: &[&str] = match (letter, count) {
        ('X', _) | ('Z', 5) if take(rest, "Z") => return Some(Zone::Fixed(0)),
        ('X' | 'x', 1) => &["+0000", "+00"],
        ('X' | 'x', 3) | (_, 5) => &["+00:00"],
        ('X' | 'x' | 'Z', _) => &["+0000"],
        _ => {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && !"/_+-:".contains(c));
            let name;
            (name, *rest) = rest.split_at(end.unwrap_or(rest.len()));
            // As a `z` name, an abbreviation stands for a region that Java picks by locale.
            let is_ambiguous = letter == 'z'
                && name.len() == 3
                && !["UTC", "GMT", "PST", "JST", "CET"].contains(&name);
            return Zone::parse(name).filter(|_| !is_ambiguous);
        }
    };
    let shape = rest.chars().take(6).map(|next| match next {
        '0'..='9' => '0',
        '-' => '+',
        other => other,
    });
    let shape: String = shape.collect();
    let mut offset;
    (offset, *rest) = rest.split_at(shapes.iter().find(|own| shape.starts_with(**own))?.len());
    take_offset(&mut offset).map(Zone::Fixed)
}

impl Parsed {
    fn read(&mut self, items: &[Item], rest: &mut &str) -> Option<()> {
        for (index, item) in items.iter().enumerate() {
            match item {
                Item::Literal(character) => {
                    take(rest, character.encode_utf8(&mut [0; 4])).then_some(())?;
                }
                Item::Field(letter, count) => {
                    self.field(*letter, *count, reserved_digits(&items[index + 1..]), rest)?;
                }
                Item::Optional(inner) => {
                    let (mut attempt, mut after) = (*self, *rest);
                    if attempt.read(inner, &mut after).is_some() {
                        (*self, *rest) = (attempt, after);
                    }
                }
            }
        }
        Some(())
    }

    fn field(
        &mut self,
        letter: char,
        count: usize,
        reserved: usize,
        rest: &mut &str,
    ) -> Option<()> {
        let available = rest
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count()
            .saturating_sub(reserved);
        let is_fixed = count > 1 && !matches!((letter, count), ('y', 3) | ('D', 2));
        let max = if is_fixed {
            count
        } else {
            available.max(count)
        };
        let number = |rest: &mut &str, range: RangeInclusive<i64>| {
            take_digits(rest, count, max).filter(|value| range.contains(value))
        };
        match (letter, count) {
            ('y', 2) => self.year = Some(2000 + number(rest, 0..=99)?),
            // Java gives the year every digit that no following field of a fixed width needs.
            ('y', 4) if available > 4 => return None,
            ('y', _) => self.year = Some(number(rest, 0..=999_999)?),
            ('M' | 'L', 3..) => {
                let index = MONTHS
                    .iter()
                    .position(|month| take(rest, name(month, count)))?;
                self.month = Some(index as i64 + 1);
            }
            ('M' | 'L', _) => self.month = Some(number(rest, 1..=12)?),
            ('d', _) => self.day = Some(number(rest, 1..=31)?),
            ('D', _) => self.day_of_year = Some(number(rest, 1..=366)?),
            ('H', _) => self.hour = Some(number(rest, 0..=23)?),
            ('k', _) => self.hour = Some(number(rest, 1..=24)? % 24),
            ('h', _) => self.hour_of_half = Some(number(rest, 1..=12)? % 12),
            ('K', _) => self.hour_of_half = Some(number(rest, 0..=11)?),
            ('m', _) => self.minute = number(rest, 0..=59)?,
            ('s', _) => self.second = number(rest, 0..=59)?,
            ('S', _) => self.micros = take_fraction(rest, count)?,
            ('a', _) => {
                self.is_afternoon =
                    Some(["AM", "PM"].iter().position(|half| take(rest, half))? == 1);
            }
            _ => self.zone = Some(take_zone(letter, count, rest)?),
        }
        Some(())
    }

    fn local(&self) -> Option<i64> {
        let year = self.year.unwrap_or(1970);
        let date = match self.day_of_year {
            Some(day) => NaiveDate::from_yo_opt(year.try_into().ok()?, day.try_into().ok()?)?,
            None => from_fields(year, self.month.unwrap_or(1), self.day.unwrap_or(1))?,
        };
        let half = if self.is_afternoon == Some(true) {
            12
        } else {
            0
        };
        let hour = self
            .hour
            .unwrap_or_else(|| half + self.hour_of_half.unwrap_or(0));
        let is_consistent = self
            .is_afternoon
            .is_none_or(|is_afternoon| is_afternoon == (hour >= 12))
            && self
                .month
                .is_none_or(|month| month == i64::from(date.month()))
            && self.day.is_none_or(|day| day == i64::from(date.day()));
        let time = time_of_day(hour, self.minute, self.second).filter(|_| is_consistent)?;
        Some(micros_of(date.into()) + time + self.micros)
    }
}
