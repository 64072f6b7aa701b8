//! Lets a `transform` compute with the numbers that events carry as text.
//!
//! The query gets each of them as the first decimal type that holds the values of the batch. So the type of a result such
//! as `price * quantity` varies, and it becomes text again, for which the table chooses a decimal as for any other number.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::compute::take;
use arrow::datatypes::{DataType, Field, Schema};
use tidegate_capture::Layout;
use tidegate_change::numbers::{self, NonNumbers, NumberDigits};
use tidegate_change::{Code, Error, Result};
use tidegate_stream::staging::failed;

use super::copied_columns::{computes_with, copied_columns};

#[derive(Clone, Debug, Default)]
pub(super) struct TransformNumbers {
    /// The numbers that the query does not merely pass on, each with its name in the source.
    inputs: BTreeMap<String, String>,
    /// The results that copy one of those, and keep its spelling.
    copies: BTreeMap<String, String>,
    /// All results whose type depends on them, each with the source's column by which settings find it.
    pub(super) results: BTreeMap<String, String>,
}

impl TransformNumbers {
    /// `is_text` says whether a setting makes a column of the source a string.
    pub(super) fn of(sql: &str, input: &Layout, is_text: impl Fn(&str) -> bool) -> Self {
        let mut inputs = input.numbers.clone();
        inputs.retain(|field, column| computes_with(sql, field) && !is_text(column));
        let fields = BTreeMap::from_iter(inputs.keys().map(|field| (field.clone(), field.clone())));
        Self {
            copies: copied_columns(sql, &fields),
            inputs,
            results: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.inputs.is_empty()
    }

    /// Finds the results by comparing the query's columns for narrow and for wide decimals.
    pub(super) fn find_results(&mut self, narrow: &Schema, wide: &Schema) {
        for (narrow, wide) in narrow.fields().iter().zip(wide.fields()) {
            let varies = narrow != wide && numbers::has_decimals(narrow.data_type());
            let column = match self.copies.get(narrow.name()) {
                Some(field) => self.inputs.get(field),
                None => self.inputs.values().next(),
            };
            if let Some(column) = column.filter(|_| varies) {
                self.results.insert(narrow.name().clone(), column.clone());
            }
        }
    }

    /// The rows that the query reads.
    pub(super) fn to_decimals(
        &self,
        rows: &RecordBatch,
        preferred: &[DataType],
    ) -> Result<RecordBatch> {
        replace_columns(rows, &self.inputs, |field, values| {
            let mut digits = NumberDigits::default();
            digits.add_values(values)?;
            let element = digits.decimal(preferred).ok_or_else(|| no_decimal(field))?;
            let data_type = numbers::with_element_type(values.data_type(), element);
            numbers::convert(values, &data_type, NonNumbers::Keep)?.ok_or_else(|| no_decimal(field))
        })
    }

    /// The query's rows with text again. `origins` has the position of each among the events.
    pub(super) fn to_text(
        &self,
        rows: &RecordBatch,
        events: &RecordBatch,
        origins: &Int64Array,
    ) -> Result<RecordBatch> {
        replace_columns(rows, &self.results, |result, values| {
            let copied = self.copies.get(result);
            match copied.and_then(|field| events.column_by_name(field)) {
                Some(texts) => take(texts, origins, None).map_err(failed),
                None => numbers::to_text(values, NonNumbers::Keep),
            }
        })
    }
}

fn no_decimal(field: &str) -> Error {
    let message = format!(
        "transform: column {field}: no decimal type holds the values that it computes with"
    );
    Error::new(Code::InvalidValue, message)
        .with_hint("make the column a string with the `numeric` setting, and cast it in the query")
}

fn replace_columns(
    rows: &RecordBatch,
    names: &BTreeMap<String, String>,
    replace: impl Fn(&str, &ArrayRef) -> Result<ArrayRef>,
) -> Result<RecordBatch> {
    if names.is_empty() {
        return Ok(rows.clone());
    }
    let mut fields = rows.schema_ref().fields().to_vec();
    let mut columns = rows.columns().to_vec();
    for (field, values) in fields.iter_mut().zip(&mut columns) {
        if names.contains_key(field.name()) {
            *values = replace(field.name(), values)?;
            let is_decimal = numbers::has_decimals(values.data_type());
            let mark = is_decimal.then(|| (numbers::EXACT_FIELD.to_owned(), String::new()));
            let typed = Field::new(field.name(), values.data_type().clone(), true);
            *field = Arc::new(typed.with_metadata(HashMap::from_iter(mark)));
        }
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).map_err(failed)
}
