//! Keeps names such as `y`, `no` or `007` in table settings from becoming booleans and numbers.
//!
//! Table settings are overlaid as untyped values, for which YAML infers the type. An excluded column `y` would be stored.

use serde_json::{Value, json};
use tidegate_change::yaml;

use super::rules::Fields;

/// The settings that hold a name or other literal text. `*` is any item of a list, or any field of a mapping.
const TEXT_SETTINGS: &[&str] = &[
    "cluster_by.*",
    "column_list.*",
    "columns_to_update",
    "dropped_columns.*",
    "event_time",
    "except_column_list.*",
    "expectations.*.name",
    "ignore_null_updates.*",
    "ignore_null_updates.except.*",
    "keys.*",
    "match",
    "name",
    "partition_by.*",
    "poll.column",
    "scope_by.*",
    "sequence_by",
    "sequence_by.*",
    "source.after_field",
    "source.before_field",
    "source.before_prefix",
    "source.change_seq_column",
    "source.commit_time_column",
    "source.null_value",
    "source.op_column",
    "source.operation_field",
    "source.table",
    "source.table.*",
    "source.timestamp_field",
    "source.unavailable_value",
    "track_history_column_list.*",
    "track_history_except_column_list.*",
];

/// The settings that create columns. They only get a warning, because an existing table has a column `true` for `name: y`,
/// and would reject a file without it.
const CREATING_SETTINGS: &[&str] = &[
    "history_columns.current",
    "history_columns.end",
    "history_columns.end_time",
    "history_columns.start",
    "history_columns.start_time",
    "renamed_columns.*",
    "schema.*.name",
    "source.columns.*",
    "source.metadata_columns.*",
];

/// The first setting of a pipeline file that creates a column whose name YAML has read as a boolean.
pub(super) fn setting_with_boolean_name(file: &Value) -> Option<&'static str> {
    let entries = file["tables"].as_array().into_iter().flatten();
    entries.chain([&file["defaults"]]).find_map(|settings| {
        let mut paths = CREATING_SETTINGS.iter().copied();
        paths.find(|path| has_boolean(&select(settings, &[*path])))
    })
}

fn has_boolean(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(has_boolean),
        Value::Array(items) => items.iter().any(has_boolean),
        _ => value.is_boolean(),
    }
}

/// Gives the names in `defaults` and in the entries their spelling in `text`. Returns whether any changed.
pub(super) fn restore(text: &str, defaults: &mut Fields, entries: &mut [Fields]) -> bool {
    let wanted = json!({
        "defaults": text_settings(defaults),
        "tables": Vec::from_iter(entries.iter().map(text_settings)),
    });
    let Some(spelled) = yaml::spelled(text, &wanted) else {
        return false;
    };
    let mut has_changed = restore_fields(defaults, &spelled["defaults"]);
    for (position, entry) in entries.iter_mut().enumerate() {
        has_changed |= restore_fields(entry, &spelled["tables"][position]);
    }
    has_changed
}

/// The settings with null for every scalar outside [`TEXT_SETTINGS`].
fn text_settings(fields: &Fields) -> Value {
    select(&Value::Object(fields.clone()), TEXT_SETTINGS)
}

fn select(value: &Value, paths: &[&str]) -> Value {
    let select_child = |name: &str, child: &Value| {
        let below = Vec::from_iter(paths.iter().copied().filter_map(|path| {
            let (step, rest) = path.split_once('.').unwrap_or((path, ""));
            (step == "*" || step == name).then_some(rest)
        }));
        select(child, &below)
    };
    match value {
        Value::Object(fields) => Value::Object(
            fields
                .iter()
                .map(|(name, field)| (name.clone(), select_child(name, field)))
                .collect(),
        ),
        Value::Array(items) => {
            Value::Array(items.iter().map(|item| select_child("*", item)).collect())
        }
        _ if paths.contains(&"") => value.clone(),
        _ => Value::Null,
    }
}

fn restore_fields(fields: &mut Fields, spelled: &Value) -> bool {
    let mut has_changed = false;
    for (name, field) in fields {
        has_changed |= restore_value(field, &spelled[name]);
    }
    has_changed
}

fn restore_value(value: &mut Value, spelled: &Value) -> bool {
    let mut has_changed = false;
    match value {
        Value::Object(fields) => has_changed = restore_fields(fields, spelled),
        Value::Array(items) => {
            for (position, item) in items.iter_mut().enumerate() {
                has_changed |= restore_value(item, &spelled[position]);
            }
        }
        Value::Bool(_) | Value::Number(_) => {
            // A name such as 2024 is read back correctly, and must still equal the file that is already stored.
            let stored = value.to_string();
            has_changed = spelled
                .as_str()
                .is_some_and(|text| value.is_boolean() || text != stored);
            if has_changed {
                value.clone_from(spelled);
            }
        }
        Value::Null | Value::String(_) => {}
    }
    has_changed
}
