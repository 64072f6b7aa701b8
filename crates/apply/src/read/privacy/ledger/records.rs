//! Finds the keys and values that a quarantined record may have. The record may be in any format, and invalid. Pure.

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayRef, UInt32Array, new_null_array};
use arrow::compute::{concat, take};
use arrow::datatypes::{DataType, Field};
use serde_json::Value;
use tidegate_change::spec::{ColumnChange, ResolvedSpec, SOURCE_TABLE, TableLayout};
use tidegate_change::{Error, Result, json};
use tidegate_decode::ValueReader;
use tidegate_privacy::hashes::{ErasedHash, KeyHasher};
use tidegate_privacy::masks::MASKED;

/// Most combinations of values that are tried for one record.
const KEYS_MAX: usize = 1 << 16;
/// How often a string may contain another record, as a Kafka dump does.
const DEPTH_MAX: usize = 4;

/// Some columns, each with the field names that it can have in a record.
#[derive(Clone, Debug)]
pub(crate) struct RecordValues(Vec<RecordColumn>);

/// The same for the key columns.
#[derive(Clone, Debug)]
pub(crate) struct RecordKeys {
    values: RecordValues,
    hasher: KeyHasher,
}

#[derive(Clone, Debug)]
struct RecordColumn {
    names: Vec<String>,
    data_type: DataType,
    reader: Option<ValueReader>,
}

/// Appends the names and values of a text, in order.
fn tokenize(text: &str, depth: usize, tokens: &mut Vec<String>) {
    const DELIMITERS: [char; 10] = ['"', '{', '}', '[', ']', ',', ';', '|', '\t', '\n'];
    let mut rest = text;
    while !rest.is_empty() {
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        if let Some(Ok(string)) = rest.starts_with('"').then(|| strings.next()).flatten() {
            tokens.push(string.strip_prefix(MASKED).unwrap_or(&string).to_owned());
            if depth < DEPTH_MAX && string.contains(DELIMITERS) {
                tokenize(&string, depth + 1, tokens);
            }
            rest = rest[strings.byte_offset()..].trim_start_matches([':', ' ']);
            continue;
        }
        let (word, after) = rest.split_at(rest.find(DELIMITERS).unwrap_or(rest.len()));
        tokens.extend(
            Some(word.trim())
                .filter(|word| !word.is_empty())
                .map(str::to_owned),
        );
        rest = if word.is_empty() { &after[1..] } else { after };
    }
}

/// The cells of a line of CSV, with each of the usual delimiters. A cell may contain the others, and doubled quotes.
fn cells(record: &str) -> Vec<String> {
    let line = serde_json::from_str::<String>(record).unwrap_or_else(|_| record.to_owned());
    let mut cells: Vec<String> = Vec::new();
    for delimiter in [',', ';', '|', '\t'] {
        let mut is_quoted = false;
        let parts = line.split(|own| {
            is_quoted ^= own == '"';
            own == delimiter && !is_quoted
        });
        cells.extend(parts.map(|cell| {
            let quoted = cell.strip_prefix('"').and_then(|own| own.strip_suffix('"'));
            quoted.map_or_else(|| cell.to_owned(), |own| own.replace("\"\"", "\""))
        }));
    }
    // A text export doubles backslashes.
    let escaped = cells.iter().filter(|cell| cell.contains(r"\\"));
    let unescaped = Vec::from_iter(escaped.map(|cell| cell.replace(r"\\", r"\")));
    cells.extend(unescaped);
    cells
}

/// Appends the JSON of the fields with one of the names, at any depth, for a key that is more than one token.
fn nested_values(value: &Value, names: &[String], found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                if names.iter().any(|own| own.eq_ignore_ascii_case(name)) {
                    found.push(field.to_string());
                }
                nested_values(field, names, found);
            }
        }
        Value::Array(items) => items
            .iter()
            .for_each(|item| nested_values(item, names, found)),
        Value::String(text) if text.starts_with('{') => {
            nested_values(&text.parse().unwrap_or_default(), names, found);
        }
        _ => {}
    }
}

