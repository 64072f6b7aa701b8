//! Schemas of a table over its versions: names, ids of column mapping, and the record of widening.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::{DataType, Field, Fields, Schema};
use serde_json::{Value, json};
use tidegate_change::spec::{ChangeKind, ColumnChange};
use tidegate_change::{Code, Digest, Error, Result, TableSpec, types};

use super::column::{ColumnType, of_arrow};
use super::field_ids::{FIELD_IDS, visit_columns};
use super::{Column, same_type};
use crate::log::TableSnapshot;

const TYPE_CHANGES: &str = "delta.typeChanges";
/// Characters that Delta forbids in column names without column mapping.
const FORBIDDEN: &str = " ,;{}()\n\t=";

/// Columns with their metadata, and the highest id that column mapping or field ids have used.
#[derive(Clone, Debug)]
pub(crate) struct Assigned {
    pub(crate) columns: Vec<Column>,
    pub(crate) max_id: i64,
}

/// What decides the ids and physical names of new columns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mapping<'a> {
    pub(crate) table_id: &'a str,
    /// The highest id so far.
    pub(crate) max_id: i64,
    /// All renames and drops. Files may still have other columns under their names.
    pub(crate) changes: &'a [ColumnChange],
}

/// Applies renames and drops to the columns of a version. `wanted` are the columns after them.
///
/// A renamed column keeps its ids, by which readers find it in earlier files. Without column mapping all files are
/// rewritten, so it has no earlier type.
pub(crate) fn follow_changes(
    columns: &mut Vec<Column>,
    changes: &[ColumnChange],
    wanted: &Schema,
    is_mapped: bool,
) {
    for (number, change) in changes.iter().enumerate() {
        let at = columns.iter().position(|column| column.name == change.name);
        let Some(at) = at.filter(|_| change.kind != ChangeKind::Added) else {
            continue;
        };
        let mut column = columns.remove(at);
        columns.retain(|other| Some(other.name.as_str()) != change.target());
        let ChangeKind::Renamed(to) = &change.kind else {
            continue;
        };
        let last = ColumnChange::follow(&changes[number + 1..], to);
        let last = last.and_then(|name| wanted.field_with_name(name).ok());
        if is_mapped {
            let physical = column.physical_name().to_owned();
            column.set_physical_name(&physical);
        } else if last
            .is_some_and(|field| same_type(field.data_type(), &column.data_type.arrow(false)))
        {
            column.metadata.remove(TYPE_CHANGES);
        } else {
            continue;
        }
        column.name.clone_from(to);
        columns.insert(at.min(columns.len()), column);
    }
}

/// Gives a column the types of `wanted` that `change` selects. All files are rewritten, so this is no widening.
pub(crate) fn convert_column(column: &mut Column, wanted: &DataType, change: types::LeafChange) {
    if convert_type(&mut column.data_type, wanted, change) {
        column.metadata.remove(TYPE_CHANGES);
        // Iceberg has no such promotion, so it gets a new field.
        column.metadata.remove(FIELD_IDS);
    }
}

/// Returns whether the type changed outside of its structs, whose members have their own metadata.
fn convert_type(
    column_type: &mut ColumnType,
    wanted: &DataType,
    change: types::LeafChange,
) -> bool {
    // A type that Delta lacks is reported when the new columns are assigned.
    if matches!(column_type, ColumnType::Primitive(stored) if change(stored, wanted))
        && let Ok(converted) = super::column::type_of_arrow(wanted)
    {
        *column_type = converted;
        return true;
    }
    match (column_type, wanted) {
        (ColumnType::Array { element, .. }, DataType::List(item)) => {
            convert_type(element, item.data_type(), change)
        }
        (ColumnType::Map { value, .. }, DataType::Map(entries, _)) => match entries.data_type() {
            DataType::Struct(pair) => pair
                .last()
                .is_some_and(|field| convert_type(value, field.data_type(), change)),
            _ => false,
        },
        (ColumnType::Struct(members), DataType::Struct(fields)) => {
            for member in members {
                if let Some((_, field)) = fields.find(&member.name) {
                    convert_column(member, field.data_type(), change);
                }
            }
            false
        }
        _ => false,
    }
}

