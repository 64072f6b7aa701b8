//! Reads the keys that commands take as text.
//!
//! Only the table tells what a text means: `[1]` is the key 1 of an integer column, and itself in a text column. A text
//! key can also be written as a JSON string, or as an object with its column, unless a row has that very text as its key.

use std::collections::HashSet;

use serde_json::Value;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{Code, Error, Result};
use tidegate_client::GetRowsOptions;
use tidegate_query::keyed::KEYS_PER_REQUEST_MAX;

use crate::context::Context;

/// A key as the user wrote it.
pub(crate) struct WrittenKey<'a> {
    text: &'a str,
    /// The text without the spaces that its origin may have added.
    trimmed: &'a str,
    /// Where it was written. Errors name that instead of the key, which may be personal data.
    place: String,
}

impl<'a> WrittenKey<'a> {
    pub(crate) fn arguments(texts: &'a [String]) -> Vec<Self> {
        let written = |(text, number): (&'a String, usize)| Self {
            text,
            trimmed: text,
            place: format!("key {number} of {}", texts.len()),
        };
        texts.iter().zip(1..).map(written).collect()
    }

    pub(crate) fn line(text: &'a str, place: String) -> Self {
        Self {
            text,
            trimmed: text.trim(),
            place,
        }
    }

    fn looks_like_json(&self) -> bool {
        self.text.trim_start().starts_with(['{', '[', '"'])
    }

    /// The key, if no row has the very text. Only the column's type tells whether `1e3` is a number, so that stays text.
    fn value(&self, text_column: Option<&str>) -> Result<Value> {
        if !self.looks_like_json() {
            return Ok(self.trimmed.into());
        }
        match (self.text.parse(), text_column) {
            (parsed, None) => parsed.map_err(|e| self.invalid("invalid JSON").with_source(e)),
            (Ok(quoted @ Value::String(_)), _) => Ok(quoted),
            (Ok(Value::Object(named)), Some(column))
                if named.len() == 1 && named.contains_key(column) =>
            {
                Ok(Value::Object(named))
            }
            _ => Ok(self.trimmed.into()),
        }
    }

    fn invalid(&self, cause: &str) -> Error {
        Error::new(Code::InvalidArgument, format!("{}: {cause}", self.place))
    }
}

/// What happens if a text has another meaning, but is also the key of a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnAmbiguity {
    TakeStored,
    /// A repeated erasure would no longer find that row, and would erase the other key.
    Fail,
}

pub(crate) async fn parse_keys(
    context: &Context,
    table: &str,
    written: &[WrittenKey<'_>],
    on_ambiguity: OnAmbiguity,
) -> Result<Vec<Value>> {
    let is_plain = |key: &WrittenKey<'_>| !key.looks_like_json() && key.trimmed == key.text;
    if written.iter().all(is_plain) {
        // The fingerprint of a stored erasure has an integer as a number, which any key column reads as that text.
        let plain = |key: &WrittenKey<'_>| match key.text.parse::<i64>() {
            Ok(number) if on_ambiguity == OnAmbiguity::Fail && number.to_string() == key.text => {
                Value::from(number)
            }
            _ => Value::from(key.text),
        };
        return Ok(written.iter().map(plain).collect());
    }

    let description = context.backend().describe_table(table).await?;
    let column = text_column(&description.spec);
    let values = written.iter().map(|key| key.value(column));
    let mut values = values.collect::<Result<Vec<_>>>()?;
    let Some(column) = column else {
        return Ok(values);
    };

    let mut ambiguous = Vec::from_iter(written.iter().zip(&mut values));
    // Such JSON is more likely a key in a wrong form, and an erasure must not succeed without its row.
    let needs_row = |key: &WrittenKey<'_>, value: &Value| {
        let is_nested = matches!(key.text.parse(), Ok(Value::Array(_) | Value::Object(_)));
        on_ambiguity == OnAmbiguity::Fail && is_nested && value.is_string()
    };
    ambiguous.retain(|(key, value)| value.as_str() != Some(key.text) || needs_row(key, value));
    let hint = format!(
        "write the key that you mean as {{{}: \"…\"}}, with JSON's escapes",
        Value::from(column)
    );
    for keys in ambiguous.chunks_mut(KEYS_PER_REQUEST_MAX) {
        let texts = Vec::from_iter(keys.iter().map(|(key, _)| Value::from(key.text)));
        let missing = Box::pin(missing_keys(context, table, column, &texts)).await?;
        for ((key, value), text) in keys.iter_mut().zip(texts) {
            let is_missing = missing.contains(&text.to_string());
            if is_missing && needs_row(key, value) {
                let cause = format!(
                    "expected a JSON object with only {column}, or the text of a stored key"
                );
                return Err(key.invalid(&cause).with_hint(hint));
            }
            if is_missing || **value == text {
                continue;
            }
            if on_ambiguity == OnAmbiguity::Fail {
                return Err(key
                    .invalid(
                        "a row has this text as its key, including its quotes, braces or spaces",
                    )
                    .with_hint(hint));
            }
            **value = text;
        }
    }
    Ok(values)
}

/// The name of the key's column, if it is the only one and holds text.
fn text_column(table: &ResolvedSpec) -> Option<&str> {
    let [name] = table.spec.keys.as_slice() else {
        return None;
    };
    let is_text = table
        .column(name)?
        .column
        .data_type()
        .is_ok_and(|found| found.is_string());
    is_text.then_some(name)
}

/// The JSON of those keys that no row has.
async fn missing_keys(
    context: &Context,
    table: &str,
    column: &str,
    keys: &[Value],
) -> Result<HashSet<String>> {
    let texts = Vec::from_iter(keys.iter().map(Value::to_string));
    let columns = vec![column.to_owned()];
    if let Some(client) = context.cluster() {
        let options = GetRowsOptions {
            columns,
            ..GetRowsOptions::default()
        };
        let found = client.get_rows(table, &texts, &options).await?;
        return Ok(found.missing_keys.into_iter().collect());
    }

    let scan = context.reader()?.scan(table, None).await?;
    let found = scan.get_rows(keys, Some(&columns)).await?;
    Ok(found
        .missing
        .iter()
        .map(|at| texts[*at as usize].clone())
        .collect())
}
