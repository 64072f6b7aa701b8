//! What is stored about a source table, and the Delta types of its columns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, TimeUnit};
use serde::{Deserialize, Serialize};
use tidegate_capture::{FilterTypes, Layout, source_name};
use tidegate_change::types;

use super::generated::Generation;
use super::script_text::printable_names;
use super::split::LatePartitions;
use crate::wire::{identifier, literal};

const TEXT: u32 = 25;
pub(super) const NUMERIC: u32 = 1700;
const VARCHAR: u32 = 1043;

/// How the log identifies the row of an update or delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Identity {
    /// By the columns with these numbers.
    Key(Vec<i16>),
    /// By all its values. The table may have duplicates.
    Full,
    /// Not at all, so only inserts and truncates are published.
    None,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Column {
    /// `attnum`, which survives a rename and is never reused.
    pub(crate) number: i16,
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) type_oid: u32,
    /// Changes whenever the column is altered.
    pub(crate) version: u32,
    /// The type of a domain's or array's values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) base: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) modifier: Option<i32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_array: bool,
    /// Hashes of the members of the composite types within its type, and then of the enum labels, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) labels: Vec<i32>,
    /// Set for a mirrored column that the log lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) generation: Option<Box<Generation>>,
}

/// The definition of a source table at one time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// The table's OID.
    pub oid: u32,
    pub(crate) schema: String,
    pub(crate) name: String,
    pub(crate) is_partitioned: bool,
    /// How rows are identified.
    pub identity: Identity,
    /// Under `REPLICA IDENTITY FULL`: the OID of the primary key. The log does not show whether it was missing for a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) primary_key: Option<u32>,
    /// The mirrored columns, in order. The copies of a shape share them.
    pub(crate) columns: Arc<Vec<Column>>,
    /// The highest column number so far.
    pub(crate) last_number: i16,
    /// By OID of the table or of each partition: its file, which a rewrite replaces, and a number that changes
    /// whenever it is attached.
    pub(crate) files: BTreeMap<u32, (u32, u64)>,
    /// The OID of its entry in the publication, which changes if it is removed and added again.
    pub(crate) membership: Option<u32>,
    /// In a publication of all tables that can have an `EXCEPT` list: a counter that rises when a table leaves that list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exclusions_ended: Option<u64>,
    /// Without a replica identity: the columns of a unique index that serves as the key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) unique_key: Vec<i16>,
    /// Whether other tables inherit from it. Their rows are its rows too, but the log does not say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_heirs: bool,
    /// The number of the first column of its partition key; 0 without one, or for an expression.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) partition_column: i16,
    /// By OID of each partition: its bounds in SQL, or those of its ancestor just below the root.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) bounds: BTreeMap<u32, String>,
    /// Set if the table [is split](Self::is_split).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) late_partitions: Option<LatePartitions>,
    /// The generated columns that the log has, but its target does not get.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) withheld: Vec<Column>,
    /// What its target's filter compares by.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) filter: Option<Arc<FilterTypes>>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &i16) -> bool {
    *number == 0
}

impl Column {
    /// The type of its values, or of an array's elements.
    pub(super) fn value_type(&self) -> DataType {
        match self.base.unwrap_or(self.type_oid) {
            16 => DataType::Boolean,
            17 => DataType::Binary,
            20 => DataType::Int64,
            21 => DataType::Int16,
            23 => DataType::Int32,
            700 => DataType::Float32,
            701 => DataType::Float64,
            1082 => DataType::Date32,
            1114 => DataType::Timestamp(TimeUnit::Microsecond, None),
            1184 => types::timestamp_utc(),
            NUMERIC => self.modifier.and_then(decimal).unwrap_or(DataType::Utf8),
            _ => DataType::Utf8,
        }
    }

    pub(crate) fn data_type(&self) -> DataType {
        let value = self.value_type();
        match self.is_array {
            true => types::list_of(value),
            false => value,
        }
    }

    /// Whether equal values print the same. That is not so for a `citext` or an unconstrained `numeric`.
    pub(crate) fn is_exact(&self) -> bool {
        self.data_type() != DataType::Utf8 || self.prints_like(TEXT)
    }

    /// Whether a stored value prints the same under this column's type and another.
    pub(crate) fn prints_like(&self, type_oid: u32) -> bool {
        let is_text = |oid| matches!(oid, TEXT | VARCHAR);
        self.type_oid == type_oid || (is_text(self.type_oid) && is_text(type_oid))
    }
}

