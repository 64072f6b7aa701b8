//! The per-column settings for converting source values.

use std::sync::Arc;

use tidegate_change::spec::{
    ColumnMark, ColumnSpec, ResolvedSpec, SourceFormat, TimestampEncoding,
};
use tidegate_change::{Code, Error, Result, types};

use super::dates::DateFormat;

/// How values of a source are read.
#[derive(Clone, Debug, Default)]
pub(crate) struct TextRules {
    /// How a timestamp comes as a number, or binary as text.
    pub(crate) encoding: Option<TimestampEncoding>,
    /// Without an `encoding`, binary text that starts with this is hex instead of base64.
    pub(crate) hex_prefix: Option<&'static str>,
    /// Base64 of the unscaled integer with this scale stands for a decimal.
    pub(crate) scale: Option<i8>,
    /// Debezium's iso modes add a `Z` to values without zone.
    pub(crate) stray_z: bool,
    /// The declared pattern of dates and timestamps.
    pub(crate) format: Option<Arc<DateFormat>>,
    /// The decimal separator, if it is known.
    pub(crate) decimal_separator: Option<char>,
    /// Whether `1.000` may mean one thousand, as in files with semicolons.
    pub(crate) may_group_by_point: bool,
    /// The type was not declared, so a conversion must not drop leading zeros or digits.
    pub(crate) is_inferred: bool,
    /// Whether digits beyond microseconds are truncated instead of rejected.
    pub(crate) truncates: bool,
    /// Whether the truncated digits are part of the table's sequence.
    pub(crate) keeps_nanos: bool,
    /// Whether the table adds the new fields of a struct.
    pub(crate) stores_new_fields: bool,
    /// Whether some nested field is a string only because it has had no value.
    pub(crate) has_empty_fields: bool,
    /// Whether a value that Delta cannot hold gets a substitute or is invalid, because the spec sets no policy.
    pub(crate) substitutes: bool,
}

impl TextRules {
    pub(crate) fn of(
        spec: &ResolvedSpec,
        position: usize,
        column: &ColumnSpec,
        stray_z: bool,
    ) -> Result<Self> {
        let (table, name) = (&spec.spec, &column.name);
        let invalid = |what: &str| {
            Error::new(
                Code::InvalidSpec,
                format!("table {}: column {name}: {what}", table.name),
            )
        };
        let format = column.format.as_deref().map(|pattern| {
            if !types::contains(&column.data_type()?, &|leaf| leaf.is_temporal()) {
                return Err(invalid("format requires a date or timestamp type"));
            }
            DateFormat::new(pattern).map(Arc::new).ok_or_else(|| {
                invalid("invalid format").with_hint(
                    "use a pattern with year, month and day, such as dd/MM/yyyy or %d/%m/%Y %H:%M",
                )
            })
        });
        // Truncation would merge distinct keys, or let a later sequence column reverse the order.
        let mut leading = table
            .sequence_by
            .iter()
            .flat_map(|by| by.names().iter().rev().skip(1));
        // A declared column usually has the same position in the declaration.
        let declared = table.schema.as_deref().unwrap_or_default();
        let mut ordering = table.sequence_by.iter().flat_map(|by| by.names());
        let mut empty_fields = spec.empty_fields.iter();
        Ok(Self {
            has_empty_fields: empty_fields.any(|path| path.first() == Some(name)),
            // A mirror applies its own policy when it captures the rows.
            substitutes: table.on_unrepresentable.is_none()
                && table.source.format != SourceFormat::Postgres
                && !table.keys.contains(name)
                && !ordering.any(|member| member == name),
            encoding: column.encoding,
            hex_prefix: table
                .source
                .text_export
                .map(|_| crate::syntax::escapes::HEX_PREFIX),
            stores_new_fields: crate::names::stores_new_fields(table, name),
            scale: column.scale,
            stray_z,
            format: format.transpose()?,
            decimal_separator: table.source.decimal_separator,
            may_group_by_point: false,
            is_inferred: !declared
                .get(position)
                .into_iter()
                .chain(declared)
                .any(|known| known.name == *name)
                || table.has_mark(name, ColumnMark::Inferred),
            keeps_nanos: table.sequence_by.as_ref().and_then(|by| by.names().last()) == Some(name)
                && spec
                    .sequence_type
                    .as_ref()
                    .is_some_and(|text| text.contains(crate::NANOSECONDS)),
            truncates: !table.keys.contains(name) && !leading.any(|member| member == name),
        })
    }
}