/// Whether no version so far has had a data file. A batch with rows always leaves a state domain behind.
pub(crate) fn never_had_rows(snapshot: &TableSnapshot) -> bool {
    snapshot.files.is_empty()
        && !snapshot
            .domains
            .keys()
            .any(|name| name.starts_with("tidegate.state."))
}

impl Assigned {
    /// Drops the record of widening. A table that never had a data file does not need that reader feature.
    pub(crate) fn forget_widening(&mut self) {
        visit_columns(&mut self.columns, &mut |column| {
            column.metadata.remove(TYPE_CHANGES);
        });
    }
}

/// Whether a declared name, here or in a struct, needs column mapping. Inferred names never enable it, because
/// that would lock out readers; they are written as they are.
pub(crate) fn needs_mapping(spec: &TableSpec, stored: &Schema) -> Result<bool> {
    let stored: BTreeSet<&String> = stored.fields().iter().map(|field| field.name()).collect();
    let declared = spec
        .schema
        .iter()
        .flatten()
        .filter(|column| stored.contains(&column.name));
    let fields = declared.map(|column| Ok(Field::new(&column.name, column.data_type()?, true)));
    Ok(forbidden_column(&of_arrow(&fields.collect::<Result<Fields>>()?)?).is_some())
}

/// The first column whose name, or a name in it, needs column mapping.
pub(crate) fn forbidden_column(columns: &[Column]) -> Option<&str> {
    let is_bad = |column: &Column| is_forbidden(&column.name);
    let found = columns
        .iter()
        .find(|column| is_bad(column) || any_in_type(&column.data_type, &is_bad));
    found.map(|column| column.name.as_str())
}

/// Whether Delta forbids the name without column mapping.
fn is_forbidden(name: &str) -> bool {
    name.contains(|c| FORBIDDEN.contains(c))
}

/// Whether a type is used anywhere.
pub(crate) fn uses_type(columns: &[Column], wanted: &DataType) -> bool {
    columns
        .iter()
        .any(|column| type_uses(&column.data_type, wanted))
}

/// Whether some column was widened.
pub(crate) fn was_widened(columns: &[Column]) -> bool {
    any_column(columns, &|column| {
        column.metadata.contains_key(TYPE_CHANGES)
    })
}

/// A digest of the recorded type changes for which [`types::refines_to`] holds, with the physical names of their columns.
pub(super) fn refinements(columns: &[Column]) -> Option<String> {
    if !was_widened(columns) {
        return None;
    }
    let refines = |change: &&Value| {
        let parse = |key: &str| types::parse_type(change.get(key)?.as_str()?).ok();
        let pair = parse("fromType").zip(parse("toType"));
        pair.is_some_and(|(from, to)| types::refines_to(&from, &to))
    };
    let mut found = Vec::new();
    visit_columns(&mut columns.to_vec(), &mut |column| {
        let changes = column.metadata.get(TYPE_CHANGES).and_then(Value::as_array);
        for change in changes.into_iter().flatten().filter(refines) {
            found.push(format!("{} {}", column.physical_name(), change["toType"]));
        }
    });
    let digest = Digest::of(found.join("\n").as_bytes());
    let short = u64::from_be_bytes(*digest.0.first_chunk()?);
    (!found.is_empty()).then(|| format!("{short:016x}"))
}

fn any_column(columns: &[Column], holds: &dyn Fn(&Column) -> bool) -> bool {
    columns
        .iter()
        .any(|column| holds(column) || any_in_type(&column.data_type, holds))
}

fn any_in_type(data_type: &ColumnType, holds: &dyn Fn(&Column) -> bool) -> bool {
    match data_type {
        ColumnType::Primitive(_) => false,
        ColumnType::Struct(members) => any_column(members, holds),
        ColumnType::Array { element, .. } => any_in_type(element, holds),
        ColumnType::Map { key, value, .. } => any_in_type(key, holds) || any_in_type(value, holds),
    }
}

