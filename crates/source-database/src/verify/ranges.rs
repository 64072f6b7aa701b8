//! Ranges of a table's first key column, which select the same rows in the database and in the lake.

use arrow::datatypes::DataType;
use tidegate_capture::{Ranges, ValueRange};
use tidegate_change::Result;
use tidegate_change::quoting::quote_name;
use tidegate_change::spec::ResolvedSpec;

use crate::progress::verification::KeyInterval;
use crate::rows::{Relation, renamed};

/// The values above `after`, up to and including `until`. The bounds are written as the database prints them.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyRange {
    source_table: String,
    /// The column's name in the source.
    pub(super) column: String,
    source_column: String,
    stored_column: String,
    is_number: bool,
    pub(super) after: Option<String>,
    pub(super) until: Option<String>,
}

impl KeyRange {
    /// The range of all rows; none unless both sides order the column alike. Text has a collation, so it does not qualify.
    pub(super) fn of(relation: &Relation, resolved: &ResolvedSpec) -> Result<Option<Self>> {
        let layout = &relation.layout;
        let first = layout.key_positions.first().filter(|_| relation.has_ranges);
        let Some(field) = first.and_then(|position| layout.fields.get(*position)) else {
            return Ok(None);
        };
        let name = renamed(&resolved.spec, field.name());
        let is_stored = resolved
            .layout()?
            .columns
            .iter()
            .any(|column| column.name == name);
        if !is_stored || resolved.masks().contains_key(&name.to_lowercase()) {
            return Ok(None);
        }
        let source_type = field.data_type();
        let stored_type = resolved.require_column(name)?.data_type()?;
        let is_number = is_whole_number(source_type) && is_whole_number(&stored_type);
        let is_ordered = matches!(source_type, DataType::Date32 | DataType::Timestamp(..))
            || relation.is_uuid(field.name());
        let (source_table, source_column) = relation.quoted(field.name());
        Ok(
            (is_number || (is_ordered && *source_type == stored_type)).then(|| Self {
                source_table,
                column: field.name().clone(),
                source_column,
                stored_column: quote_name(name),
                is_number,
                after: None,
                until: None,
            }),
        )
    }

    /// The query for the value that ends the range after this many rows. It returns nothing for the last range.
    pub(super) fn end_query(&self, rows: u64) -> String {
        let Self {
            source_table,
            source_column,
            ..
        } = self;
        let condition = self
            .source_condition()
            .unwrap_or_else(|| "1 = 1".to_owned());
        let offset = rows.saturating_sub(1);
        format!(
            "SELECT {source_column} FROM {source_table} WHERE {condition} ORDER BY 1 LIMIT 1 OFFSET {offset}"
        )
    }

    pub(super) fn source_condition(&self) -> Option<String> {
        self.condition(&self.source_column)
    }

    pub(super) fn stored_condition(&self) -> Option<String> {
        self.condition(&self.stored_column)
    }

    fn condition(&self, column: &str) -> Option<String> {
        let bounds = [(">", &self.after), ("<=", &self.until)].into_iter();
        let conditions = bounds.filter_map(|(operator, bound)| {
            Some(format!(
                "{column} {operator} {}",
                self.literal(bound.as_ref()?)
            ))
        });
        conditions.reduce(|lower, upper| format!("{lower} AND {upper}"))
    }

    /// MySQL compares a quoted number as a double.
    fn literal(&self, bound: &str) -> String {
        match bound.parse::<i128>() {
            Ok(number) if self.is_number => number.to_string(),
            _ => format!("'{}'", bound.replace('\'', "''")),
        }
    }
}

/// The rows that the mirror reads to repair an interval of the first key column. They include its lower bound.
/// None if it has all rows, or is not such an interval.
pub(super) fn column_ranges(interval: &KeyInterval) -> Option<Ranges> {
    let first_value = |key: &Option<Vec<String>>| key.as_ref()?.first().cloned();
    let range = ValueRange {
        from: first_value(&interval.from),
        to: first_value(&interval.to),
        has_end: true,
    };
    let is_bounded = range.from.is_some() || range.to.is_some();
    Some(Ranges {
        column: interval.column.clone().filter(|_| is_bounded)?,
        ranges: vec![range],
        adds_rows: true,
        is_rewritten: false,
    })
}

fn is_whole_number(data_type: &DataType) -> bool {
    data_type.is_integer() || matches!(data_type, DataType::Decimal128(_, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_and_last_ranges_are_open_so_that_they_contain_extra_rows() {
        let condition = |after: Option<&str>, until: Option<&str>| {
            let range = KeyRange {
                is_number: true,
                after: after.map(str::to_owned),
                until: until.map(str::to_owned),
                ..KeyRange::default()
            };
            range.condition("id")
        };
        assert_eq!(condition(None, None), None);
        assert_eq!(condition(None, Some("-5")).unwrap(), "id <= -5");
        assert_eq!(
            condition(Some("-5"), Some("9")).unwrap(),
            "id > -5 AND id <= 9"
        );
        assert_eq!(condition(Some("9"), None).unwrap(), "id > 9");
    }
}
