//! Finds a hidden text in another column of its row.
//!
//! Case and surrounding spaces are ignored. Short values do not count, because unrelated columns share them by chance.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use serde_json::Value;
use tidegate_change::{Result, json};

/// Fewest bytes of a hidden text that a column must not equal.
const EQUAL_BYTES_MIN: usize = 3;
/// Fewest bytes of a hidden text that a column must not contain, and fewest digits of a hidden number.
const CONTAINED_BYTES_MIN: usize = 6;
/// PostgreSQL moves the largest values out of a row of about 2 KB, so one of several may be this small.
const LARGE_BYTES_MIN: usize = 256;

/// The lowercase texts of a value, at any depth.
#[derive(Debug, Default)]
pub(super) struct Texts(Vec<String>);

impl Texts {
    pub(super) fn add_json(&mut self, value: &Value) {
        match value {
            Value::String(text) => self.add(text),
            Value::Number(number) => self.add(&number.to_string()),
            Value::Array(items) => items.iter().for_each(|item| self.add_json(item)),
            Value::Object(fields) => fields.values().for_each(|field| self.add_json(field)),
            Value::Null | Value::Bool(_) => {}
        }
    }

    /// Whether any of these texts equals or contains a hidden one.
    pub(super) fn repeats(&self, hidden: &Self) -> bool {
        let repeats = |text: &String, secret: &String| match secret.len() >= CONTAINED_BYTES_MIN {
            true => text.contains(secret.as_str()),
            false => text == secret,
        };
        self.0
            .iter()
            .any(|text| hidden.0.iter().any(|secret| repeats(text, secret)))
    }

    fn add(&mut self, text: &str) {
        let text = text.trim();
        // A database's JSON column arrives as text.
        if text.starts_with(['{', '['])
            && let Ok(document) = serde_json::from_str::<Value>(text)
        {
            return self.add_json(&document);
        }
        let is_number = text
            .bytes()
            .all(|byte| byte.is_ascii_digit() || b"-.".contains(&byte));
        let is_distinctive = match is_number {
            true if text.contains('.') => text.trim_matches(['0', '.']).len() > CONTAINED_BYTES_MIN,
            true => text.len() >= CONTAINED_BYTES_MIN,
            false => text.len() >= EQUAL_BYTES_MIN,
        };
        if is_distinctive && !text.starts_with("__debezium_unavailable") {
            self.0.push(text.to_lowercase());
        }
    }

    fn of_cell(values: &ArrayRef, row: usize) -> Result<Self> {
        let mut texts = Self::default();
        match values.data_type() {
            _ if values.is_null(row) => {}
            // Unrelated columns often hold the time of the same transaction.
            DataType::Boolean | DataType::Timestamp(..) => {}
            DataType::Utf8 => texts.add(values.as_string::<i32>().value(row)),
            DataType::Binary => {
                let bytes = values.as_binary::<i32>().value(row);
                match std::str::from_utf8(bytes) {
                    Ok(text) => texts.add(text),
                    Err(_) => texts.add(&bytes.escape_ascii().to_string()),
                }
            }
            _ => texts.add_json(&json::value_at(values, row)?),
        }
        Ok(texts)
    }
}

/// Whether one of the rows has a value that is large enough for PostgreSQL to omit its original from an update.
pub(super) fn has_large_value(
    values: &ArrayRef,
    rows: impl Iterator<Item = usize>,
) -> Result<bool> {
    for row in rows.filter(|row| values.is_valid(*row) && !values.data_type().is_primitive()) {
        if json::value_at(values, row)?.to_string().len() >= LARGE_BYTES_MIN {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The names of the first new column that repeats a hidden one, and of that hidden column.
pub(super) fn find<'a>(
    new: &[(&'a str, &ArrayRef)],
    hidden: &[(&'a str, &ArrayRef)],
) -> Result<Option<(&'a str, &'a str)>> {
    let rows = new
        .first()
        .zip(hidden.first())
        .map_or(0, |((_, values), _)| values.len());
    let mut candidates = Vec::new();
    for row in 0..rows {
        candidates.clear();
        for (name, values) in new {
            let texts = Texts::of_cell(values, row)?;
            if !texts.0.is_empty() {
                candidates.push((*name, texts));
            }
        }
        if candidates.is_empty() {
            continue;
        }
        for (original, values) in hidden {
            let secrets = Texts::of_cell(values, row)?;
            if let Some((name, _)) = candidates.iter().find(|(_, texts)| texts.repeats(&secrets)) {
                return Ok(Some((*name, *original)));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn copies_count_and_coincidences_do_not() {
        let texts = |value: &Value| {
            let mut texts = Texts::default();
            texts.add_json(value);
            texts
        };
        for (hidden, new, expected) in [
            (json!("Ann@Example.com "), json!("ann@example.com"), true),
            (
                json!("ann@example.com"),
                json!({"to": ["Ann <ann@example.com>"]}),
                true,
            ),
            (json!(r#"{"city": "Oslo"}"#), json!("Oslo"), true),
            (json!(5_551_234), json!("+1 5551234"), true),
            (json!("Ann"), json!("annual"), false),
            (json!("M"), json!("M"), false),
            (json!(100), json!(100), false),
            (json!("0.000000"), json!("0.000000"), false),
        ] {
            assert_eq!(
                texts(&new).repeats(&texts(&hidden)),
                expected,
                "{hidden} in {new}"
            );
        }
    }
}
