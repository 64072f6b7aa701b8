//! The columns and the key that a source table gives its target.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use tidegate_change::capture::ROW_ID;
use tidegate_change::spec::TextComparisons;

use super::source_types::FilterTypes;

/// `schema.table`, as `match` sees it. A dot within a name would be taken for a separator.
#[must_use]
pub fn source_name(schema: &str, table: &str) -> String {
    [schema, table].map(|part| part.replace('.', "_")).join(".")
}

/// A source table in Delta's types.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The source's name, as `match` sees it.
    pub source: String,
    /// The source's columns, followed by a row id if it has no key.
    pub fields: Vec<Field>,
    /// The positions of the target's key among the fields.
    pub key_positions: Vec<usize>,
    /// Whether the source identifies rows by a key.
    pub has_key: bool,
    /// What the target's filter needs to know about the source's types, if anything.
    pub filter: Option<Arc<FilterTypes>>,
    /// The marks of its text columns. They are set only to define a table, because a change of them needs no copy.
    pub text_comparisons: TextComparisons,
    /// The text fields that hold numbers, each with the name of its column in the source. A table stores them as
    /// decimals whose type follows the values.
    pub numbers: BTreeMap<String, String>,
}

impl Layout {
    /// Adds a row id if `key_positions` is empty.
    #[must_use]
    pub fn new(source: String, mut fields: Vec<Field>, mut key_positions: Vec<usize>) -> Self {
        let has_key = !key_positions.is_empty();
        if !has_key {
            let mut name = ROW_ID.to_owned();
            while (fields.iter()).any(|own| own.name().eq_ignore_ascii_case(&name)) {
                name.push('_');
            }
            key_positions.push(fields.len());
            fields.push(Field::new(name, DataType::Utf8, true));
        }
        Self {
            source,
            fields,
            key_positions,
            has_key,
            filter: None,
            text_comparisons: TextComparisons::new(),
            numbers: BTreeMap::new(),
        }
    }

    /// Records which of the source's columns are [`Self::numbers`].
    #[must_use]
    pub fn with_numbers<'a>(mut self, names: impl Iterator<Item = &'a String>) -> Self {
        self.numbers = names.map(|name| (name.clone(), name.clone())).collect();
        self
    }

    /// The fields without the row id.
    #[must_use]
    pub fn source_fields(&self) -> &[Field] {
        &self.fields[..self.fields.len() - usize::from(!self.has_key)]
    }

    /// The key columns of the target table.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        let keys = self.key_positions.iter();
        keys.filter_map(|at| Some(self.fields.get(*at)?.name().clone()))
            .collect()
    }
}
