//! Iceberg schemas, from Arrow fields with ids.

use std::collections::BTreeSet;

use arrow::datatypes::{DataType, Field, Fields};
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result, types};
use tidegate_delta::schema::FIELD_ID;

/// The `fields` of a schema or struct. All are optional, as in the Delta schema.
pub(crate) fn fields_json(fields: &Fields) -> Result<Vec<Value>> {
    let field = |field: &Field| {
        let kind = type_json(field.data_type())?;
        Ok(json!({"id": id_of(field)?, "name": field.name(), "required": false, "type": kind}))
    };
    fields.iter().map(|own| field(own)).collect()
}

/// Iceberg names a nested field by its dotted path, and readers reject a schema in which two fields have one name.
pub(crate) fn require_distinct_names(fields: &Fields) -> Result<()> {
    let mut names = BTreeSet::new();
    let mut waiting: Vec<_> = fields.iter().map(|own| (own.name().clone(), own)).collect();
    while let Some((name, field)) = waiting.pop() {
        let data_type = match field.data_type() {
            DataType::Map(entries, _) => entries.data_type(),
            other => other,
        };
        let parts = match data_type {
            DataType::Struct(members) => members.as_ref(),
            DataType::List(element) => std::slice::from_ref(element),
            _ => &[],
        };
        waiting.extend(
            parts
                .iter()
                .map(|own| (format!("{name}.{}", own.name()), own)),
        );
        if let Some(name) = names.replace(name) {
            let message = format!(
                "Iceberg cannot tell the column {name} from the nested field with that path"
            );
            return Err(Error::new(Code::Unsupported, message).with_hint("rename the column"));
        }
    }
    Ok(())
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