/// What follows the names. The second token is the value of a wrapper such as Avro's `{"long": 7}`.
fn values_of<'a>(tokens: &'a [String], names: &[impl AsRef<str>]) -> BTreeSet<&'a str> {
    let is_name = |token: &String| {
        names
            .iter()
            .any(|name| token.trim().eq_ignore_ascii_case(name.as_ref()))
    };
    let named = tokens
        .iter()
        .enumerate()
        .filter(|(_, token)| is_name(token));
    named
        .flat_map(|(at, _)| tokens[at + 1..].iter().take(2))
        .map(String::as_str)
        .collect()
}

/// The names that the source table may have in a merged table.
fn source_tables(tokens: &[String]) -> Vec<String> {
    let mut names = Vec::from_iter(
        values_of(tokens, &["table", "__table"])
            .into_iter()
            .map(str::to_owned),
    );
    for outer in [&["schema", "__schema"][..], &["db", "database", "__db"]] {
        let parts = values_of(tokens, outer);
        let longer = parts
            .iter()
            .flat_map(|part| names.iter().map(move |name| format!("{part}.{name}")));
        let longer = Vec::from_iter(longer.take(KEYS_MAX));
        names.extend(longer);
    }
    names
}

impl RecordColumn {
    /// The distinct values that a text can stand for.
    fn parse(&self, text: &str) -> Vec<ArrayRef> {
        let as_json = || json::scalar(&self.data_type, &text.trim().parse().ok()?).ok();
        let plain = json::scalar(&self.data_type, &Value::from(text))
            .ok()
            .or_else(as_json);
        let decoded = self.reader.iter().flat_map(|reader| reader.read(text));
        let mut values = Vec::from_iter(plain.into_iter().chain(decoded));
        values.retain(|value| value.is_valid(0) && *value.data_type() == self.data_type);
        values.dedup();
        values
    }
}

/// The names that a column has had.
pub(crate) fn former_names(layout: &TableLayout, name: &str) -> BTreeSet<String> {
    let changes = &layout.column_changes;
    let names =
        (0..changes.len()).map(|first| ColumnChange::original_name(&changes[first..], name));
    names.map(str::to_owned).collect()
}

impl RecordValues {
    pub(crate) fn new(spec: &ResolvedSpec, layout: &TableLayout, fields: &[Field]) -> Result<Self> {
        let mut columns = Vec::new();
        for field in fields {
            let name = field.name();
            let mapped = spec
                .spec
                .source
                .columns
                .iter()
                .filter(|(_, column)| *column == name);
            columns.push(RecordColumn {
                names: std::iter::once(name.clone())
                    .chain(former_names(layout, name))
                    .chain(mapped.map(|(source, _)| source.clone()))
                    .collect(),
                data_type: field.data_type().clone(),
                reader: ValueReader::new(spec, name)?,
            });
        }
        Ok(Self(columns))
    }

    /// The values that each column may have. Where a record has no field names, those are all of its values.
    pub(crate) fn loosely(&self, record: &str) -> Vec<Vec<ArrayRef>> {
        let mut tokens = Vec::new();
        tokenize(record, 0, &mut tokens);
        let has_names = record.trim_start().starts_with('{');
        let mut columns = Vec::new();
        for column @ RecordColumn { names, .. } in &self.0 {
            let mut others = if names[0] == SOURCE_TABLE {
                source_tables(&tokens)
            } else {
                Vec::new()
            };
            if column.data_type.is_nested() {
                nested_values(&record.parse().unwrap_or_default(), names, &mut others);
            }
            let mut texts = values_of(&tokens, names);
            if texts.is_empty() && others.is_empty() && !has_names {
                texts.extend(tokens.iter().map(String::as_str));
                others = cells(record);
            }
            texts.extend(others.iter().map(String::as_str));
            columns.push(Vec::from_iter(
                texts.into_iter().flat_map(|text| column.parse(text)),
            ));
        }
        columns
    }

