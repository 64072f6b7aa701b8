//! The rows of a table whose value in one column is within some ranges, such as those of a partition.

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, Scalar};
use arrow::compute::kernels::cmp;
use arrow::compute::{and, filter_record_batch, is_null, or_kleene};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use super::layout::Layout;
use super::values::{Cell, Values};

/// With more ranges, the whole table is read.
const RANGES_MAX: usize = 1_000;

/// Some rows of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// All of them.
    Whole,
    /// Those within some ranges.
    Ranges(Ranges),
}

/// Ranges of one column.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges {
    /// Its name in the source.
    pub column: String,
    /// They may overlap.
    pub ranges: Vec<ValueRange>,
    /// Whether rows may have appeared there, and not only disappeared.
    pub adds_rows: bool,
    /// Whether their rows are in a new file. That is usually a truncate, but may be a load that was not logged.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rewritten: bool,
}

/// The values between two bounds, which are written as PostgreSQL prints them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueRange {
    /// The least value. Without it, the range has NULL too.
    pub from: Option<String>,
    /// The end, if there is one.
    pub to: Option<String>,
    /// Whether the end is within the range.
    pub has_end: bool,
}

/// What confines a repair that a verification has asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairLimits {
    /// If the repair would remove more rows than this, it removes none.
    pub deletes_max: u64,
    /// The key after which the read starts, as in the cursor of a copy.
    pub from: Option<Vec<String>>,
    /// The last key to read.
    pub to: Option<Vec<String>>,
}

impl ValueRange {
    /// The range of one value.
    #[must_use]
    pub fn only(value: &str) -> Self {
        Self {
            from: Some(value.to_owned()),
            to: Some(value.to_owned()),
            has_end: true,
        }
    }
}

impl Scope {
    /// A scope with the rows of both.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::Ranges(mut one), Self::Ranges(other))
                if one.column == other.column
                    && one.ranges.len() + other.ranges.len() <= RANGES_MAX =>
            {
                one.ranges.extend(other.ranges);
                one.adds_rows |= other.adds_rows;
                one.is_rewritten |= other.is_rewritten;
                Self::Ranges(one)
            }
            _ => Self::Whole,
        }
    }
}

fn parse(text: &str, data_type: &DataType) -> Option<ArrayRef> {
    let mut values = Values::new(data_type);
    values.push(Cell::Text(text)).ok().map(|()| values.finish())
}

impl Ranges {
    /// Whether the column exists, and its values compare with the bounds as in the database. Text has a collation, so
    /// only its equality counts.
    #[must_use]
    pub fn fit(&self, layout: &Layout) -> bool {
        let Some(field) = layout
            .fields
            .iter()
            .find(|field| *field.name() == self.column)
        else {
            return false;
        };
        let data_type = field.data_type();
        let fits = |range: &ValueRange| {
            let is_ordered = data_type.is_integer() || data_type.is_temporal();
            let is_value =
                *data_type == DataType::Utf8 && range.from.is_some() && range.from == range.to;
            is_ordered || is_value
        };
        !self.ranges.is_empty() && self.ranges.iter().all(fits) && self.has_valid_bounds(layout)
    }

    /// Whether the column exists, and the bounds are values of it. That suffices for a column which is known to have the
    /// same order in the database, such as a `uuid`.
    #[must_use]
    pub fn has_valid_bounds(&self, layout: &Layout) -> bool {
        let mut fields = layout.fields.iter();
        let Some(field) = fields.find(|field| *field.name() == self.column) else {
            return false;
        };
        let ranges = self.ranges.iter();
        let mut bounds = ranges.flat_map(|range| range.from.iter().chain(&range.to));
        bounds.all(|text| parse(text, field.data_type()).is_some())
    }

    /// The SQL condition, given the column's quoted name and the dialect's literals.
    #[must_use]
    pub fn condition(&self, column: &str, literal: impl Fn(&str) -> String) -> String {
        let condition = |range: &ValueRange| {
            let operator = if range.has_end { "<=" } else { "<" };
            match (
                range.from.as_deref().map(&literal),
                range.to.as_deref().map(&literal),
            ) {
                (Some(from), Some(to)) if from == to => format!("{column} = {from}"),
                (Some(from), Some(to)) => {
                    format!("({column} >= {from} AND {column} {operator} {to})")
                }
                (Some(from), None) => format!("{column} >= {from}"),
                (None, Some(to)) => format!("{column} {operator} {to} OR {column} IS NULL"),
                (None, None) => "1 = 1".to_owned(),
            }
        };
        Vec::from_iter(self.ranges.iter().map(condition)).join(" OR ")
    }

    /// The rows whose value in the column at this position is within the ranges.
    ///
    /// # Errors
    /// `INTERNAL` unless the ranges [fit](Self::fit).
    pub fn filter(&self, rows: &RecordBatch, position: usize) -> Result<RecordBatch> {
        let values = rows.column(position);
        let bound = |text: &String| {
            let parsed = parse(text, values.data_type()).map(Scalar::new);
            parsed.ok_or_else(|| ArrowError::ParseError("invalid bound".to_owned()))
        };
        let all = |value: bool| BooleanArray::from(vec![value; rows.num_rows()]);
        let add = |within: BooleanArray, range: &ValueRange| {
            let below = match (&range.to, range.has_end) {
                (None, _) => all(true),
                (Some(to), true) => cmp::lt_eq(values, &bound(to)?)?,
                (Some(to), false) => cmp::lt(values, &bound(to)?)?,
            };
            let inside = match &range.from {
                Some(from) => and(&cmp::gt_eq(values, &bound(from)?)?, &below)?,
                None => or_kleene(&is_null(values)?, &below)?,
            };
            or_kleene(&within, &inside)
        };
        let within = self.ranges.iter().try_fold(all(false), add);
        let kept = within.and_then(|within| filter_record_batch(rows, &within));
        kept.map_err(|e| Error::internal("failed to select the rows of a range").with_source(e))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{AsArray, Int32Array};
    use arrow::datatypes::Int32Type;

    use super::*;

    #[test]
    fn the_condition_and_the_filter_select_the_same_values() {
        let below = ValueRange {
            from: None,
            to: Some("2".to_owned()),
            has_end: false,
        };
        let between = ValueRange {
            from: Some("5".to_owned()),
            to: Some("7".to_owned()),
            has_end: false,
        };
        let ranges = Ranges {
            column: "n".to_owned(),
            ranges: vec![below, between, ValueRange::only("9")],
            adds_rows: false,
            is_rewritten: false,
        };
        assert_eq!(
            ranges.condition("n", str::to_owned),
            "n < 2 OR n IS NULL OR (n >= 5 AND n < 7) OR n = 9"
        );
        let values: ArrayRef = Arc::new(Int32Array::from_iter((0..11).map(Some).chain([None])));
        let kept = ranges
            .filter(&RecordBatch::try_from_iter([("n", values)]).unwrap(), 0)
            .unwrap();
        let kept: Vec<_> = kept.column(0).as_primitive::<Int32Type>().iter().collect();
        assert_eq!(kept, [Some(0), Some(1), Some(5), Some(6), Some(9), None]);
    }
}
