//! How Spark's CSV and JSON readers infer types, and convert records to rows.

use std::collections::HashSet;

use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Fields};
use datafusion_common::Result;
use tidegate_change::types::timestamp_utc;

use super::cast;
use super::json::Json;
use super::json::convert::{Reading, typed};
use super::json::schema::Shape;
use super::time::pattern;
use super::types::{common_type, is_same_kind};
use super::value::{Value, build, null_on_error};

const ISO_DATE: &str = "yyyy-MM-dd";

/// The options `dateFormat` and `timestampFormat`.
#[derive(Clone, Debug)]
pub struct TimeFormats {
    /// Empty for the default.
    date: String,
    timestamp: String,
}

impl TimeFormats {
    /// Checks the patterns.
    ///
    /// # Errors
    /// If one is invalid, or cannot be used for parsing.
    pub fn new(date: Option<&str>, timestamp: Option<&str>) -> Result<Self> {
        for format in date.into_iter().chain(timestamp) {
            null_on_error(pattern::parse("", format, true).map(Value::Timestamp))?;
        }
        Ok(Self {
            date: date.unwrap_or_default().to_owned(),
            timestamp: timestamp.unwrap_or_default().to_owned(),
        })
    }

    fn reading(&self, fails_fast: bool) -> Reading<'_> {
        Reading {
            fails_fast,
            unwraps: false,
            date_format: &self.date,
            timestamp_format: &self.timestamp,
        }
    }

    /// The type of a CSV column after one more cell. A column starts with the type of NULL.
    #[must_use]
    pub fn infer_cell(&self, known: &DataType, text: &str) -> DataType {
        if *known == DataType::Utf8 {
            return DataType::Utf8;
        }
        let found = self.cell_type(text);
        let combines = known.is_null() || is_same_kind(known, &found);
        common_type(known, &found)
            .filter(|_| combines)
            .unwrap_or(DataType::Utf8)
    }

    fn cell_type(&self, text: &str) -> DataType {
        let date_format = if self.date.is_empty() {
            ISO_DATE
        } else {
            &self.date
        };
        let digits = text
            .parse::<i128>()
            .map(|whole| whole.unsigned_abs().checked_ilog10().unwrap_or(0) + 1);
        let fits = |to: &DataType| match to {
            DataType::Date32 => pattern::parse(text, date_format, false).is_ok(),
            _ => self.cell(text, to).is_some(),
        };
        let candidates = match digits {
            Ok(digits @ ..=38) => [
                DataType::Int32,
                DataType::Int64,
                DataType::Decimal128(digits as u8, 0),
                DataType::Float64,
            ],
            _ => [
                DataType::Float64,
                DataType::Date32,
                timestamp_utc(),
                DataType::Boolean,
            ],
        };
        candidates.into_iter().find(fits).unwrap_or(DataType::Utf8)
    }

    /// None if the cell does not fit the type.
    fn cell(&self, text: &str, to: &DataType) -> Option<Value> {
        match to {
            DataType::Utf8 => Some(text.into()),
            DataType::Binary => cast::parse(text, to),
            DataType::Boolean => text.to_ascii_lowercase().parse().ok().map(Value::Bool),
            DataType::Decimal128(..) if text.trim() != text => None,
            _ if to.is_integer() => Value::Int(text.parse().ok()?).fit(to).ok(),
            _ if to.is_floating() => {
                let is_word = !text.contains(|c: char| c.is_ascii_digit());
                let is_known = ["NaN", "Inf", "Infinity"]
                    .contains(&text.trim().trim_start_matches(['+', '-']));
                cast::parse(text, to).filter(|_| !is_word || is_known)
            }
            _ => typed(&Json::Text(text.into()), to, self.reading(true)),
        }
    }
}

/// Infers the columns of JSON records.
#[derive(Debug)]
pub struct JsonColumns {
    shape: Shape,
    /// Set if strings can be timestamps.
    formats: Option<TimeFormats>,
    not_timestamps: HashSet<String>,
}

impl JsonColumns {
    /// With `formats`, a column whose values are all timestamps gets that type.
    #[must_use]
    pub fn new(formats: Option<TimeFormats>) -> Self {
        Self {
            shape: Shape::default(),
            formats,
            not_timestamps: HashSet::new(),
        }
    }

    /// Adds a record. A malformed one has no columns.
    pub fn add(&mut self, record: &str) {
        let Some(Json::Object(members)) = Json::parse(record) else {
            return;
        };
        if let Some(formats) = &self.formats {
            let others = members.iter().filter(|(_, value)| match value {
                Json::Null => false,
                Json::Text(text) => formats.cell(text, &timestamp_utc()).is_none(),
                _ => true,
            });
            self.not_timestamps
                .extend(others.map(|(name, _)| name.to_string()));
        }
        self.shape = std::mem::take(&mut self.shape).join(Shape::of(&Json::Object(members)));
    }