fn type_uses(data_type: &ColumnType, wanted: &DataType) -> bool {
    match data_type {
        ColumnType::Primitive(primitive) => primitive == wanted,
        ColumnType::Struct(members) => uses_type(members, wanted),
        ColumnType::Array { element, .. } => type_uses(element, wanted),
        ColumnType::Map { key, value, .. } => type_uses(key, wanted) || type_uses(value, wanted),
    }
}

/// The columns of a schema with the metadata of the same columns before, and the record of what was widened.
///
/// # Errors
/// `INVALID_SPEC` for names that Delta cannot hold, `INVALID_ALTER` for a change that is no widening.
pub(crate) fn assign(
    previous: &[Column],
    schema: &Schema,
    mut mapping: Option<Mapping<'_>>,
) -> Result<Assigned> {
    let mut columns = of_arrow(schema.fields())?;
    check_names(&columns)?;
    // Unchanged columns are not checked again, so tables written before this check can still be updated.
    let known = by_name(previous);
    for column in &columns {
        let before = known
            .get(column.name.as_str())
            .map(|before| before.data_type.arrow(false));
        if before != Some(column.data_type.arrow(false)) {
            check_nested_names(&column.data_type)
                .map_err(|e| e.context(format!("column {}", column.name)))?;
        }
    }
    inherit(&mut columns, previous)?;
    if let Some(mapping) = &mut mapping {
        assign_ids(&mut columns, previous, mapping);
    }
    let max_id = mapping.map_or(0, |mapping| mapping.max_id);
    Ok(Assigned { columns, max_id })
}

pub(super) fn by_name(columns: &[Column]) -> BTreeMap<&str, &Column> {
    columns
        .iter()
        .map(|column| (column.name.as_str(), column))
        .collect()
}

fn check_names(columns: &[Column]) -> Result<()> {
    let mut seen = BTreeSet::new();
    for column in columns {
        let name = &column.name;
        if name.is_empty() {
            return Err(Error::new(Code::InvalidSpec, "a column has an empty name")
                .with_hint("give it a name under source.columns"));
        }
        if !seen.insert(name.to_lowercase()) {
            let message = format!("column {name}: another column's name differs only in case");
            return Err(Error::new(Code::InvalidSpec, message)
                .with_hint("rename one of them under source.columns"));
        }
    }
    Ok(())
}

fn check_nested_names(data_type: &ColumnType) -> Result<()> {
    match data_type {
        ColumnType::Primitive(_) => Ok(()),
        ColumnType::Struct(members) => {
            check_names(members)
                .map_err(|e| e.with_hint("declare the enclosing column as string or map"))?;
            members
                .iter()
                .try_for_each(|member| check_nested_names(&member.data_type))
        }
        ColumnType::Array { element, .. } => check_nested_names(element),
        ColumnType::Map { key, value, .. } => {
            check_nested_names(key).and_then(|()| check_nested_names(value))
        }
    }
}

fn inherit(columns: &mut [Column], previous: &[Column]) -> Result<()> {
    let previous = by_name(previous);
    for column in columns {
        let Some(before) = previous.get(column.name.as_str()) else {
            continue;
        };
        column.metadata = before.metadata.clone();
        let mut changes = Vec::new();
        inherit_type(&mut column.data_type, &before.data_type, "", &mut changes)
            .map_err(|e| e.context(format!("column {}", column.name)))?;
        if !changes.is_empty() {
            let known = column
                .metadata
                .get(TYPE_CHANGES)
                .and_then(Value::as_array)
                .cloned();
            let mut all = known.unwrap_or_default();
            all.extend(changes);
            column
                .metadata
                .insert(TYPE_CHANGES.into(), Value::Array(all));
        }
    }
    Ok(())
}

