//! MongoDB's Extended JSON. The connector writes the legacy, the canonical or the relaxed form, and tables store the last.
//!
//! For example, `{"n": {"$numberLong": "7"}, "at": {"$date": 0}}` becomes `{"n":7,"at":{"$date":"1970-01-01T00:00:00Z"}}`.
//! A JSON parser cannot read the legacy form, which has bare `NaN` and `Infinity`.

use std::borrow::Cow;

use tidegate_change::json::write_string;
use tidegate_change::text::time;

use crate::scan::{Kind, Malformed, Raw, Scanned, Scanner};
use crate::transcode::close;

/// MongoDB stores at most 180 levels.
const NESTING_MAX: usize = 200;
const DAY_MS: i64 = 86_400_000;
/// The relaxed form writes the dates from 1970 until the year 10000 as text.
const TEXT_DATES: std::ops::Range<i64> = 0..253_402_300_800_000;

/// A value. The types that all forms write alike, such as `$oid` and `$timestamp`, are documents here.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Bson<'a> {
    Null,
    Boolean(bool),
    Integer(i64),
    Double(f64),
    Decimal(Cow<'a, str>),
    Text(Cow<'a, str>),
    /// Milliseconds since the epoch.
    Date(i64),
    Array(Vec<Self>),
    Document(Vec<(Cow<'a, str>, Self)>),
}

impl<'a> Bson<'a> {
    pub(super) fn parse(text: &'a str) -> Scanned<Self> {
        let mut parser = Parser(text);
        let value = parser.value(0)?;
        parser.0.trim().is_empty().then_some(value).ok_or(Malformed)
    }

    pub(super) fn member(&self, name: &str) -> Option<&Self> {
        let Self::Document(members) = self else {
            return None;
        };
        members
            .iter()
            .find(|(own, _)| own == name)
            .map(|(_, value)| value)
    }

    /// The value that a wrapper stands for, in the relaxed form's layout; None for any other document.
    fn unwrapped(members: &[(Cow<'a, str>, Self)]) -> Option<Self> {
        let pair =
            |wrapper: &'static str, first: (&'static str, &Self), second: (&'static str, &Self)| {
                let inner = [first, second].map(|(name, value)| (name.into(), value.clone()));
                Some(Self::Document(vec![(
                    wrapper.into(),
                    Self::Document(inner.into()),
                )]))
            };
        match members {
            [(name, value)] => match (name.as_ref(), value) {
                ("$numberInt" | "$numberLong", Self::Text(text)) => {
                    text.parse().ok().map(Self::Integer)
                }
                ("$numberDouble", Self::Text(text)) => text.parse().ok().map(Self::Double),
                ("$numberDecimal", Self::Text(text)) => Some(Self::Decimal(text.clone())),
                ("$date", Self::Integer(ms)) => Some(Self::Date(*ms)),
                ("$date", Self::Text(text)) => Some(Self::Date(
                    time::parse_timestamp(text).ok()?.micros.div_euclid(1000),
                )),
                _ => None,
            },
            [(a, first @ Self::Text(_)), (b, second @ Self::Text(text))] => {
                match (a.as_ref(), b.as_ref()) {
                    ("$binary", "$type") => {
                        let subtype = Self::Text(text.to_ascii_lowercase().into());
                        pair("$binary", ("base64", first), ("subType", &subtype))
                    }
                    ("$regex", "$options") => pair(
                        "$regularExpression",
                        ("pattern", first),
                        ("options", second),
                    ),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    pub(super) fn to_relaxed(&self) -> String {
        self.to_json(&|_| None)
    }

    /// The relaxed form, except for the values that `replace` gives other JSON for.
    pub(super) fn to_json(&self, replace: &impl Fn(&Self) -> Option<String>) -> String {
        let mut out = Vec::new();
        self.write(replace, &mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    fn write(&self, replace: &impl Fn(&Self) -> Option<String>, out: &mut Vec<u8>) {
        let wrapped =
            |name: &str, text: &str| format!("{{\"{name}\":{}}}", serde_json::Value::from(text));
        let json = match (replace(self), self) {
            (Some(json), _) => json,
            (_, Self::Null) => "null".to_owned(),
            (_, Self::Boolean(value)) => value.to_string(),
            (_, Self::Integer(value)) => value.to_string(),
            (_, Self::Double(value)) if value.is_finite() => format!("{value:?}"),
            (_, Self::Double(value)) => wrapped(
                "$numberDouble",
                &value.to_string().replace("inf", "Infinity"),
            ),
            (_, Self::Decimal(text)) => wrapped("$numberDecimal", text),
            (_, Self::Date(ms)) => match iso_date(*ms) {
                Some(text) => wrapped("$date", &text),
                None => format!("{{\"$date\":{}}}", wrapped("$numberLong", &ms.to_string())),
            },
            (_, Self::Text(text)) => return write_string(text, out),
            (_, Self::Array(items)) => {
                out.push(b'[');
                for item in items {
                    item.write(replace, out);
                    out.push(b',');
                }
                return close(b']', out);
            }
            (_, Self::Document(members)) => {
                out.push(b'{');
                for (name, value) in members {
                    write_string(name, out);
                    out.push(b':');
                    value.write(replace, out);
                    out.push(b',');
                }
                return close(b'}', out);
            }
        };
        out.extend(json.as_bytes());
    }
}

/// A date as the relaxed form writes it, unless that is as a number.
pub(super) fn iso_date(ms: i64) -> Option<String> {
    let days = i32::try_from(ms / DAY_MS)
        .ok()
        .filter(|_| TEXT_DATES.contains(&ms))?;
    let mut date = Vec::new();
    time::write_date(days, &mut date);
    let seconds = ms % DAY_MS / 1000;
    let fraction = match ms % 1000 {
        0 => String::new(),
        rest => format!(".{rest:03}"),
    };
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    Some(format!(
        "{}T{hour:02}:{minute:02}:{second:02}{fraction}Z",
        String::from_utf8_lossy(&date)
    ))
}

/// The text that is left to read.
struct Parser<'a>(&'a str);

impl<'a> Parser<'a> {
    fn skip(&mut self, token: &str) -> bool {
        self.0 = self.0.trim_ascii_start();
        self.0
            .strip_prefix(token)
            .map(|rest| self.0 = rest)
            .is_some()
    }

    fn value(&mut self, depth: usize) -> Scanned<Bson<'a>> {
        if depth > NESTING_MAX {
            return Err(Malformed);
        }
        if self.skip("[") {
            return self
                .list("]", |parser| parser.value(depth + 1))
                .map(Bson::Array);
        }
        if self.skip("{") {
            let members = self.list("}", |parser| match (parser.scalar()?, parser.skip(":")) {
                (Bson::Text(name), true) => Ok((name, parser.value(depth + 1)?)),
                _ => Err(Malformed),
            })?;
            return Ok(Bson::unwrapped(&members).unwrap_or(Bson::Document(members)));
        }
        self.scalar()
    }

    fn list<T>(&mut self, end: &str, item: impl Fn(&mut Self) -> Scanned<T>) -> Scanned<Vec<T>> {
        let mut items = Vec::new();
        while !self.skip(end) {
            if !items.is_empty() && !self.skip(",") {
                return Err(Malformed);
            }
            items.push(item(self)?);
        }
        Ok(items)
    }

    fn scalar(&mut self) -> Scanned<Bson<'a>> {
        for (word, value) in [
            ("NaN", f64::NAN),
            ("Infinity", f64::INFINITY),
            ("-Infinity", f64::NEG_INFINITY),
        ] {
            if self.skip(word) {
                return Ok(Bson::Double(value));
            }
        }
        let raw: Raw<'a> = Scanner::new(self.0).value()?;
        self.0 = self.0.get(raw.0.len()..).ok_or(Malformed)?;
        match raw.kind() {
            Kind::Null => Ok(Bson::Null),
            Kind::Boolean => Ok(Bson::Boolean(raw.0 == "true")),
            Kind::String => raw.string().map(Bson::Text).ok_or(Malformed),
            Kind::Number => (raw.0.parse().map(Bson::Integer))
                .or_else(|_| raw.0.parse().map(Bson::Double))
                .map_err(|_| Malformed),
            _ => Err(Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pairs follow the conversion table of the Extended JSON specification.
    #[test]
    fn every_form_becomes_the_relaxed_one() {
        for (written, relaxed) in [
            (
                r#"{"b": {"$numberLong": "9007199254740993"},"a": [1.0E10, -0.0]}"#,
                r#"{"b":9007199254740993,"a":[10000000000.0,-0.0]}"#,
            ),
            (
                r#"{"$date": 1356351330501}"#,
                r#"{"$date":"2012-12-24T12:15:30.501Z"}"#,
            ),
            (
                r#"{"$date": {"$numberLong": "0"}}"#,
                r#"{"$date":"1970-01-01T00:00:00Z"}"#,
            ),
            (
                r#"{"$date": -284643869501}"#,
                r#"{"$date":{"$numberLong":"-284643869501"}}"#,
            ),
            (
                r#"{"$date": 253402300800000}"#,
                r#"{"$date":{"$numberLong":"253402300800000"}}"#,
            ),
            (
                r#"{"$binary": "//8=","$type": "80"}"#,
                r#"{"$binary":{"base64":"//8=","subType":"80"}}"#,
            ),
            (
                r#"{"$regex": "a","$options": "i"}"#,
                r#"{"$regularExpression":{"pattern":"a","options":"i"}}"#,
            ),
            (
                "[NaN, -Infinity]",
                r#"[{"$numberDouble":"NaN"},{"$numberDouble":"-Infinity"}]"#,
            ),
            (r#"{"$date": "soon"}"#, r#"{"$date":"soon"}"#),
        ] {
            assert_eq!(Bson::parse(written).unwrap().to_relaxed(), relaxed);
        }
    }

    #[test]
    fn incomplete_and_endless_text_is_malformed() {
        for text in [
            "",
            "{",
            "[1,]",
            "[1 2]",
            "{1: 2}",
            "1 1",
            &"[".repeat(100_000),
        ] {
            assert!(Bson::parse(text).is_err());
        }
    }
}
