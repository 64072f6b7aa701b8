//! Iceberg schemas, from Arrow fields with ids.

use arrow::datatypes::{DataType, Field, Fields};
use serde_json::{Value, json};
use tidegate_change::{Error, Result, types};
use tidegate_delta::schema::FIELD_ID;

/// The `fields` of a schema or struct. All are optional, as in the Delta schema.
pub(crate) fn fields_json(fields: &Fields) -> Result<Vec<Value>> {
    let field = |field: &Field| {
        let kind = type_json(field.data_type())?;
        Ok(json!({"id": id_of(field)?, "name": field.name(), "required": false, "type": kind}))
    };
    fields.iter().map(|own| field(own)).collect()
}

pub(crate) fn id_of(field: &Field) -> Result<i32> {
    let id = field.metadata().get(FIELD_ID);
    id.and_then(|id| id.parse().ok())
        .ok_or_else(|| Error::internal(format!("field {} has no id", field.name())))
}

fn type_json(data_type: &DataType) -> Result<Value> {
    Ok(match data_type {
        DataType::Int8 | DataType::Int16 | DataType::Int32 => json!("int"),
        DataType::Timestamp(_, Some(_)) => json!("timestamptz"),
        DataType::Timestamp(_, None) => json!("timestamp"),
        DataType::Decimal128(precision, scale) => json!(format!("decimal({precision}, {scale})")),
        DataType::Struct(members) => json!({"type": "struct", "fields": fields_json(members)?}),
        DataType::List(element) => json!({
            "type": "list",
            "element-id": id_of(element)?,
            "element": type_json(element.data_type())?,
            "element-required": false,
        }),
        DataType::Map(entries, _) => {
            let pair = match entries.data_type() {
                DataType::Struct(pair) => pair.first().zip(pair.last()),
                _ => None,
            };
            let (key, value) = pair.ok_or_else(|| Error::internal("a map has no entries"))?;
            json!({
                "type": "map",
                "key-id": id_of(key)?,
                "key": type_json(key.data_type())?,
                "value-id": id_of(value)?,
                "value": type_json(value.data_type())?,
                "value-required": false,
            })
        }
        // The remaining types have the same names in both formats.
        other => json!(types::type_name(other)?),
    })
}