    /// The values of each column's fields, at any depth of a JSON record.
    pub(crate) fn exactly(&self, record: &str) -> Vec<Vec<ArrayRef>> {
        let record: Value = record.parse().unwrap_or_default();
        let values = |column: &RecordColumn| {
            let mut fields = Vec::new();
            nested_values(&record, &column.names, &mut fields);
            let parse = |json: &String| match json.parse::<Value>() {
                Ok(Value::Null) => vec![new_null_array(&column.data_type, 1)],
                Ok(Value::String(text)) => column.parse(text.strip_prefix(MASKED).unwrap_or(&text)),
                _ => column.parse(json),
            };
            Vec::from_iter(fields.iter().flat_map(parse))
        };
        self.0.iter().map(values).collect()
    }

    /// Rows with all combinations of the columns' values. A column without values is NULL.
    pub(crate) fn combinations(&self, candidates: Vec<Vec<ArrayRef>>) -> Result<Vec<ArrayRef>> {
        let counts = candidates.iter().map(|values| values.len().max(1));
        let count = counts.fold(1, usize::saturating_mul).min(KEYS_MAX);
        let mut columns = Vec::new();
        let mut stride = 1_usize;
        for (column, values) in self.0.iter().zip(candidates) {
            if values.is_empty() {
                columns.push(new_null_array(&column.data_type, count));
                continue;
            }
            let picks = (0..count).map(|row| (row / stride % values.len()) as u32);
            let all = concat(&Vec::from_iter(values.iter().map(AsRef::as_ref)));
            let picked =
                all.and_then(|all| take(&all, &UInt32Array::from_iter_values(picks), None));
            columns.push(
                picked.map_err(|e| Error::internal("failed to combine values").with_source(e))?,
            );
            stride = stride.saturating_mul(values.len());
        }
        Ok(columns)
    }
}

impl RecordKeys {
    pub(crate) fn new(
        spec: &ResolvedSpec,
        layout: &TableLayout,
        hasher: KeyHasher,
    ) -> Result<Self> {
        let keys = layout.key_columns().filter(|_| layout.position.is_none());
        let fields =
            Vec::from_iter(keys.map(|key| Field::new(&key.name, key.data_type.clone(), true)));
        Ok(Self {
            values: RecordValues::new(spec, layout, &fields)?,
            hasher,
        })
    }

    /// The hashes of the keys that a record may name.
    pub(crate) fn of(&self, record: &str) -> Result<Vec<ErasedHash>> {
        let candidates = self.values.loosely(record);
        if candidates.is_empty() || candidates.iter().any(Vec::is_empty) {
            return Ok(Vec::new());
        }
        let keys = self.values.combinations(candidates)?;
        Ok(self.hasher.hashes(&keys)?.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Int64Array, StringArray};

    use super::*;

    fn is_about_the_key(record: &str) -> bool {
        let column = |(name, data_type): (&str, _)| RecordColumn {
            names: vec![name.to_owned()],
            data_type,
            reader: None,
        };
        let columns = [("id", DataType::Int64), ("city", DataType::Utf8)]
            .map(column)
            .to_vec();
        let keys = RecordKeys {
            values: RecordValues(columns),
            hasher: KeyHasher::new("table"),
        };
        let key: [ArrayRef; 2] = [
            Arc::new(Int64Array::from(vec![7])),
            Arc::new(StringArray::from(vec!["São Paulo"])),
        ];
        keys.of(record)
            .unwrap()
            .contains(&keys.hasher.hashes(&key).unwrap()[0].unwrap())
    }

    #[test]
    fn a_key_is_found_in_any_form_of_record() {
        for record in [
            r#"{"id": 7, "city": "São Paulo"}"#,
            r#"{"before": {"ID": "7", "city": "S\u00e3o Paulo"}, "after": {"id": 8, "city": "Lima"}}"#,
            r#"{"payload": "{\"id\": {\"long\": 7}, \"city\": \"São Paulo\"}"}"#,
            r#"{"id": 7, "city": "São Paulo", "note": "cut o"#,
            "7,São Paulo,too,many",
            r#""7,São Paulo""#,
        ] {
            assert!(is_about_the_key(record), "{record}");
        }
    }

    #[test]
    fn an_equal_value_in_another_field_is_not_the_key() {
        for record in [
            r#"{"id": 8, "seq": 7, "city": "São Paulo"}"#,
            r#"{"seq": 7, "city": "São Paulo"}"#,
            "",
        ] {
            assert!(!is_about_the_key(record), "{record}");
        }
    }
}
