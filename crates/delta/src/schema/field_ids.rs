//! Parquet field ids, by which Iceberg readers find columns. Only tables with `iceberg: true` have them.
//!
//! A column's metadata lists its own id, then those of the list elements, map keys and map values in its type, in
//! preorder. Struct members are columns with lists of their own. Under column mapping, a column's id is its mapping id.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Schema};
use serde_json::Value;
use tidegate_change::by_name::field_positions;
use tidegate_change::{Code, Error, Result, types};

use super::FIELD_ID;
use super::column::{Column, ColumnType};
use super::evolve::by_name;

/// Key of the ids in a column's metadata.
pub(crate) const FIELD_IDS: &str = "tidegate.fieldIds";
/// First id of the hidden columns of a file. PyIceberg fails on a column without an id.
const HIDDEN_IDS_START: i64 = 1_000_000;
/// No field of any file has a greater id.
pub const FIELD_ID_MAX: i64 = 2_000_000;

impl Column {
    fn field_ids(&self) -> impl Iterator<Item = i64> {
        let ids = self.metadata.get(FIELD_IDS).and_then(Value::as_array);
        ids.into_iter().flatten().filter_map(Value::as_i64)
    }

    pub(super) fn field_id(&self) -> Option<i64> {
        self.field_ids().next()
    }
}

impl ColumnType {
    /// The list elements, map keys and map values in the type, outside its structs.
    fn unnamed_fields(&self) -> usize {
        match self {
            Self::Primitive(_) | Self::Struct(_) => 0,
            Self::Array { element, .. } => 1 + element.unnamed_fields(),
            Self::Map { key, value, .. } => 2 + key.unnamed_fields() + value.unnamed_fields(),
        }
    }

    fn visit_columns(&mut self, visit: &mut dyn FnMut(&mut Column)) {
        match self {
            Self::Primitive(_) => {}
            Self::Struct(members) => visit_columns(members, visit),
            Self::Array { element, .. } => element.visit_columns(visit),
            Self::Map { key, value, .. } => {
                key.visit_columns(visit);
                value.visit_columns(visit);
            }
        }
    }
}

pub(super) fn visit_columns(columns: &mut [Column], visit: &mut dyn FnMut(&mut Column)) {
    for column in columns {
        visit(column);
        column.data_type.visit_columns(visit);
    }
}

/// Gives ids above `max_id` to the columns that have none.
pub(crate) fn assign_field_ids(columns: &mut [Column], max_id: &mut i64) {
    let mut next = || {
        *max_id += 1;
        *max_id
    };
    visit_columns(columns, &mut |column| {
        if column.field_id().is_none() {
            let mut ids = vec![column.mapping_id().unwrap_or_else(&mut next)];
            ids.extend((0..column.data_type.unnamed_fields()).map(|_| next()));
            column.metadata.insert(FIELD_IDS.into(), ids.into());
        }
    });
}

pub(crate) fn remove_field_ids(columns: &mut [Column]) {
    visit_columns(columns, &mut |column| {
        column.metadata.remove(FIELD_IDS);
    });
}

/// The columns with an id on every field, by physical or logical names; None if a column has no ids.
pub(super) fn identified(columns: &[Column], physical: bool) -> Option<Vec<Field>> {
    let field = |column: &Column| {
        let name = match physical {
            true => column.physical_name(),
            false => &column.name,
        };
        let field = Field::new(name, DataType::Null, true);
        identify(&field, &column.data_type, &mut column.field_ids(), physical)
    };
    columns.iter().map(field).collect()
}

