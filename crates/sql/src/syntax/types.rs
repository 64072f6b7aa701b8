//! Databricks' type names as the Arrow types that tables use.

use arrow::datatypes::DataType;
use tidegate_change::Result;
pub(crate) use tidegate_change::types::sql_name;
pub(crate) use tidegate_expression::spark::syntax::{arrow_type, parse_schema};

use super::quote_name;

/// Unlike `sql_name`, this quotes the fields of structs.
pub(crate) fn type_sql(data_type: &DataType) -> Result<String> {
    Ok(match data_type {
        DataType::List(item) => format!("array<{}>", type_sql(item.data_type())?),
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(pair) => {
                let types = pair.iter().map(|field| type_sql(field.data_type()));
                format!("map<{}>", types.collect::<Result<Vec<_>>>()?.join(", "))
            }
            _ => sql_name(data_type)?,
        },
        DataType::Struct(fields) => {
            let mut members = Vec::new();
            for field in fields {
                members.push(format!(
                    "{}: {}",
                    quote_name(field.name()),
                    type_sql(field.data_type())?
                ));
            }
            format!("struct<{}>", members.join(", "))
        }
        other => sql_name(other)?,
    })
}
