//! JSON as Spark reads it: keys keep their order, strings may have single quotes, and text after the first value is
//! ignored. `serde_json` does none of these.

pub(super) mod convert;
mod extended;
pub(super) mod path;
pub(super) mod schema;
pub(super) mod variant;

use std::borrow::Cow;

use arrow::datatypes::DataType;

use super::cast::text;
use super::types::map_parts;

const DEPTH_MAX: usize = 200;

#[derive(Clone, Debug)]
pub(super) enum Json<'a> {
    Null,
    Bool(bool),
    Number(&'a str),
    Text(Cow<'a, str>),
    Array(Vec<Json<'a>>),
    Object(Vec<(Cow<'a, str>, Json<'a>)>),
}

impl<'a> Json<'a> {
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        Reader { rest: text }.value(0, None)
    }

    /// Parses a record of a file. Where `expected` has a string, any value is its text as written.
    pub(super) fn parse_as(text: &'a str, expected: &DataType) -> Option<Self> {
        Reader { rest: text }.value(0, Some(expected))
    }

    /// A string's content, or compact JSON for other values.
    pub(super) fn to_text(&self) -> String {
        let mut out = String::new();
        match self {
            Self::Text(text) => out.push_str(text),
            _ => self.write(&mut out),
        }
        out
    }

    /// Compact JSON, with numbers as they were written.
    pub(super) fn to_json(&self) -> String {
        let mut out = String::new();
        self.write_as(&mut out, true);
        out
    }

    fn write(&self, out: &mut String) {
        self.write_as(out, false);
    }

    fn write_as(&self, out: &mut String, keeps_digits: bool) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(flag) => out.push_str(if *flag { "true" } else { "false" }),
            Self::Number(digits) if keeps_digits => out.push_str(digits),
            Self::Number(digits) => match digits.parse() {
                Ok(number) if !is_integer(digits) => write_float(&text::double(number), out),
                _ => out.push_str(if *digits == "-0" { "0" } else { digits }),
            },
            Self::Text(text) => write_string(text, out),
            Self::Array(items) => {
                out.push('[');
                for item in items {
                    separate(out);
                    item.write_as(out, keeps_digits);
                }
                out.push(']');
            }
            Self::Object(members) => {
                out.push('{');
                for (name, member) in members {
                    write_name(name, out);
                    member.write_as(out, keeps_digits);
                }
                out.push('}');
            }
        }
    }
}

fn is_integer(number: &str) -> bool {
    number.bytes().all(|c| c == b'-' || c.is_ascii_digit())
}

/// Writes a comma, except at the start of an array or object.
fn separate(out: &mut String) {
    if !out.ends_with(['[', '{']) {
        out.push(',');
    }
}

fn write_name(name: &str, out: &mut String) {
    separate(out);
    write_string(name, out);
    out.push(':');
}

/// NaN and the infinities are written as strings.
fn write_float(number: &str, out: &mut String) {
    if number.ends_with(|c: char| c.is_ascii_digit()) {
        out.push_str(number);
    } else {
        write_string(number, out);
    }
}

fn write_string(text: &str, out: &mut String) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            ..' ' => out.push_str(&format!("\\u{:04X}", u32::from(character))),
            _ => out.push(character),
        }
    }
    out.push('"');
}

struct Reader<'a> {
    rest: &'a str,
}

impl<'a> Reader<'a> {
    fn take(&mut self, token: &str) -> bool {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
        self.rest
            .strip_prefix(token)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn value(&mut self, depth: usize, expected: Option<&DataType>) -> Option<Json<'a>> {
        if depth > DEPTH_MAX {
            return None;
        }
        if expected == Some(&DataType::Utf8) {
            let start = self.rest;
            return Some(match self.value(depth, None)? {
                plain @ (Json::Null | Json::Text(_)) => plain,
                _ => Json::Text(start[..start.len() - self.rest.len()].trim().into()),
            });
        }
        if self.take("[") {
            let item = match expected {
                Some(DataType::List(item)) => Some(item.data_type()),
                _ => None,
            };
            return self
                .list("]", &|reader| reader.value(depth + 1, item))
                .map(Json::Array);
        }
        if self.take("{") {
            let member = |reader: &mut Self| {
                let name = reader.string()?;
                reader.take(":").then_some(())?;
                let member = match expected {
                    Some(DataType::Struct(fields)) => {
                        fields.find(&name).map(|(_, field)| field.data_type())
                    }
                    other => other.and_then(map_parts).map(|(_, values)| values),
                };
                Some((name, reader.value(depth + 1, member)?))
            };
            return self.list("}", &member).map(Json::Object);
        }
        if self.rest.starts_with(['"', '\'']) {
            return self.string().map(Json::Text);
        }
        let end = self
            .rest
            .find(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c));
        let word;
        (word, self.rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        match word {
            "null" => Some(Json::Null),
            "true" | "false" => Some(Json::Bool(word == "true")),
            "NaN" | "Infinity" | "-Infinity" => Some(Json::Number(word)),
            _ => word
                .parse::<serde_json::Number>()
                .ok()
                .map(|_| Json::Number(word)),
        }
    }

    fn list<T>(&mut self, close: &str, item: &dyn Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.take(close) {
            if !items.is_empty() && !self.take(",") {
                return None;
            }
            items.push(item(self)?);
        }
        Some(items)
    }

    fn string(&mut self) -> Option<Cow<'a, str>> {
        let quote = if self.take("\"") {
            '"'
        } else {
            self.take("'").then_some('\'')?
        };
        let mut text = String::new();
        loop {
            let (plain, rest) = self.rest.split_at(self.rest.find([quote, '\\'])?);
            if let Some(rest) = rest.strip_prefix(quote) {
                self.rest = rest;
                return Some(if text.is_empty() {
                    plain.into()
                } else {
                    (text + plain).into()
                });
            }
            text.push_str(plain);
            self.rest = rest;
            let mut units = Vec::new();
            while let Some(rest) = self.rest.strip_prefix("\\u") {
                units.push(u16::from_str_radix(rest.get(..4)?, 16).ok()?);
                self.rest = &rest[4..];
            }
            text.extend(char::decode_utf16(units.iter().copied()).map(|unit| unit.unwrap_or('?')));
            if units.is_empty() {
                text.push(match self.rest[1..].chars().next()? {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    'b' => '\u{8}',
                    'f' => '\u{c}',
                    plain @ ('"' | '\'' | '\\' | '/') => plain,
                    _ => return None,
                });
                self.rest = &self.rest[2..];
            }
        }
    }
}