/// The decimal type of a `numeric` type modifier, if Delta has it. A negative scale appears as a large one.
fn decimal(modifier: i32) -> Option<DataType> {
    let packed = modifier.checked_sub(4)?;
    let precision = u8::try_from(packed >> 16).ok()?;
    let scale = u8::try_from(packed & 0x7ff).ok()?;
    (scale <= precision && (1..=types::DECIMAL_DIGITS_MAX).contains(&precision))
        .then(|| DataType::Decimal128(precision, scale.cast_signed()))
}

/// The SQL condition under which Delta cannot represent a value as this type. Only a key cannot be infinite.
fn is_unrepresentable(value: &str, data_type: &DataType, is_key: bool) -> String {
    match data_type {
        DataType::Date32 | DataType::Timestamp(..) if !is_key => {
            format!(
                "isfinite({value}) AND {}",
                is_unrepresentable(value, data_type, true)
            )
        }
        DataType::Date32 | DataType::Timestamp(..) => format!(
            "{value} NOT BETWEEN '0001-01-01 00:00:00+00' AND '9999-12-31 23:59:59.999999+00'"
        ),
        // NaN is greater than every number.
        DataType::Decimal128(precision, scale) => {
            format!(
                "abs(round({value}, {scale})) >= 1e{}",
                precision.cast_signed() - scale
            )
        }
        DataType::List(field) => {
            let element = is_unrepresentable("e", field.data_type(), is_key);
            format!(
                "array_ndims({value}) > 1 OR EXISTS (SELECT FROM unnest({value}) e WHERE {element})"
            )
        }
        _ => "false".to_owned(),
    }
}

impl Shape {
    /// `schema.table`, as `match` sees it.
    #[must_use]
    pub fn source(&self) -> String {
        source_name(&self.schema, &self.name)
    }

    /// The table in SQL, with the tables that were known to inherit from it.
    #[must_use]
    pub fn relation(&self) -> String {
        let only = if self.is_partitioned || self.has_heirs {
            ""
        } else {
            "ONLY "
        };
        format!("{only}{}", self.quoted())
    }

    /// The number and the name of each published column.
    pub fn numbered_columns(&self) -> impl Iterator<Item = (i16, &str)> {
        self.columns
            .iter()
            .map(|column| (column.number, column.name.as_str()))
    }

    /// The OIDs of its partitions.
    pub fn partition_oids(&self) -> impl Iterator<Item = u32> {
        self.files.keys().copied().filter(|oid| *oid != self.oid)
    }

    pub(crate) fn quoted(&self) -> String {
        format!("{}.{}", identifier(&self.schema), identifier(&self.name))
    }

    /// The names of some columns, as a list in SQL.
    pub(crate) fn list(&self, positions: impl IntoIterator<Item = usize>) -> String {
        let columns = positions.into_iter().filter_map(|at| self.columns.get(at));
        let names: Vec<_> = columns.map(|column| identifier(&column.name)).collect();
        names.join(", ")
    }

    /// The key's columns as an SQL row, to compare with a [`Self::key_row`]. The `wrapped` columns become arrays.
    pub(crate) fn key_operand(&self, wrapped: &[i16]) -> String {
        let positions = self.key_positions().into_iter();
        let columns = positions.filter_map(|at| self.columns.get(at));
        let names = columns.map(|column| {
            let name = identifier(&column.name);
            if wrapped.contains(&column.number) {
                format!("ARRAY[CASE WHEN true THEN {name} END]")
            } else if column.labels.is_empty() {
                name
            } else {
                // A domain over an enum has no operators. This has the enum's type, and still uses the index.
                format!("CASE WHEN true THEN {name} END")
            }
        });
        format!("({})", Vec::from_iter(names).join(", "))
    }

