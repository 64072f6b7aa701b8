//! Gives equal maps the same bytes, by sorting their entries.

use arrow::datatypes::DataType;
use datafusion_expr::Expr;

use super::kernel::{Body, Kernel};
use super::value::Value;

/// Whether a type has a map at any depth.
#[must_use]
pub fn has_map(data_type: &DataType) -> bool {
    match data_type {
        DataType::Map(..) => true,
        DataType::List(item) | DataType::LargeList(item) => has_map(item.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_map(field.data_type())),
        _ => false,
    }
}

/// The same value, with the entries of all its maps in the order of their keys.
#[must_use]
pub fn with_sorted_maps(value: Expr, data_type: DataType) -> Expr {
    let body = Body::Strict(|row| Ok(sorted(&row[0])));
    Kernel::call("sorted_maps", body, vec![value], data_type)
}

fn sorted(value: &Value) -> Value {
    match value {
        Value::List(items) => Value::List(items.iter().map(sorted).collect()),
        Value::Struct(fields) => Value::Struct(fields.iter().map(sorted).collect()),
        Value::Map(entries) => {
            let entries = entries
                .iter()
                .map(|(key, value)| (sorted(key), sorted(value)));
            let mut entries = Vec::from_iter(entries);
            entries.sort_by(|left, right| left.0.cmp(&right.0));
            Value::Map(entries)
        }
        other => other.clone(),
    }
}
