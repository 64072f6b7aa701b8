//! Databricks' type names as the Arrow types that tables use.

use arrow::datatypes::{DataType, Field};
use datafusion::sql::sqlparser::ast::{ArrayElemTypeDef, DataType as SqlType, ExactNumberInfo};
use tidegate_change::{Result, types};

use super::Fragment;
use super::cursor::Cursor;
use crate::error::{invalid, unsupported};

pub(crate) fn arrow_type(sql: &SqlType) -> Result<DataType> {
    let name = match sql {
        SqlType::Array(ArrayElemTypeDef::AngleBracket(item)) => {
            return Ok(types::list_of(arrow_type(item)?));
        }
        SqlType::Map(key, value) => return Ok(types::map_of(arrow_type(key)?, arrow_type(value)?)),
        SqlType::Struct(members, _) => {
            let mut fields = Vec::new();
            for member in members {
                let name = member
                    .field_name
                    .as_ref()
                    .ok_or_else(|| invalid("a struct field needs a name"))?;
                fields.push(Field::new(
                    &name.value,
                    arrow_type(&member.field_type)?,
                    true,
                ));
            }
            return Ok(DataType::Struct(fields.into()));
        }
        SqlType::Decimal(digits) | SqlType::Dec(digits) | SqlType::Numeric(digits) => {
            match digits {
                ExactNumberInfo::None => "decimal(10,0)".to_owned(),
                ExactNumberInfo::Precision(precision) => format!("decimal({precision},0)"),
                ExactNumberInfo::PrecisionAndScale(precision, scale) => {
                    format!("decimal({precision},{scale})")
                }
            }
        }
        SqlType::Varchar(_) | SqlType::Char(_) | SqlType::Text => "string".to_owned(),
        SqlType::Real => "float".to_owned(),
        other => other.to_string(),
    };
    types::parse_type(&name).map_err(|_| unsupported(&format!("type {sql}")))
}

/// A type, or a list of columns such as `id INT, name STRING`, which is a struct.
pub(crate) fn parse_schema(text: &str) -> Result<DataType> {
    let parse =
        |text: &str| Cursor::new(Fragment::of(text)?.0).whole(|parser| parser.parse_data_type());
    let sql = parse(text).or_else(|_| parse(&format!("STRUCT<{text} >")));
    arrow_type(&sql.map_err(|error| error.context("invalid schema"))?)
}

/// The name that Databricks shows for a type.
pub(crate) fn sql_name(data_type: &DataType) -> Result<String> {
    Ok(match data_type {
        DataType::Int64 => "bigint".to_owned(),
        DataType::Int32 => "int".to_owned(),
        DataType::Int16 => "smallint".to_owned(),
        DataType::Int8 => "tinyint".to_owned(),
        other => types::type_name(other)?,
    })
}
