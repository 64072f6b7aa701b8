//! Databricks' type names as the Arrow types that tables use.

use arrow::datatypes::{DataType, Field};
use datafusion_sql::sqlparser::ast::{ArrayElemTypeDef, DataType as SqlType, ExactNumberInfo};
use datafusion_sql::sqlparser::parser::Parser;
use datafusion_sql::sqlparser::tokenizer::Token;
use tidegate_change::{Code, Error, Result, types};

use super::{Databricks, tokenize};

/// Most nested types in a schema. The parser recurses over them.
const NESTED_TYPES_MAX: usize = 500;

/// The Arrow type for a SQL type.
///
/// # Errors
/// `UNSUPPORTED` if tables have no such type.
pub fn arrow_type(sql: &SqlType) -> Result<DataType> {
    let name = match sql {
        SqlType::Array(ArrayElemTypeDef::AngleBracket(item)) => {
            return Ok(types::list_of(arrow_type(item)?));
        }
        SqlType::Map(key, value, _) => {
            return Ok(types::map_of(arrow_type(key)?, arrow_type(value)?));
        }
        SqlType::Struct(members, _) => {
            let mut fields = Vec::new();
            for member in members {
                let name = member.field_name.as_ref().ok_or_else(|| {
                    Error::new(Code::InvalidExpression, "a struct field needs a name")
                })?;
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
        SqlType::Custom(name, _) if name.to_string().eq_ignore_ascii_case("timestamp_ltz") => {
            "timestamp".to_owned()
        }
        SqlType::Real => "float".to_owned(),
        other => other.to_string(),
    };
    types::parse_sql_type(&name)
        .map_err(|_| Error::new(Code::Unsupported, format!("type {sql} is not supported")))
}

/// Parses a type, or a list of columns such as `id INT, name STRING`, which is a struct.
///
/// # Errors
/// `INVALID_EXPRESSION` or `UNSUPPORTED`.
pub fn parse_schema(text: &str) -> Result<DataType> {
    let invalid = |cause: &dyn std::fmt::Display| {
        Error::new(Code::InvalidExpression, format!("invalid schema: {cause}"))
    };
    let parse = |text: &str| {
        let tokens = tokenize(text).map_err(|error| invalid(&error))?;
        if tokens
            .iter()
            .filter(|token| token.token == Token::Lt)
            .count()
            > NESTED_TYPES_MAX
        {
            return Err(invalid(&"too many nested types"));
        }
        let mut parser = Parser::new(&Databricks).with_tokens_with_locations(tokens);
        let parsed = parser
            .parse_data_type()
            .and_then(|parsed| parser.expect_token(&Token::EOF).map(|_| parsed));
        parsed.map_err(|error| invalid(&error))
    };
    arrow_type(&parse(text).or_else(|_| parse(&format!("STRUCT<{text} >")))?)
}