    /// The values of a key as an SQL row.
    pub(crate) fn key_row<'a>(
        &self,
        values: impl Iterator<Item = &'a str>,
        wrapped: &[i16],
    ) -> String {
        let positions = self.key_positions().into_iter();
        let columns = positions.filter_map(|at| self.columns.get(at));
        let values = columns.zip(values).map(|(column, value)| {
            let (name, value) = (identifier(&column.name), literal(value));
            if wrapped.contains(&column.number) {
                format!("ARRAY[CASE WHEN false THEN {name} ELSE {value} END]")
            } else if column.labels.is_empty() {
                value
            } else {
                // This gives the literal the column's type, which the operators of composite types do not.
                format!("CASE WHEN false THEN {name} ELSE {value} END")
            }
        });
        format!("({})", Vec::from_iter(values).join(", "))
    }

    /// A query for the rows with a value that Delta cannot represent in one of some columns; none without columns.
    /// If any of them is a key, only those count, because the others may become NULL.
    #[must_use]
    pub fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String> {
        let (fields, mut chosen) = (self.layout().fields, self.key_positions());
        chosen.retain(|at| positions.contains(at));
        let is_key = !chosen.is_empty();
        if !is_key {
            chosen.extend(positions);
        }
        let conditions: Vec<_> = (chosen.iter().filter_map(|at| fields.get(*at)))
            .map(|field| is_unrepresentable(&identifier(field.name()), field.data_type(), is_key))
            .collect();
        let (relation, condition) = (self.relation(), conditions.join(" OR "));
        (!conditions.is_empty())
            .then(|| printable_names(&format!("SELECT * FROM {relation} WHERE {condition}")))
    }

    /// Whether the source identifies rows by a key.
    #[must_use]
    pub fn has_key(&self) -> bool {
        !self.key().is_empty()
    }

    /// The numbers of the key's columns.
    pub(crate) fn key(&self) -> &[i16] {
        match &self.identity {
            Identity::Key(numbers) => numbers,
            Identity::Full | Identity::None => &self.unique_key,
        }
    }

    /// The positions of the key among the columns.
    pub(crate) fn key_positions(&self) -> Vec<usize> {
        let position = |number: &i16| self.columns.iter().position(|own| own.number == *number);
        self.key().iter().filter_map(position).collect()
    }

    /// The columns and the key of the target table.
    #[must_use]
    pub fn layout(&self) -> Layout {
        let keys = self.key_positions();
        let field = |(position, column): (usize, &Column)| {
            // An array cannot be a key.
            let data_type = match column.is_array && keys.contains(&position) {
                true => DataType::Utf8,
                false => column.data_type(),
            };
            Field::new(&column.name, data_type, true)
        };
        let fields = self.columns.iter().enumerate().map(field).collect();
        let is_number = |(position, column): &(usize, &Column)| {
            column.base.unwrap_or(column.type_oid) == NUMERIC
                && column.value_type() == DataType::Utf8
                && !(column.is_array && keys.contains(position))
        };
        let numbers = self.columns.iter().enumerate().filter(is_number);
        let numbers = numbers.map(|(_, column)| &column.name);
        Layout {
            filter: self.filter.clone(),
            ..Layout::new(self.source(), fields, keys.clone()).with_numbers(numbers)
        }
    }

    /// Takes the OIDs that `pg_upgrade` does not keep from the table as it is now.
    pub fn renumber(&mut self, live: &Self) {
        self.membership = self.membership.and(live.membership);
        self.late_partitions.clone_from(&live.late_partitions);
        self.primary_key = self.primary_key.and(live.primary_key);
        for column in Arc::make_mut(&mut self.columns) {
            let current = live
                .columns
                .iter()
                .find(|other| other.number == column.number);
            let current = current.and_then(|other| other.generation.as_ref());
            if let Some((known, current)) = column.generation.as_mut().zip(current)
                && known.sql == current.sql
            {
                known.id = current.id;
            }
        }
    }

    /// How many of an earlier shape's tables or partitions have another file now, as after a truncate, and how many it had.
    #[must_use]
    pub fn new_files(&self, earlier: &Self) -> (usize, usize) {
        let is_new = |(oid, old): &(&u32, &(u32, u64))| {
            self.files.get(*oid).is_some_and(|now| now.0 != old.0)
        };
        (
            earlier.files.iter().filter(is_new).count(),
            earlier.files.len(),
        )
    }

    /// Whether a partition of an earlier shape is gone, or has another file although no column was altered.
    #[must_use]
    pub fn has_lost_partitions(&self, earlier: &Self) -> bool {
        let versions = |shape: &Self| {
            Vec::from_iter(
                shape
                    .columns
                    .iter()
                    .map(|column| (column.number, column.version)),
            )
        };
        let is_altered = versions(self) != versions(earlier);
        self.has_other_partitions(earlier)
            && earlier.files.iter().any(|(oid, (before, _))| {
                let now = self.files.get(oid);
                now.is_none_or(|(file, _)| file != before && !is_altered)
            })
    }

    /// Whether it is the same table as an earlier shape, with other partitions, or other files or publications of them.
    #[must_use]
    pub fn has_other_partitions(&self, earlier: &Self) -> bool {
        self.is_partitioned
            && self.oid == earlier.oid
            && (self.files != earlier.files || self.late_partitions != earlier.late_partitions)
    }
}