    /// The columns, in name order. One without a value has the type of NULL.
    #[must_use]
    pub fn finish(self) -> Vec<(String, DataType)> {
        let Shape::Struct(members) = &self.shape else {
            return Vec::new();
        };
        let columns = members.iter().filter_map(|(name, shape)| {
            let data_type = match shape {
                Shape::Unknown => DataType::Null,
                Shape::Text if self.formats.is_some() && !self.not_timestamps.contains(name) => {
                    timestamp_utc()
                }
                _ => shape.data_type()?,
            };
            Some((name.clone(), data_type))
        });
        columns.collect()
    }
}

/// What a JSON record has that its row lacks. Each member has its name and its JSON text.
#[derive(Debug, Default)]
pub struct UnreadMembers {
    /// Members of another type than their column.
    pub mismatched: Vec<(String, String)>,
    /// Members, or fields of them, that have no column.
    pub unknown: Vec<(String, String)>,
}

/// Collects rows. A row starts as NULL in every column.
#[derive(Debug)]
pub struct RowBuilder {
    fields: Fields,
    formats: TimeFormats,
    current: Vec<Value>,
    /// The values of the finished rows, one row after another.
    values: Vec<Value>,
}

impl RowBuilder {
    /// A builder of these columns.
    #[must_use]
    pub fn new(fields: Fields, formats: TimeFormats) -> Self {
        Self {
            current: vec![Value::Null; fields.len()],
            fields,
            formats,
            values: Vec::new(),
        }
    }

    /// Sets a column to a CSV cell. Returns false if the cell does not fit its type.
    pub fn set_cell(&mut self, column: usize, text: &str) -> bool {
        let value = self.formats.cell(text, self.fields[column].data_type());
        let fits = value.is_some();
        self.current[column] = value.unwrap_or_default();
        fits
    }

    /// Sets the columns that a JSON record names. Returns None if it is not an object.
    pub fn set_json(&mut self, record: &str) -> Option<UnreadMembers> {
        let Json::Object(members) = Json::parse_as(record, &DataType::Struct(self.fields.clone()))?
        else {
            return None;
        };
        let mut unread = UnreadMembers::default();
        for (name, member) in members {
            let Some((column, field)) = self.fields.find(&name) else {
                if !matches!(member, Json::Null) {
                    unread.unknown.push((name.into_owned(), member.to_json()));
                }
                continue;
            };
            let convert =
                |fails_fast| typed(&member, field.data_type(), self.formats.reading(fails_fast));
            let exact = convert(true);
            if exact.is_none() {
                unread
                    .mismatched
                    .push((name.into_owned(), member.to_json()));
            } else if let Some(unknown) = unknown_fields(&member, field.data_type()) {
                unread.unknown.push((name.into_owned(), unknown.to_json()));
            }
            self.current[column] = exact.or_else(|| convert(false)).unwrap_or_default();
        }
        Some(unread)
    }

    /// Keeps the current row, and starts the next.
    pub fn keep_row(&mut self) {
        self.values
            .extend(self.current.iter_mut().map(std::mem::take));
    }

    /// Discards the current row, and starts the next.
    pub fn discard_row(&mut self) {
        self.current.fill(Value::Null);
    }

    /// Removes the rows that were kept, and returns their columns.
    ///
    /// # Errors
    /// If a column exceeds the size of an array.
    pub fn take_columns(&mut self) -> Result<Vec<ArrayRef>> {
        let values = std::mem::take(&mut self.values);
        let columns = self.fields.iter().enumerate().map(|(column, field)| {
            let cells: Vec<_> = values
                .iter()
                .skip(column)
                .step_by(self.fields.len())
                .collect();
            build(&cells, field.data_type())
        });
        columns.collect()
    }
}

/// The parts of a value that the structs of its type have no field for.
fn unknown_fields<'a>(value: &Json<'a>, data_type: &DataType) -> Option<Json<'a>> {
    match (value, data_type) {
        (Json::Object(members), DataType::Struct(fields)) => {
            let unknown = members
                .iter()
                .filter_map(|(name, member)| match fields.find(name) {
                    Some((_, field)) => {
                        Some((name.clone(), unknown_fields(member, field.data_type())?))
                    }
                    None if matches!(member, Json::Null) => None,
                    None => Some((name.clone(), member.clone())),
                });
            let unknown: Vec<_> = unknown.collect();
            (!unknown.is_empty()).then_some(Json::Object(unknown))
        }
        (Json::Array(items), DataType::List(item)) => {
            let has_unknown = items
                .iter()
                .any(|element| unknown_fields(element, item.data_type()).is_some());
            has_unknown.then(|| value.clone())
        }
        _ => None,
    }
}
