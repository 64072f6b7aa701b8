//! Builds the [`ORIGINALS`](super::source_types::ORIGINALS) column, so that a filter sees the source's own values.

use std::sync::Arc;

use arrow::array::{ArrayRef, StringBuilder};
use arrow::datatypes::{DataType, Field};

use crate::{Cell, Layout};

pub(super) struct Originals {
    /// The columns that the filter reads, with their positions.
    fields: Vec<(usize, Field)>,
    values: StringBuilder,
}

/// Whether a number, or an array of them, has more fraction digits than its type.
fn is_rounded(text: &str, data_type: &DataType) -> bool {
    match data_type {
        DataType::List(element) => is_rounded(text, element.data_type()),
        DataType::Decimal128(_, scale) => text.split('.').skip(1).any(|fraction| {
            let digits = fraction.bytes().take_while(u8::is_ascii_digit);
            digits.count() > usize::from(scale.unsigned_abs())
        }),
        _ => false,
    }
}

impl Originals {
    pub(super) fn of(layout: &Layout) -> Option<Self> {
        let columns = &layout.filter.as_ref()?.columns;
        let fields = layout.fields.iter().cloned().enumerate();
        Some(Self {
            fields: fields
                .filter(|(_, field)| columns.contains_key(field.name()))
                .collect(),
            values: StringBuilder::new(),
        })
    }

    pub(super) fn push(&mut self, row: &[Cell<'_>], unrepresentable: &[&str]) {
        let mut texts = serde_json::Map::new();
        for (position, field) in &self.fields {
            if let Some(cell @ (Cell::Text(text) | Cell::InvalidDate(text))) = row.get(*position)
                && (unrepresentable.contains(&field.name().as_str())
                    || cell.is_substituted(field.data_type())
                    || is_rounded(text, field.data_type()))
            {
                texts.insert(field.name().clone(), (*text).into());
            }
        }
        let object = (!texts.is_empty()).then(|| serde_json::Value::Object(texts).to_string());
        self.values.append_option(object);
    }

    pub(super) fn finish(&mut self) -> ArrayRef {
        Arc::new(self.values.finish())
    }
}
