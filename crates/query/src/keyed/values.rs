//! Keys as users write them.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use serde_json::Value;
use tidegate_change::{Code, Error, Result, json, types};

/// Keys as rows of the key `columns`. A key is an object by column name, an array in the order of the columns, or the
/// bare value of a single column.
///
/// # Errors
/// `INVALID_ARGUMENT`, with the position of the key but without its value.
pub fn key_rows(columns: &SchemaRef, keys: &[Value]) -> Result<RecordBatch> {
    let fields = columns.fields();
    let invalid = |position: usize, expected: String| {
        let message = format!("invalid key: expected {expected}");
        let error = Error::new(Code::InvalidArgument, message);
        match keys.len() {
            1 => error,
            count => error.context(format!("key {} of {count}", position + 1)),
        }
    };

    let mut cells = vec![Vec::with_capacity(keys.len()); fields.len()];
    for (position, key) in keys.iter().enumerate() {
        let values: Vec<&Value> = match key {
            Value::Object(named) if named.len() == fields.len() => fields
                .iter()
                .filter_map(|field| named.get(field.name()))
                .collect(),
            Value::Object(_) => Vec::new(),
            Value::Array(values) => values.iter().collect(),
            value => vec![value],
        };
        if values.len() != fields.len() || values.iter().any(|value| value.is_null()) {
            let names = Vec::from_iter(fields.iter().map(|field| field.name().as_str()));
            let expected = format!("a JSON object with values for {}", names.join(", "));
            return Err(invalid(position, expected));
        }
        for (column, value) in cells.iter_mut().zip(values) {
            column.push(Some(value));
        }
    }

    let mut arrays = Vec::with_capacity(fields.len());
    for (field, values) in fields.iter().zip(&cells) {
        let parse = |values: &[Option<&Value>]| {
            let array = json::array(field.data_type(), values).ok();
            array.filter(|array| array.null_count() == 0)
        };
        let Some(array) = parse(values) else {
            let position = values.chunks(1).position(|value| parse(value).is_none());
            let type_name = types::type_name(field.data_type())?;
            let expected = format!("a value of type {type_name} for {}", field.name());
            return Err(invalid(position.unwrap_or_default(), expected));
        };
        arrays.push(array);
    }
    RecordBatch::try_new(Arc::clone(columns), arrays).map_err(super::arrow_error)
}
