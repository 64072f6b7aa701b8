//! `from_json`, `to_json` and `get_json_object`. As in Spark, malformed JSON yields NULL.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, StringArray, StringBuilder};
use arrow::datatypes::DataType;
use serde_json::Value;
use tidegate_change::{Error, Result, json};

use super::{convert, table_type};
use crate::error::{from_arrow, unsupported};

fn strings(values: &ArrayRef) -> Result<StringArray> {
    Ok(convert(values, &DataType::Utf8, false)
        .map_err(from_arrow)?
        .as_string()
        .clone())
}

fn parse(text: Option<&str>) -> Value {
    text.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

pub(super) fn from_json(texts: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    let mut values: Vec<Value> = strings(texts)?.iter().map(parse).collect();
    let build = |values: &[Value]| json::array(to, &values.iter().map(Some).collect::<Vec<_>>());
    if let Ok(array) = build(&values) {
        return Ok(array);
    }
    values.iter_mut().for_each(|value| clear_misfits(value, to));
    build(&values).map_err(|_| Error::internal("failed to build the result of from_json"))
}

/// Replaces the fields that do not fit their type by NULL.
fn clear_misfits(value: &mut Value, to: &DataType) {
    match (value, to) {
        (Value::Object(object), DataType::Struct(fields)) => object.retain(|name, member| {
            let field = fields
                .find(name)
                .inspect(|(_, field)| clear_misfits(member, field.data_type()));
            field.is_some()
        }),
        (Value::Array(items), DataType::List(item)) => items
            .iter_mut()
            .for_each(|value| clear_misfits(value, item.data_type())),
        (value, _) => {
            if json::array(to, &[Some(value)]).is_err() {
                *value = Value::Null;
            }
        }
    }
}

pub(super) fn to_json(values: &ArrayRef) -> Result<ArrayRef> {
    let values = convert(values, &table_type(values.data_type()), false).map_err(from_arrow)?;
    let encoder = json::Encoder::new(&values)?;
    let (mut texts, mut text) = (StringBuilder::new(), Vec::new());
    for row in 0..values.len() {
        text.clear();
        encoder.write(row, &mut text);
        texts.append_option(values.is_valid(row).then(|| String::from_utf8_lossy(&text)));
    }
    Ok(Arc::new(texts.finish()))
}

pub(super) fn get_object(texts: &ArrayRef, paths: &ArrayRef) -> Result<ArrayRef> {
    let mut found = StringBuilder::new();
    for (text, path) in strings(texts)?.iter().zip(&strings(paths)?) {
        if path.is_some_and(|path| path.contains(['*', '\''])) {
            return Err(unsupported(
                "a wildcard or a quoted name in the path of get_json_object",
            ));
        }
        let document = parse(text);
        let pointer = |path: &str| {
            path.replace('~', "~0")
                .replace('/', "~1")
                .replace(['.', '['], "/")
                .replace(']', "")
        };
        match path.and_then(|path| document.pointer(&pointer(path.strip_prefix('$')?))) {
            None | Some(Value::Null) => found.append_null(),
            Some(Value::String(text)) => found.append_value(text),
            Some(other) => found.append_value(other.to_string()),
        }
    }
    Ok(Arc::new(found.finish()))
}