fn identify(
    field: &Field,
    column_type: &ColumnType,
    ids: &mut dyn Iterator<Item = i64>,
    physical: bool,
) -> Option<Field> {
    let id = ids.next()?;
    let mut part = |name, nullable, part_type: &ColumnType| {
        let field = Field::new(name, DataType::Null, nullable);
        identify(&field, part_type, ids, physical)
    };
    let data_type = match column_type {
        ColumnType::Primitive(primitive) => primitive.clone(),
        ColumnType::Struct(members) => DataType::Struct(identified(members, physical)?.into()),
        ColumnType::Array { element, .. } => DataType::List(part("element", true, element)?.into()),
        ColumnType::Map { key, value, .. } => {
            let pair = vec![part("key", false, key)?, part("value", true, value)?];
            DataType::Map(Field::new_struct("key_value", pair, false).into(), false)
        }
    };
    Some(with_id(field, data_type, id))
}

fn with_id(field: &Field, data_type: DataType, id: i64) -> Field {
    Field::new(field.name(), data_type, field.is_nullable())
        .with_metadata(HashMap::from([(FIELD_ID.to_owned(), id.to_string())]))
}

/// The schema of a file with the ids of `table`, and with new ids for its hidden columns.
pub(super) fn identify_file(table: &Schema, file: &Schema) -> Schema {
    let mut next = HIDDEN_IDS_START;
    let visible = field_positions(table.fields());
    let field = |field: &FieldRef| match visible.get(field.name().as_str()) {
        Some(&position) => Arc::new(table.field(position).clone()),
        None => numbered(field, &mut next),
    };
    Schema::new(file.fields().iter().map(field).collect::<Vec<_>>())
}

fn numbered(field: &Field, next: &mut i64) -> FieldRef {
    let id = *next;
    *next += 1;
    Arc::new(with_id(field, numbered_type(field.data_type(), next), id))
}

fn numbered_type(data_type: &DataType, next: &mut i64) -> DataType {
    match data_type {
        DataType::Struct(members) => {
            DataType::Struct(members.iter().map(|own| numbered(own, next)).collect())
        }
        DataType::List(element) => DataType::List(numbered(element, next)),
        DataType::Map(entries, sorted) => {
            let pair = numbered_type(entries.data_type(), next);
            DataType::Map(Field::new(entries.name(), pair, false).into(), *sorted)
        }
        primitive => primitive.clone(),
    }
}

/// Checks that Iceberg v2 can read the files of `previous` as `columns`.
///
/// # Errors
/// `INVALID_ALTER` for a widening that it lacks.
pub(crate) fn check_promotions(columns: &[Column], previous: &[Column]) -> Result<()> {
    let previous = by_name(previous);
    for column in columns {
        let before = previous.get(column.name.as_str());
        if let Some(before) = before.filter(|before| before.field_id().is_some()) {
            check_promotion(&before.data_type, &column.data_type)
                .map_err(|e| e.context(format!("column {}", column.name)))?;
        }
    }
    Ok(())
}

fn check_promotion(from: &ColumnType, to: &ColumnType) -> Result<()> {
    use ColumnType::{Array, Map, Primitive, Struct};
    match (from, to) {
        (Primitive(from), Primitive(to)) if !is_promotion(from, to) => {
            let (from, to) = (types::type_name(from)?, types::type_name(to)?);
            let message = format!("Iceberg cannot change a column from {from} to {to}");
            Err(Error::new(Code::InvalidAlter, message).with_hint(
                "keep the type and add a new column, or change the type with `iceberg: false` and then set \
                 `iceberg: true` again, which rewrites the table",
            ))
        }
        (Struct(from), Struct(to)) => check_promotions(to, from),
        (Array { element: from, .. }, Array { element: to, .. }) => check_promotion(from, to),
        (
            Map { key, value, .. },
            Map {
                key: to_key,
                value: to_value,
                ..
            },
        ) => check_promotion(key, to_key).and_then(|()| check_promotion(value, to_value)),
        _ => Ok(()),
    }
}

/// Whether a Delta widening is one of Iceberg v2 too (Iceberg spec: "Schema Evolution").
fn is_promotion(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Decimal128(_, from), DataType::Decimal128(_, to)) => from == to,
        _ => {
            from == to
                || (from.is_integer() && to.is_integer())
                || (from.is_floating() && to.is_floating())
        }
    }
}
