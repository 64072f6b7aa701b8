//! How the server compares the values of each column.

use std::collections::BTreeSet;

use arrow::datatypes::DataType;
use tidegate_capture::{SourceType, SourceTypes, TypeFamily};
use tidegate_change::spec::{TextComparison, TextComparisons};

use super::Table;
use super::shape::{Column, Kind};
use crate::wire::identifier;

/// The labels that a mark lists, which bounds the size of a table's spec.
const LABELS_MAX: usize = 64;

fn source_type(column: &Column, collation: Option<&String>) -> SourceType {
    let (name, arguments) = column.type_parts();
    let cast_to = |type_name: &str| format!("CAST({{}} AS {type_name})");
    let text_cast = column
        .charset
        .as_ref()
        .zip(collation)
        .map(|(charset, collation)| {
            format!(
                "CONVERT({{}} USING {}) COLLATE {}",
                identifier(charset),
                identifier(collation)
            )
        });
    let collated = || text_cast.clone().unwrap_or_else(|| cast_to("BINARY"));
    let (family, cast) = match column.kind() {
        Kind::Integer {
            bytes: 8,
            is_unsigned: true,
        } => (TypeFamily::Decimal, cast_to("UNSIGNED")),
        Kind::Integer { .. } => (TypeFamily::Integer, cast_to("SIGNED")),
        Kind::Year => (TypeFamily::Year, cast_to("SIGNED")),
        Kind::Boolean => (TypeFamily::Boolean, cast_to("SIGNED")),
        Kind::Float | Kind::Double => match arguments.split_once(',') {
            // Such a column is compared only up to its declared scale.
            Some((_, scale)) => (TypeFamily::Float, cast_to(&format!("DECIMAL(65, {scale})"))),
            None => (TypeFamily::Float, "({} + 0e0)".to_owned()),
        },
        Kind::Decimal { precision, scale } => {
            let family = if column.data_type().is_numeric() {
                TypeFamily::Decimal
            } else {
                TypeFamily::DecimalText
            };
            (family, cast_to(&format!("DECIMAL({precision}, {scale})")))
        }
        Kind::Date => (TypeFamily::Date, cast_to("DATE")),
        Kind::Datetime => (TypeFamily::Timestamp, cast_to("DATETIME(6)")),
        Kind::Timestamp => (TypeFamily::Instant, cast_to("DATETIME(6)")),
        Kind::Time { digits } => (TypeFamily::Other, cast_to(&format!("TIME({digits})"))),
        Kind::Json | Kind::Inet => (TypeFamily::Other, cast_to(name)),
        Kind::Uuid => (TypeFamily::Uuid, cast_to(name)),
        Kind::Labels => (TypeFamily::Labels, collated()),
        Kind::Text => (TypeFamily::CollatedText, collated()),
        // MariaDB reads a hexadecimal literal as text, even where it expects a number.
        Kind::Binary if name == "bit" => (
            TypeFamily::Other,
            "CAST(CONV(HEX({}), 16, 10) AS UNSIGNED)".to_owned(),
        ),
        Kind::Binary => (TypeFamily::Binary, cast_to("BINARY")),
    };
    let text_cast = match column.kind() {
        Kind::Json => Some("CONVERT({} USING `utf8mb4`) COLLATE `utf8mb4_bin`".to_owned()),
        _ if family == TypeFamily::Binary => Some(cast.clone()),
        _ => text_cast,
    };
    SourceType {
        family,
        cast,
        text_cast,
        is_zero_null: column.is_required && matches!(column.kind(), Kind::Date | Kind::Datetime),
        ..SourceType::default()
    }
}

/// The marks of a column that is stored as text.
fn text_comparisons(column: &Column, collation: &str) -> BTreeSet<TextComparison> {
    let has = |part: &str| collation.split('_').any(|found| found == part);
    let mark = match column.kind() {
        Kind::Text if has("bin") => None,
        Kind::Text if has("cs") && !has("ai") => Some(TextComparison::LocaleOrder),
        Kind::Text => Some(TextComparison::IgnoresCase),
        Kind::Labels => {
            let labels = column.labels().into_iter().flatten().take(LABELS_MAX);
            Some(TextComparison::Labels(
                labels
                    .map(|label| TextComparison::label_digest(&label))
                    .collect(),
            ))
        }
        Kind::Decimal { .. } => Some(TextComparison::FixedScaleNumber),
        // A time can be negative, and MariaDB does not sort UUIDs by their text.
        Kind::Time { .. } | Kind::Uuid | Kind::Inet => Some(TextComparison::CanonicalValue),
        _ => Some(TextComparison::Value),
    };
    // The values of a `char` column have no trailing spaces.
    let pads = column.kind() == Kind::Text
        && column.type_parts().0 != "char"
        && !has("0900")
        && !has("nopad");
    mark.into_iter()
        .chain(pads.then_some(TextComparison::IgnoresTrailingSpaces))
        .collect()
}

impl Table {
    /// Its columns whose stored text compares differently from their values.
    #[must_use]
    pub fn text_comparisons(&self) -> TextComparisons {
        let columns = self.shape.columns.iter();
        let texts = columns.filter(|column| column.data_type() == DataType::Utf8);
        let marked = texts.filter_map(|column| {
            let marks = text_comparisons(
                column,
                self.collations.get(&column.name).map_or("", String::as_str),
            );
            (!marks.is_empty()).then(|| (column.name.clone(), marks))
        });
        marked.collect()
    }

    /// Gives each decimal of more than 38 digits the precision and scale that `choose` returns for its name. Key columns
    /// are left out, because rounding could merge keys.
    pub fn choose_decimals(&mut self, choose: impl Fn(&str) -> Option<(u8, u8)>) {
        let is_key = |position: &usize| {
            let mut unique_keys = self.unique_keys.iter();
            self.shape.key.contains(position) || unique_keys.any(|(key, _)| key.contains(position))
        };
        let columns = self.shape.columns.iter().enumerate();
        let decimals = columns
            .filter(|(position, column)| column.is_wide_decimal() && !is_key(position))
            .filter_map(|(_, column)| Some((column.name.clone(), choose(&column.name)?)))
            .collect();
        self.shape.decimals = decimals;
    }

    /// The types of its columns.
    #[must_use]
    pub fn source_types(&self) -> SourceTypes {
        let columns = self.shape.columns.iter();
        columns
            .map(|column| {
                (
                    column.name.clone(),
                    source_type(column, self.collations.get(&column.name)),
                )
            })
            .collect()
    }
}
