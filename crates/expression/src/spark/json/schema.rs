//! The types that Spark infers for JSON, in `schema_of_json` and in files.

use std::collections::BTreeMap;

use arrow::datatypes::DataType;
use datafusion_common::Result;
use tidegate_change::types::list_of;

use super::{Json, is_integer};
use crate::spark::cast::quoted;
use crate::spark::types::struct_of;
use crate::spark::value::invalid_value;

/// Numbers are in the order in which they widen.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::spark) enum Shape {
    #[default]
    Unknown,
    Boolean,
    Long,
    /// With this many digits.
    Decimal(usize),
    Double,
    Text,
    Array(Box<Shape>),
    Struct(BTreeMap<String, Shape>),
}

impl Shape {
    pub(in crate::spark) fn of(json: &Json<'_>) -> Self {
        match json {
            Json::Null => Self::Unknown,
            Json::Bool(_) => Self::Boolean,
            Json::Number(digits) if digits.parse::<i64>().is_ok() => Self::Long,
            Json::Number(digits) if is_integer(digits) && digits.len() <= 38 => {
                Self::Decimal(digits.trim_start_matches('-').len())
            }
            Json::Number(_) => Self::Double,
            Json::Text(text) if text.is_empty() => Self::Unknown,
            Json::Text(_) => Self::Text,
            Json::Array(items) => Self::Array(Box::new(
                items.iter().map(Self::of).fold(Self::Unknown, Self::join),
            )),
            Json::Object(members) => Self::Struct(
                members
                    .iter()
                    .map(|(name, own)| (name.to_string(), Self::of(own)))
                    .collect(),
            ),
        }
    }

    pub(in crate::spark) fn join(self, other: Self) -> Self {
        let is_number = |own: &Self| (Self::Long..=Self::Double).contains(own);
        match (self, other) {
            (Self::Unknown, own) | (own, Self::Unknown) => own,
            (Self::Array(one), Self::Array(other)) => Self::Array(Box::new(one.join(*other))),
            (Self::Struct(mut fields), Self::Struct(others)) => {
                for (name, other) in others {
                    let known = fields.entry(name).or_default();
                    *known = std::mem::take(known).join(other);
                }
                Self::Struct(fields)
            }
            (one, other) if one == other || (is_number(&one) && is_number(&other)) => {
                one.max(other)
            }
            _ => Self::Text,
        }
    }

    /// None for a struct without fields, which Spark omits.
    pub(in crate::spark) fn data_type(&self) -> Option<DataType> {
        Some(match self {
            Self::Unknown | Self::Text => DataType::Utf8,
            Self::Boolean => DataType::Boolean,
            Self::Long => DataType::Int64,
            Self::Decimal(digits) => DataType::Decimal128(*digits as u8, 0),
            Self::Double => DataType::Float64,
            Self::Array(item) => list_of(item.data_type()?),
            Self::Struct(fields) => {
                let typed = fields
                    .iter()
                    .filter_map(|(name, shape)| Some((name.as_str(), shape.data_type()?)));
                let mut typed = typed.peekable();
                typed.peek()?;
                struct_of(typed)
            }
        })
    }

    fn name(&self) -> String {
        match self {
            Self::Unknown | Self::Text => "STRING".to_owned(),
            Self::Boolean => "BOOLEAN".to_owned(),
            Self::Long => "BIGINT".to_owned(),
            Self::Decimal(digits) => format!("DECIMAL({digits},0)"),
            Self::Double => "DOUBLE".to_owned(),
            Self::Array(item) => format!("ARRAY<{}>", item.name()),
            Self::Struct(fields) => {
                let is_plain = |name: &str| {
                    name.starts_with(|c: char| !c.is_ascii_digit())
                        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                };
                let fields = fields.iter().map(|(name, own)| match is_plain(name) {
                    true => format!("{name}: {}", own.name()),
                    false => format!("`{}`: {}", name.replace('`', "``"), own.name()),
                });
                format!("STRUCT<{}>", Vec::from_iter(fields).join(", "))
            }
        }
    }
}

pub(in crate::spark) fn of(text: &str) -> Result<String> {
    let json = Json::parse(text)
        .ok_or_else(|| invalid_value(format!("expected JSON, found {}", quoted(text))))?;
    Ok(Shape::of(&json).name())
}
