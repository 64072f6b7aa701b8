//! What users write as YAML or JSON; an unknown field is refused with the nearest known name.

use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::{Code, Error, Result};

/// The parser's phrases, and what they mean to the author of a file.
const PHRASES: [(&str, &str); 9] = [
    ("expected sequence start", "expected a list, such as [a, b]"),
    (
        "expected mapping start",
        "expected fields, such as {name: value}",
    ),
    ("expected string scalar", "expected text"),
    (
        "externally tagged enum expected scalar or mapping",
        "expected a word",
    ),
    ("invalid boolean", "expected true or false"),
    ("invalid floating point", "expected a number"),
    ("expected f64", "expected a number"),
    ("null is not allowed here", "expected a value, found none"),
    ("unknown variant", "unknown value"),
];

/// Integer types, and their values.
const INTEGERS: [(&str, &str); 8] = [
    ("u8", "a small whole number"),
    ("u16", "a whole number up to 65535"),
    ("u32", "a whole number up to 4294967295"),
    ("u64", "a whole number"),
    ("usize", "a whole number"),
    ("i8", "an integer from -128 to 127"),
    ("i32", "an integer"),
    ("i64", "an integer"),
];

/// Reads a text; `what` names it in errors.
///
/// # Errors
/// An error of the code, with line and field.
pub fn read<T: DeserializeOwned>(what: &str, code: Code, text: &str) -> Result<T> {
    serde_saphyr::from_str(text).map_err(|error| refused(what, code, &first_line(&error)))
}

/// Reads a value that was built from the user's input. Errors have no position, which would be in generated text.
///
/// # Errors
/// An error of the code.
pub fn read_value<T: DeserializeOwned>(what: &str, code: Code, value: &Value) -> Result<T> {
    serde_saphyr::from_str(&value.to_string()).map_err(|error| {
        let line = first_line(&error);
        let located = line.strip_prefix("line ");
        let reason = located.and_then(|rest| Some(rest.split_once(": ")?.1));
        refused(what, code, reason.unwrap_or(&line))
    })
}

/// Reads a text again, with each boolean and number of its `inferred` value as the string that was written.
///
/// Returns none if the text has another shape, or gives one of them an explicit type.
#[must_use]
pub fn spelled(text: &str, inferred: &Value) -> Option<Value> {
    serde_saphyr::with_deserializer_from_str(text, |deserializer| {
        SpellingOf(inferred).deserialize(deserializer)
    })
    .ok()
}

/// The parser keeps a scalar's text only if it is asked for a string, so the shape must be known beforehand.
struct SpellingOf<'a>(&'a Value);

impl<'de> DeserializeSeed<'de> for SpellingOf<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        match self.0 {
            Value::Object(fields) if !fields.is_empty() => deserializer.deserialize_map(self),
            Value::Array(items) if !items.is_empty() => deserializer.deserialize_seq(self),
            Value::Bool(_) | Value::Number(_) => {
                String::deserialize(deserializer).map(Value::String)
            }
            _ => Value::deserialize(deserializer),
        }
    }
}

impl<'de> Visitor<'de> for SpellingOf<'_> {
    type Value = Value;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a list or a mapping")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element_seed(SpellingOf(&self.0[items.len()]))? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut mapping: A) -> Result<Value, A::Error> {
        let mut fields = serde_json::Map::new();
        while let Some(name) = mapping.next_key::<String>()? {
            let value = mapping.next_value_seed(SpellingOf(&self.0[name.as_str()]))?;
            fields.insert(name, value);
        }
        Ok(Value::Object(fields))
    }
}

/// A deserialization message without the names of Rust types and parser events.
#[must_use]
pub fn in_plain_words(message: &str) -> String {
    let mut text = message.to_owned();
    for (phrase, plain) in PHRASES {
        text = text.replace(phrase, plain);
    }
    for (integer, values) in INTEGERS {
        for verb in ["invalid", "expected"] {
            text = text.replace(&format!("{verb} {integer}"), &format!("expected {values}"));
        }
    }
    text
}

fn first_line(error: &serde_saphyr::Error) -> String {
    let text = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
    let line = text.lines().next().unwrap_or_default();
    in_plain_words(line.trim().trim_start_matches("error: "))
}

fn refused(what: &str, code: Code, line: &str) -> Error {
    // The list of all known fields helps nobody; the nearest one does.
    let (message, known) = line.split_once(", expected").unwrap_or((line, ""));
    let built = Error::new(code, format!("failed to parse {what}: {message}"));
    match suggestion(message, known) {
        Some(name) => built.with_hint(format!("did you mean {name:?}?")),
        None if message.contains("unknown value") && !known.is_empty() => {
            built.with_hint(format!("expected{known}"))
        }
        None => built,
    }
}

/// The known name nearest to the unknown one that the message quotes.
fn suggestion(message: &str, known: &str) -> Option<String> {
    let unknown = message.split('`').nth(1)?;
    known
        .trim_start_matches(" one of")
        .split([',', ' '])
        .map(|name| name.trim_matches('`'))
        .filter(|name| !name.is_empty())
        .map(|name| (strsim::damerau_levenshtein(unknown, name), name))
        .filter(|(distance, name)| *distance <= name.len().div_ceil(2))
        .min()
        .map(|(_, name)| name.to_owned())
}
