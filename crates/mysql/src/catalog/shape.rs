//! What is stored about a source table, and the Delta types of its columns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};
use serde::{Deserialize, Serialize};
use tidegate_capture::{FilterTypes, Layout, source_name};
use tidegate_change::{Code, Error, Result, types};

use crate::wire::identifier;
use crate::wire::printable_statement;

/// How the values of a column are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Integer {
        bytes: usize,
        is_unsigned: bool,
    },
    Year,
    Float,
    Double,
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// `bit(1)`.
    Boolean,
    Date,
    Datetime,
    Timestamp,
    Time {
        digits: usize,
    },
    Json,
    /// An enum or a set.
    Labels,
    /// MariaDB's `uuid`.
    Uuid,
    /// MariaDB's `inet4` or `inet6`.
    Inet,
    Text,
    Binary,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Column {
    pub(crate) name: String,
    /// As in `SHOW COLUMNS`, such as `int unsigned`.
    #[serde(rename = "type")]
    pub(crate) type_text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) charset: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_required: bool,
    /// If the server computes its values: a hash of how.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<u32>,
}

/// The definition of a source table at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    pub(crate) database: String,
    pub(crate) name: String,
    pub(crate) columns: Vec<Column>,
    /// The positions of the primary key's columns.
    pub(crate) key: Vec<usize>,
    /// Whether no index supplies the order of the key: it has prefixes or descending parts, or was chosen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unordered: bool,
    /// Whether MariaDB keeps the earlier versions of its rows in it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_versioned: bool,
    /// What its target's filter compares by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<Arc<FilterTypes>>,
    /// The precision and scale that a setting gives some of its decimals of more than 38 digits.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) decimals: BTreeMap<String, (u8, u8)>,
}

/// The value of [`Column::generation`] for an expression.
pub(super) fn generation_hash(expression: &str) -> u32 {
    xxhash_rust::xxh3::xxh3_64(expression.as_bytes()) as u32
}

impl Column {
    /// The type's name, and the text between its parentheses.
    pub(crate) fn type_parts(&self) -> (&str, &str) {
        let name = self.type_text.split(['(', ' ']).next().unwrap_or_default();
        let inner = self
            .type_text
            .split_once('(')
            .and_then(|(_, rest)| rest.rsplit_once(')'));
        (name, inner.map_or("", |(inner, _)| inner))
    }

    pub(crate) fn kind(&self) -> Kind {
        let (name, arguments) = self.type_parts();
        let mut numbers = arguments.split(',').map(|own| own.parse().unwrap_or(0));
        let (first, second) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        let is_unsigned = self.type_text.contains(" unsigned");
        let integer = |bytes| Kind::Integer { bytes, is_unsigned };
        match name {
            "tinyint" => integer(1),
            "smallint" => integer(2),
            "mediumint" => integer(3),
            "int" => integer(4),
            "bigint" => integer(8),
            "year" => Kind::Year,
            "float" => Kind::Float,
            "double" => Kind::Double,
            "decimal" => Kind::Decimal {
                precision: first,
                scale: second,
            },
            "bit" if first == 1 => Kind::Boolean,
            "date" => Kind::Date,
            "datetime" => Kind::Datetime,
            "timestamp" => Kind::Timestamp,
            "time" => Kind::Time {
                digits: usize::from(first).min(6),
            },
            "json" => Kind::Json,
            "uuid" => Kind::Uuid,
            "inet4" | "inet6" => Kind::Inet,
            "enum" | "set" => Kind::Labels,
            _ if self.charset.is_some() => Kind::Text,
            _ => Kind::Binary,
        }
    }

    pub(crate) fn data_type(&self) -> DataType {
        match self.kind() {
            Kind::Integer { bytes, is_unsigned } => match bytes + usize::from(is_unsigned) {
                1 => DataType::Int8,
                2 => DataType::Int16,
                3 | 4 => DataType::Int32,
                5..=8 => DataType::Int64,
                _ => DataType::Decimal128(20, 0),
            },
            Kind::Year => DataType::Int16,
            Kind::Float => DataType::Float32,
            Kind::Double => DataType::Float64,
            Kind::Decimal { precision, scale } if precision <= types::DECIMAL_DIGITS_MAX => {
                DataType::Decimal128(precision, scale.cast_signed())
            }
            Kind::Boolean => DataType::Boolean,
            Kind::Date => DataType::Date32,
            Kind::Datetime => DataType::Timestamp(TimeUnit::Microsecond, None),
            Kind::Timestamp => types::timestamp_utc(),
            Kind::Binary => DataType::Binary,
            Kind::Decimal { .. }
            | Kind::Time { .. }
            | Kind::Json
            | Kind::Labels
            | Kind::Uuid
            | Kind::Inet
            | Kind::Text => DataType::Utf8,
        }
    }

    /// Whether it is a decimal with more digits than Delta has.
    pub(crate) fn is_wide_decimal(&self) -> bool {
        self.type_text.starts_with("decimal") && self.data_type() == DataType::Utf8
    }

    /// The labels of an enum or set. The catalog prints a character beyond U+FFFF as `?`, so such a label is none.
    pub(crate) fn labels(&self) -> Vec<Option<String>> {
        let is_wide = matches!(
            self.charset.as_deref(),
            Some("utf8mb4" | "utf16" | "utf16le" | "utf32" | "gb18030" | "binary") | None
        );
        let (mut rest, mut labels) = (self.type_parts().1, Vec::new());
        while let Some((label, after)) = unquote(rest) {
            labels.push((!is_wide || !label.contains('?')).then_some(label));
            rest = after.strip_prefix(',').unwrap_or(after);
        }
        labels
    }

