//! How the server compares the values of each column.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use serde::Deserialize;
use tidegate_capture::{FilterTypes, SourceType, SourceTypes, TypeFamily};
use tidegate_change::spec::{TextComparison, TextComparisons};

use super::Table;
use super::shape::Column;

/// The type of a column without its domains, or that of an array's elements.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct BaseType {
    /// In SQL, without a modifier.
    pub(super) name: String,
    /// `pg_type.typtype`.
    kind: char,
    /// The schema of a type that an extension defines.
    pub(super) schema: Option<String>,
    /// Whether the role has `USAGE` on the type's schema.
    pub(super) may_use_schema: bool,
    /// Whether `>` and `<=` in that schema are the operators by which the type is sorted.
    pub(super) has_order_operators: bool,
    /// The column's collation in SQL, unless it is the database's.
    collation: Option<String>,
    is_deterministic: bool,
    /// Whether its collation sorts by anything but code points.
    has_locale_order: bool,
}

impl BaseType {
    fn family(&self, column: &Column) -> TypeFamily {
        match self.name.as_str() {
            "boolean" => TypeFamily::Boolean,
            "bytea" => TypeFamily::Binary,
            "smallint" | "integer" | "bigint" => TypeFamily::Integer,
            "real" | "double precision" => TypeFamily::Float,
            "numeric" if column.value_type().is_numeric() => TypeFamily::Decimal,
            "numeric" => TypeFamily::DecimalText,
            "date" => TypeFamily::Date,
            "timestamp without time zone" => TypeFamily::Timestamp,
            "timestamp with time zone" => TypeFamily::Instant,
            "uuid" => TypeFamily::Uuid,
            _ if !self.is_deterministic => TypeFamily::CollatedText,
            "text" | "character varying" | "name" => TypeFamily::Text,
            "bpchar" => TypeFamily::PaddedText,
            _ if self.kind == 'e' => TypeFamily::Enum,
            _ if self.kind == 'c' => TypeFamily::Composite,
            name if name.rsplit('.').next() == Some("citext") => TypeFamily::CaseInsensitiveText,
            _ => TypeFamily::Other,
        }
    }

    /// The marks of a column that is stored as text.
    fn text_comparisons(&self, column: &Column) -> BTreeSet<TextComparison> {
        let mark = match (self.family(column), self.name.as_str()) {
            (TypeFamily::CollatedText | TypeFamily::CaseInsensitiveText, _) => {
                return BTreeSet::from([TextComparison::IgnoresCase]);
            }
            // The database cannot compare `json` and `xml`.
            (TypeFamily::Text, _)
            | (_, "json" | "xml" | "\"char\"" | "\"bit\"" | "bit varying") => None,
            (TypeFamily::DecimalText, _) if column.modifier.is_none() => {
                Some(TextComparison::Number)
            }
            (TypeFamily::DecimalText, _) | (_, "oid") => Some(TextComparison::FixedScaleNumber),
            (TypeFamily::PaddedText, _) => {
                // A modifier includes the four bytes of a value's header.
                let length = column
                    .modifier
                    .and_then(|modifier| usize::try_from(modifier - 4).ok());
                Some(length.map_or(
                    TextComparison::IgnoresTrailingSpaces,
                    TextComparison::Padded,
                ))
            }
            (TypeFamily::Enum, _) => Some(TextComparison::DeclaredOrder),
            (TypeFamily::Uuid, _) => Some(TextComparison::Uuid),
            (_, "time without time zone") => Some(TextComparison::TimeOfDay),
            (
                _,
                "inet"
                | "cidr"
                | "macaddr"
                | "macaddr8"
                | "money"
                | "pg_lsn"
                | "time with time zone"
                | "int4range"
                | "int8range"
                | "daterange"
                | "tsrange"
                | "tstzrange",
            ) => Some(TextComparison::CanonicalValue),
            _ => Some(TextComparison::Value),
        };
        let order = self.has_locale_order.then_some(TextComparison::LocaleOrder);
        mark.into_iter().chain(order).collect()
    }

    pub(super) fn source_type(&self, column: &Column) -> SourceType {
        let brackets = if column.is_array { "[]" } else { "" };
        let collate = self
            .collation
            .as_ref()
            .map(|name| format!(" COLLATE {name}"));
        SourceType {
            family: self.family(column),
            is_array: column.is_array,
            cast: format!(
                "CAST({{}} AS {}{brackets}){}",
                self.name,
                collate.as_deref().unwrap_or_default()
            ),
            text_cast: collate.map(|collate| format!("CAST({{}} AS text){collate}")),
            schema: self.schema.clone(),
            is_zero_null: false,
        }
    }
}

impl Table {
    /// Its columns whose stored text, or array of text, compares differently from their values.
    #[must_use]
    pub fn text_comparisons(&self) -> TextComparisons {
        let columns = self.shape.columns.iter();
        let texts = columns.filter(|column| column.value_type() == DataType::Utf8);
        let marked = texts.filter_map(|column| {
            let marks = self
                .base_types
                .get(&column.number)?
                .text_comparisons(column);
            (!marks.is_empty()).then(|| (column.name.clone(), marks))
        });
        marked.collect()
    }

    /// The types of its columns.
    #[must_use]
    pub fn source_types(&self) -> SourceTypes {
        let typed = |column: &Column| {
            let base = self.base_types.get(&column.number)?;
            Some((column.name.clone(), base.source_type(column)))
        };
        self.shape.columns.iter().filter_map(typed).collect()
    }

    /// Records what its target's filter reads, and lets its queries find the operators of those types.
    pub fn set_filter(&mut self, filter: Option<Arc<FilterTypes>>) {
        let types = filter.iter().flat_map(|filter| filter.columns.values());
        self.key_schemas
            .extend(types.filter_map(|column| column.schema.clone()));
        self.shape.filter = filter;
    }
}
