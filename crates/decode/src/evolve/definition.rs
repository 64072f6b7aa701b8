//! What a column definition in `ADD` or `MODIFY` does to existing rows.

use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::ddl_tokens::{Cursor, Token};
use tidegate_change::json;

/// Types that every connector sends as a plain number, and as text. Some send `tinyint(1)` as a boolean.
const INTEGERS: [&str; 5] = ["smallint", "mediumint", "int", "integer", "bigint"];
const TEXTS: [&str; 11] = [
    "char",
    "nchar",
    "varchar",
    "nvarchar",
    "varchar2",
    "nvarchar2",
    "tinytext",
    "text",
    "mediumtext",
    "longtext",
    "enum",
];

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Family {
    Integer,
    Text,
    Other,
}

/// The new type of a column.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retyped(Family);

impl Retyped {
    /// Reads what follows a column's name. None for a type that neither rounds nor converts.
    pub(super) fn of(definition: Cursor<'_>) -> Option<Self> {
        let starts = |words: &str| { definition }.take_phrase(words);
        let rounding = [
            "decimal",
            "numeric",
            "number",
            "float",
            "date",
            "datetime",
            "timestamp",
            "time",
        ];
        let families = [
            (&INTEGERS[..], Family::Integer),
            (&TEXTS[..], Family::Text),
            (&rounding[..], Family::Other),
        ];
        let found = families
            .into_iter()
            .find(|(names, _)| names.iter().any(|name| starts(name)));
        found.map(|(_, family)| Self(family))
    }

    /// Whether the source may have changed the values that a column of this type has.
    pub(super) fn may_convert(self, stored: &DataType) -> bool {
        match self.0 {
            Family::Integer => !stored.is_integer(),
            Family::Text => *stored != DataType::Utf8,
            Family::Other => true,
        }
    }
}

/// A value other than NULL in the rows that predate a column.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fill {
    family: Family,
    /// None if the database computes it.
    pub literal: Option<String>,
    pub is_nullable: bool,
}

impl Fill {
    /// Reads what follows a column's name. None if existing rows get NULL.
    pub(super) fn of(definition: Cursor<'_>) -> Option<Self> {
        let starts = |words: &str| { definition }.take_phrase(words);
        let has = |words: &str| { definition }.skip_past(words);
        let family = if INTEGERS.into_iter().any(starts) && !(starts("bigint") && has("unsigned")) {
            Family::Integer
        } else if TEXTS.into_iter().any(starts) {
            Family::Text
        } else {
            Family::Other
        };
        let (mut rest, is_nullable) = (definition, !has("not null"));
        let literal = if starts("serial") || has("auto_increment") || has("as") {
            None
        } else if rest.skip_past("default") {
            rest.take_phrase("on null");
            if rest.take("null") {
                return None;
            }
            literal(rest)
        } else if is_nullable {
            return None;
        } else {
            // MySQL's implicit defaults.
            match family {
                Family::Integer => Some("0".to_owned()),
                Family::Text if !starts("enum") => Some(String::new()),
                Family::Text | Family::Other => None,
            }
        };
        // Oracle's empty string is NULL.
        let is_null = literal.as_deref() == Some("") && (starts("varchar2") || starts("nvarchar2"));
        (!is_null).then_some(Self {
            family,
            literal,
            is_nullable,
        })
    }

    /// The type of a column that holds the field however the connector sends it.
    pub(super) fn data_type(&self) -> Option<DataType> {
        match self.family {
            Family::Integer => Some(DataType::Int64),
            Family::Text => Some(DataType::Utf8),
            Family::Other => None,
        }
    }

    /// The value as the default of a column of this type, if it is certain.
    pub(super) fn value(&self, data_type: &DataType) -> Option<Value> {
        let literal = self.literal.as_deref()?;
        let value = match data_type {
            DataType::Utf8 if self.family == Family::Text => literal.into(),
            DataType::Date32 => literal.into(),
            DataType::Boolean => (literal != "0").into(),
            _ if data_type.is_numeric() => Value::Number(literal.parse().ok()?),
            _ => return None,
        };
        json::scalar(data_type, &value).is_ok().then_some(value)
    }
}

/// A string, number or boolean that no operator follows.
fn literal(mut tokens: Cursor<'_>) -> Option<String> {
    let sign = if tokens.take_symbol('-') { "-" } else { "" };
    let (text, rest) = match tokens.0 {
        [Token::Literal(Some(text)) | Token::Quoted(text), rest @ ..] => (text.clone(), rest),
        [
            Token::Number(whole),
            Token::Symbol('.'),
            Token::Number(part) | Token::Word(part),
            rest @ ..,
        ] => (format!("{whole}.{part}"), rest),
        [Token::Number(number), rest @ ..] => (number.clone(), rest),
        [Token::Word(word), rest @ ..] => {
            let value: bool = word.to_ascii_lowercase().parse().ok()?;
            (u8::from(value).to_string(), rest)
        }
        _ => return None,
    };
    // Whether a backslash escapes depends on the database and its settings.
    let is_whole = matches!(rest, [] | [Token::Word(_) | Token::Symbol(')'), ..]);
    (is_whole && !text.contains('\\')).then(|| format!("{sign}{text}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidegate_change::ddl_tokens::{Dialect, split};

    use super::*;

    #[test]
    fn only_certain_values_become_defaults() {
        use DataType::{Boolean, Float64, Int64, Utf8};
        for (definition, data_type, expected) in [
            ("int", Int64, None),
            ("int DEFAULT NULL COMMENT 'default 1'", Int64, None),
            ("int NOT NULL", Int64, Some(Some(json!(0)))),
            ("int DEFAULT '5' AFTER a", Int64, Some(Some(json!(5)))),
            ("double DEFAULT -1.5", Float64, Some(Some(json!(-1.5)))),
            ("bool DEFAULT FALSE", Boolean, Some(Some(json!(false)))),
            ("char(4) DEFAULT 'it''s'", Utf8, Some(Some(json!("it's")))),
            ("char(4) DEFAULT 'é'", Utf8, Some(Some(json!("é")))),
            ("char(4) DEFAULT \"a\"", Utf8, Some(Some(json!("a")))),
            ("char(4) DEFAULT 'a\\nb'", Utf8, Some(None)),
            ("decimal(5,2) DEFAULT 1.5", Utf8, Some(None)),
            ("int DEFAULT 1 + 1", Int64, Some(None)),
            ("int AS (a * 2)", Int64, Some(None)),
            ("datetime DEFAULT CURRENT_TIMESTAMP", Int64, Some(None)),
        ] {
            let fill = Fill::of(Cursor(&split(definition, Dialect::Unknown)));
            let value = fill.map(|fill| fill.value(&data_type));
            assert_eq!(value, expected, "{definition}");
        }
    }
}
