//! Databricks' type names as the Arrow types that tables use.

use arrow::datatypes::DataType;
use tidegate_change::{Result, types};
pub(crate) use tidegate_expression::spark::syntax::{arrow_type, parse_schema};

/// The name that Databricks shows for a type.
pub(crate) fn sql_name(data_type: &DataType) -> Result<String> {
    Ok(match data_type {
        DataType::Int64 => "bigint".to_owned(),
        DataType::Int32 => "int".to_owned(),
        DataType::Int16 => "smallint".to_owned(),
        DataType::Int8 => "tinyint".to_owned(),
        other => types::sql_type_name(other)?,
    })
}