    /// Whether a literal of a value compares with the column as `ORDER BY` does.
    pub(crate) fn is_comparable(&self) -> bool {
        match self.kind() {
            Kind::Integer { .. } | Kind::Decimal { .. } | Kind::Uuid | Kind::Inet => true,
            Kind::Date | Kind::Datetime | Kind::Timestamp => true,
            Kind::Text => matches!(
                self.charset.as_deref(),
                Some("utf8mb4" | "utf8mb3" | "utf8" | "latin1" | "ascii")
            ),
            Kind::Binary => self.type_parts().0.ends_with("binary"),
            _ => false,
        }
    }
}

/// The string that starts a text of the catalog, and the rest.
pub(super) fn unquote(text: &str) -> Option<(String, &str)> {
    let (mut value, mut characters) = (String::new(), text.strip_prefix('\'')?.chars());
    loop {
        value.push(match characters.next()? {
            '\'' if !characters.as_str().starts_with('\'') => {
                return Some((value, characters.as_str()));
            }
            '\'' => characters.next()?,
            '\\' => match characters.next()? {
                '0' => '\0',
                'n' => '\n',
                'r' => '\r',
                'Z' => '\x1a',
                other => other,
            },
            other => other,
        });
    }
}

/// Column names ignore case.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    one.to_lowercase() == other.to_lowercase()
}

impl Shape {
    /// `database.table`, as `match` sees it.
    #[must_use]
    pub fn source(&self) -> String {
        source_name(&self.database, &self.name)
    }

    /// Its name in the catalog.
    #[must_use]
    pub fn name(&self) -> super::Name {
        super::Name {
            database: self.database.clone(),
            table: self.name.clone(),
            is_view: false,
        }
    }

    /// The table in SQL.
    #[must_use]
    pub fn relation(&self) -> String {
        format!("{}.{}", identifier(&self.database), identifier(&self.name))
    }

    /// The columns and the key of the target table.
    #[must_use]
    pub fn layout(&self) -> Layout {
        let field = |column: &Column| {
            let data_type = match self.decimals.get(&column.name) {
                Some((precision, scale)) => DataType::Decimal128(*precision, scale.cast_signed()),
                None => column.data_type(),
            };
            Field::new(&column.name, data_type, true)
        };
        let fields = self.columns.iter().map(field).collect();
        let wide = self
            .columns
            .iter()
            .filter(|column| column.is_wide_decimal());
        let numbers = wide
            .map(|column| &column.name)
            .filter(|name| !self.decimals.contains_key(*name));
        Layout {
            filter: self.filter.clone(),
            ..Layout::new(self.source(), fields, self.key.clone()).with_numbers(numbers)
        }
    }

    /// `folds_names` if the server ignores the case of table names.
    pub(crate) fn is_named(&self, database: &str, table: &str, folds_names: bool) -> bool {
        let is = |one: &str, other: &str| one == other || (folds_names && is_same_name(one, other));
        is(table, &self.name) && is(database, &self.database)
    }

    /// The position of the column with the end of each row version, if a system-versioned table declares one.
    pub(crate) fn row_end(&self) -> Option<usize> {
        let generation = Some(generation_hash("ROW END"));
        self.columns
            .iter()
            .position(|column| self.is_versioned && column.generation == generation)
    }

    pub(crate) fn key_columns(&self) -> impl Iterator<Item = &Column> {
        self.key.iter().filter_map(|at| self.columns.get(*at))
    }

    /// Whether it has a key in whose ranges it can be read.
    #[must_use]
    pub fn has_ordered_key(&self) -> bool {
        !self.key.is_empty() && !self.is_unordered && self.key_columns().all(Column::is_comparable)
    }

    /// Takes other columns as the key.
    ///
    /// # Errors
    /// `INVALID_SPEC` if it lacks one.
    pub fn set_key(&mut self, names: &[String]) -> Result<()> {
        let position = |name: &String| {
            let found = (self.columns.iter()).position(|own| is_same_name(&own.name, name));
            let message = || format!("{} has no column {name}", self.source());
            found.ok_or_else(|| Error::new(Code::InvalidSpec, message()))
        };
        let key = names.iter().map(position).collect::<Result<_>>()?;
        self.is_unordered |= key != self.key;
        self.key = key;
        Ok(())
    }

    /// A query for the rows with a date that Delta cannot represent in one of some columns. If any of them is a key,
    /// only those count, because the others may become NULL. Outside a key, a zero date is no such value.
    #[must_use]
    pub fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String> {
        let has_key = self.key.iter().any(|at| positions.contains(at));
        let chosen = positions
            .iter()
            .filter(|at| !has_key || self.key.contains(at));
        let conditions: Vec<_> = (chosen.filter_map(|at| self.columns.get(*at)))
            .filter(|own| matches!(own.kind(), Kind::Date | Kind::Datetime | Kind::Timestamp))
            .map(|own| identifier(&own.name))
            .map(|name| {
                let invalid = format!("NOT (YEAR({name}) AND MONTH({name}) AND DAY({name}) BETWEEN 1 AND DAY(LAST_DAY({name})))");
                if has_key { invalid } else { format!("{name} + 0 <> 0 AND {invalid}") }
            })
            .collect();
        let (relation, condition) = (self.relation(), conditions.join(" OR "));
        (!conditions.is_empty())
            .then(|| printable_statement(&format!("SELECT * FROM {relation} WHERE {condition}")))
    }
}
