//! The numbers that events carry as text, and that a table stores as decimals.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Schema};
use futures::StreamExt;
use tidegate_capture::Layout;
use tidegate_change::numbers::{self, NonNumbers, NumberDigits};
use tidegate_change::spec::{OnUnrepresentable, ResolvedSpec, TableMode};
use tidegate_change::{Code, Error, Result};
use tidegate_query::Rows;
use tidegate_stream::staging::failed;

use super::renamed;

/// The digits of some fields, by name.
pub(crate) type FieldDigits = BTreeMap<String, NumberDigits>;

/// Counts the digits of those fields that the rows have.
pub(crate) fn add_digits(
    digits: &mut FieldDigits,
    fields: &[String],
    rows: &RecordBatch,
) -> Result<()> {
    for field in fields {
        if let Some(values) = rows.column_by_name(field) {
            digits
                .entry(field.clone())
                .or_default()
                .add_values(values)?;
        }
    }
    Ok(())
}

#[derive(Clone, Debug)]
struct ComparedNumber {
    position: usize,
    stored: DataType,
    others: NonNumbers,
}

/// The columns of a comparison that are compared by value.
///
/// Both sides become the shortest text of their numbers. A value that the column cannot hold yet then simply differs,
/// and the column may change its type between two reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct ComparedNumbers(Vec<ComparedNumber>);

impl ComparedNumbers {
    /// `fields` are the source's names of the compared columns, in their order.
    pub(crate) fn of(resolved: &ResolvedSpec, layout: &Layout, fields: &[String]) -> Result<Self> {
        let spec = &resolved.spec;
        let stores_nulls = spec.on_unrepresentable == Some(OnUnrepresentable::Null);
        let mut compared = Vec::new();
        for (position, field) in fields.iter().enumerate() {
            let known = resolved.column(renamed(spec, field));
            let Some(known) = known.filter(|_| layout.numbers.contains_key(field)) else {
                continue;
            };
            let stored = known.column.data_type()?;
            let is_decimal = numbers::has_decimals(&stored);
            let others = if is_decimal && stores_nulls {
                NonNumbers::Null
            } else {
                NonNumbers::Keep
            };
            // Nothing restores the source's spelling in an append table whose decimals became text.
            if is_decimal || spec.mode == TableMode::Append {
                compared.push(ComparedNumber {
                    position,
                    stored,
                    others,
                });
            }
        }
        Ok(Self(compared))
    }

    /// The rows of either side, with their numbers as text.
    pub(crate) fn to_text(&self, rows: Rows) -> Rows {
        self.with_stored_keys(rows, 0)
    }

    /// The same, except that the first `keys` columns get the table's types, in which erased keys are hashed.
    pub(crate) fn with_stored_keys(&self, rows: Rows, keys: usize) -> Rows {
        let mut fields =
            Vec::from_iter(rows.schema().fields().iter().map(|field| (**field).clone()));
        let mut compared = self.0.clone();
        compared.retain(|number| number.position < fields.len());
        if compared.is_empty() {
            return rows;
        }
        for number in &compared {
            fields[number.position].set_data_type(if number.position < keys {
                number.stored.clone()
            } else {
                numbers::with_element_type(&number.stored, DataType::Utf8)
            });
        }

        let schema = Arc::new(Schema::new(fields));
        let output = Arc::clone(&schema);
        let convert = move |batch: Result<RecordBatch>| {
            let mut columns: Vec<ArrayRef> = batch?.columns().to_vec();
            for number in &compared {
                let field = output.field(number.position);
                let values = &mut columns[number.position];
                *values = numbers::convert(values, field.data_type(), number.others)?.ok_or_else(
                    || {
                        let message = format!(
                            "the source has a key that column {} cannot hold",
                            field.name()
                        );
                        Error::new(Code::TableDiffers, message)
                    },
                )?;
            }
            RecordBatch::try_new(Arc::clone(&output), columns).map_err(failed)
        };
        Rows::new(schema, rows.into_stream().map(convert))
    }
}