fn inherit_type(
    data_type: &mut ColumnType,
    before: &ColumnType,
    field_path: &str,
    changes: &mut Vec<Value>,
) -> Result<()> {
    let below = |part: &str| {
        if field_path.is_empty() {
            part.to_owned()
        } else {
            format!("{field_path}.{part}")
        }
    };
    match (data_type, before) {
        (ColumnType::Primitive(to), ColumnType::Primitive(from)) if to == from => Ok(()),
        (ColumnType::Primitive(to), ColumnType::Primitive(from)) => {
            let (from_type, to_type) = (types::type_name(from)?, types::type_name(to)?);
            if !types::widens_to(from, to) {
                let message = format!("cannot widen {from_type} to {to_type}");
                return Err(Error::new(Code::InvalidAlter, message));
            }
            let mut change = json!({ "fromType": from_type, "toType": to_type });
            if let Some(map) = change.as_object_mut().filter(|_| !field_path.is_empty()) {
                map.insert("fieldPath".into(), field_path.into());
            }
            changes.push(change);
            Ok(())
        }
        (ColumnType::Struct(members), ColumnType::Struct(before)) => inherit(members, before),
        (
            ColumnType::Array { element, .. },
            ColumnType::Array {
                element: before, ..
            },
        ) => inherit_type(element, before, &below("element"), changes),
        (
            ColumnType::Map { key, value, .. },
            ColumnType::Map {
                key: key_before,
                value: value_before,
                ..
            },
        ) => {
            inherit_type(key, key_before, &below("key"), changes)?;
            inherit_type(value, value_before, &below("value"), changes)
        }
        _ => Err(Error::new(Code::InvalidAlter, "incompatible type change")),
    }
}

fn assign_ids(columns: &mut [Column], previous: &[Column], mapping: &mut Mapping<'_>) {
    let previous = by_name(previous);
    for column in columns {
        let before = previous.get(column.name.as_str());
        if column.mapping_id().is_none() {
            let id = column.field_id().unwrap_or_else(|| {
                mapping.max_id += 1;
                mapping.max_id
            });
            let was_used =
                |change: &ColumnChange| change.name.to_lowercase() == column.name.to_lowercase();
            let is_free = !is_forbidden(&column.name) && !mapping.changes.iter().any(was_used);
            // Files from before the mapping have the column's name; and where names are the same,
            // readers that map only half (partition values, change data) are right.
            let physical = match before.is_some() || is_free {
                true => column.physical_name().to_owned(),
                false => physical_name(mapping.table_id, id),
            };
            column.set_mapping(id, &physical);
        }
        let before = before.map(|before| &before.data_type);
        assign_type_ids(&mut column.data_type, before, mapping);
    }
}

fn assign_type_ids(
    data_type: &mut ColumnType,
    before: Option<&ColumnType>,
    mapping: &mut Mapping<'_>,
) {
    match data_type {
        ColumnType::Primitive(_) => {}
        ColumnType::Struct(members) => {
            let before = match before {
                Some(ColumnType::Struct(before)) => before.as_slice(),
                _ => &[],
            };
            assign_ids(members, before, mapping);
        }
        ColumnType::Array { element, .. } => {
            let before = match before {
                Some(ColumnType::Array { element, .. }) => Some(element.as_ref()),
                _ => None,
            };
            assign_type_ids(element, before, mapping);
        }
        ColumnType::Map { key, value, .. } => {
            let (key_before, value_before) = match before {
                Some(ColumnType::Map { key, value, .. }) => {
                    (Some(key.as_ref()), Some(value.as_ref()))
                }
                _ => (None, None),
            };
            assign_type_ids(key, key_before, mapping);
            assign_type_ids(value, value_before, mapping);
        }
    }
}

/// A name that depends on the table and the column's id alone, so that a retry gives the same.
fn physical_name(table_id: &str, id: i64) -> String {
    let digest = blake3::hash(format!("{table_id}/{id}").as_bytes());
    let mut bytes = [0u8; 16];
    for (to, from) in bytes.iter_mut().zip(digest.as_bytes()) {
        *to = *from;
    }
    format!(
        "col-{}",
        uuid::Builder::from_custom_bytes(bytes).into_uuid()
    )
}
