//! How the server compares the values of each column.

use tidegate_capture::{SourceType, SourceTypes, TypeFamily};

use super::Table;
use super::shape::{Column, Kind};
use crate::wire::identifier;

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

impl Table {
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
