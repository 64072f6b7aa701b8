//! Marks the mirrored columns whose stored text compares differently from their values in the source database.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};

use super::TableSpec;
use crate::{Digest, numbers, types};

/// One way in which a database does not compare a column by the bytes of its text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TextComparison {
    /// A number, which may be written as `1.0` in one row and as `1.00` in another.
    Number,
    /// A number with the same scale in all rows.
    FixedScaleNumber,
    /// Case is ignored, and perhaps accents.
    IgnoresCase,
    /// Trailing spaces are ignored.
    IgnoresTrailingSpaces,
    /// All values are padded to this length, and the padding is ignored.
    Padded(usize),
    /// Only the order differs: it is that of a language.
    LocaleOrder,
    /// Only the order differs: it is that of the type's declaration.
    DeclaredOrder,
    /// A MySQL `enum` or `set`, with the digests of its first labels. A label also equals other spellings.
    Labels(Vec<String>),
    /// A UUID, which a constant may spell in other ways.
    Uuid,
    /// A time of day, which a constant may spell in other ways.
    TimeOfDay,
    /// Another type, whose values have one stored spelling each, such as `inet`.
    CanonicalValue,
    /// Another type, such as `interval`, in which `1 day` equals `24 hours`.
    Value,
}

/// The marks of some columns, by name.
pub type TextComparisons = BTreeMap<String, BTreeSet<TextComparison>>;

impl TextComparison {
    /// Whether it marks a number that its database gives no Delta type.
    #[must_use]
    pub fn is_number(&self) -> bool {
        matches!(self, Self::Number | Self::FixedScaleNumber)
    }

    /// Identifies a label without quoting it, because it is also a value of rows.
    #[must_use]
    pub fn label_digest(label: &str) -> String {
        Digest::of(label.as_bytes()).to_hex()[..8].to_owned()
    }

    /// Returns the column whose marks a table property holds, if it is such a property.
    #[must_use]
    pub fn column_of(property: &str) -> Option<&str> {
        property
            .strip_prefix("column.")?
            .strip_suffix(".comparesAs")
    }
}

impl TableSpec {
    /// Reads the marks of the table's columns. Properties are free-form, so one with another value marks nothing.
    #[must_use]
    pub fn text_comparisons(&self) -> TextComparisons {
        let marked = self.properties.iter().filter_map(|(property, value)| {
            let column = TextComparison::column_of(property)?;
            Some((column.to_owned(), serde_json::from_str(value).ok()?))
        });
        marked.collect()
    }

    /// Whether a column is marked as a number that its database gives no Delta type. It keeps that mark as a decimal.
    #[must_use]
    pub fn marks_number(&self, column: &str) -> bool {
        let marks = self.text_comparisons().remove(column).unwrap_or_default();
        marks.iter().any(TextComparison::is_number)
    }

    /// Marks a column as such a number.
    pub fn mark_number(&mut self, column: &str) {
        if !self.marks_number(column) {
            let mut marks = self.text_comparisons();
            let own = marks.entry(column.to_owned()).or_default();
            own.insert(TextComparison::Number);
            self.set_text_comparisons(&marks);
        }
    }

    /// Whether a change of type converts such a number. All files are then rewritten, and every value must fit (R-E2).
    #[must_use]
    pub fn converts_number(&self, column: &str, from: &DataType, to: &DataType) -> bool {
        from != to
            && types::change_leaves(from, to, numbers::is_conversion) == *to
            && self.marks_number(column)
    }

    /// Replaces the marks of all columns.
    pub fn set_text_comparisons(&mut self, columns: &TextComparisons) {
        self.properties
            .retain(|property, _| TextComparison::column_of(property).is_none());
        for (column, marks) in columns {
            let value = serde_json::json!(marks).to_string();
            self.properties
                .insert(format!("column.{column}.comparesAs"), value);
        }
    }
}
