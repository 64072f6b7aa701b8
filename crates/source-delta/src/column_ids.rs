//! Compares the schemas of two versions of another engine's table, by column id where it has column mapping.

use arrow::datatypes::DataType as ArrowType;
use delta_kernel::Snapshot;
use delta_kernel::engine::arrow_conversion::TryFromKernel;
use delta_kernel::schema::{DataType, StructField, StructType};
use delta_kernel::table_features::ColumnMappingMode;
use tidegate_change::types;

use crate::column_types::is_widened;
use crate::columns::ColumnChanges;

const MAX_COLUMN_ID: &str = "delta.columnMapping.maxColumnId";

pub(crate) fn compare(before: &Snapshot, after: &Snapshot) -> ColumnChanges {
    let [old_mode, new_mode] =
        [before, after].map(|own| own.table_configuration().column_mapping_mode());
    let has_ids = old_mode != ColumnMappingMode::None && new_mode != ColumnMappingMode::None;
    // Only a restore both ends column mapping and adds a column.
    let loses_ids = old_mode != ColumnMappingMode::None && new_mode == ColumnMappingMode::None;
    let (old, new) = (before.schema(), after.schema());
    // A replaced table has only new ids, and its feed has all its rows.
    let has_ids = has_ids && old.fields().any(|own| by_id(&new, own).is_some());
    let is_same = |old: &StructField, new: &StructField| match has_ids {
        true => old.column_mapping_id() == new.column_mapping_id(),
        false if loses_ids && old.physical_name(old_mode) == new.name => true,
        false => old.name.eq_ignore_ascii_case(&new.name),
    };
    let properties = before.table_configuration().metadata().configuration();
    let max_id: Option<i64> = properties.get(MAX_COLUMN_ID).and_then(|id| id.parse().ok());
    let mut changes = ColumnChanges::default();
    for field in old.fields() {
        let Some(now) = new.fields().find(|own| is_same(field, own)) else {
            changes.dropped.push(field.name.clone());
            continue;
        };
        if (has_ids || loses_ids) && now.name != field.name {
            changes.renamed.insert(field.name.clone(), now.name.clone());
        }
        if let [Ok(from), Ok(to)] =
            [&field.data_type, &now.data_type].map(ArrowType::try_from_kernel)
        {
            changes
                .widened
                .extend(is_widened(&from, &to).then(|| now.name.clone()));
            changes.has_narrowing |= types::is_narrowed(&from, &to);
        }
        if has_ids && !keeps_members(&field.data_type, &now.data_type, max_id) {
            changes.stale.push(now.name.clone());
        } else if !keeps_values(&field.data_type, &now.data_type) {
            changes.retyped.push(field.name.clone());
        }
    }
    for field in new.fields() {
        if !old.fields().any(|own| is_same(own, field)) {
            changes.added.push(field.name.clone());
            if loses_ids || (has_ids && is_restored(field, max_id)) {
                changes.restored.push(field.name.clone());
            }
        }
    }
    changes
}

/// Whether a conversion to the new type never turns one value into another.
fn keeps_values(old: &DataType, new: &DataType) -> bool {
    match [old, new].map(ArrowType::try_from_kernel) {
        [Ok(old), Ok(new)] => {
            types::evolves_to(&old, &new)
                || (old.is_integer() && (new.is_integer() || new == ArrowType::Utf8))
        }
        _ => old == new,
    }
}

fn by_id<'a>(schema: &'a StructType, field: &StructField) -> Option<&'a StructField> {
    let mut fields = schema.fields();
    fields.find(|own| own.column_mapping_id() == field.column_mapping_id())
}

/// Whether an added field has an id that was used before. Its values then return with the files that still hold them.
fn is_restored(field: &StructField, max_id: Option<i64>) -> bool {
    field.column_mapping_id() <= max_id
}

/// Whether nested fields were at most added.
fn keeps_members(old: &DataType, new: &DataType, max_id: Option<i64>) -> bool {
    let keeps = |old: &DataType, new: &DataType| keeps_members(old, new, max_id);
    match (old, new) {
        (DataType::Struct(old), DataType::Struct(new)) => {
            let is_kept = |field: &StructField| {
                by_id(new, field).is_some_and(|now| {
                    now.name == field.name && keeps(&field.data_type, &now.data_type)
                })
            };
            let mut added = new.fields().filter(|own| by_id(old, own).is_none());
            old.fields().all(is_kept) && !added.any(|own| is_restored(own, max_id))
        }
        (DataType::Array(old), DataType::Array(new)) => keeps(&old.element_type, &new.element_type),
        (DataType::Map(old), DataType::Map(new)) => {
            keeps(&old.key_type, &new.key_type) && keeps(&old.value_type, &new.value_type)
        }
        _ => true,
    }
}
