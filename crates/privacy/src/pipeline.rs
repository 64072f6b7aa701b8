//! How the masks and exclusions of `defaults`, of the entries and of an existing table add up.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use tidegate_change::TableSpec;
use tidegate_change::spec::{Hiding, Mask, ResolvedSpec, SourceFormat};

/// The settings of `defaults` or of one entry in a pipeline file.
type Fields = Map<String, Value>;

/// What `defaults` and the entries of one target hide, including what a later entry overrides.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    masks: BTreeMap<String, Mask>,
    /// Every name under `mask` or `except_column_list`.
    names: BTreeSet<String>,
    /// The names that entries for a single source table list.
    pub required: BTreeSet<String>,
}

/// The setting `mask`, by column.
pub fn masks_of(fields: &Fields) -> Option<&Fields> {
    fields.get("mask")?.as_object()
}

fn has_mask(spec: &TableSpec, name: &str) -> bool {
    spec.mask
        .keys()
        .any(|masked| masked.eq_ignore_ascii_case(name))
}

impl Layers {
    /// Adds `defaults` or an entry. An empty `mask` discards the earlier masks.
    pub fn with(mut self, fields: &Fields, is_for_one_table: bool) -> Self {
        if masks_of(fields).is_some_and(Fields::is_empty) {
            self.masks.clear();
        }
        let excluded = fields.get("except_column_list").and_then(Value::as_array);
        let mut names = Vec::from_iter(excluded.into_iter().flatten().filter_map(Value::as_str));
        for (name, mask) in masks_of(fields).into_iter().flatten() {
            let mask = if mask == "hash" {
                Mask::Hash
            } else {
                Mask::Null
            };
            self.masks.insert(name.clone(), mask);
            names.push(name);
        }
        for name in names {
            self.names.insert(name.to_owned());
            self.required
                .extend(is_for_one_table.then(|| name.to_owned()));
        }
        self
    }

    /// Whether neither `defaults` nor an entry hides a column.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// Adds the masks that a later entry does not repeat. An existing table gets only those that it has.
    pub fn add_masks(&self, spec: &mut TableSpec, existing: Option<&TableSpec>) {
        for (name, mask) in &self.masks {
            if !has_mask(spec, name) && existing.is_none_or(|existing| has_mask(existing, name)) {
                spec.mask.insert(name.clone(), *mask);
            }
        }
    }

    /// The names that a later entry does not repeat.
    pub fn overridden(&self, settings: &TableSpec) -> Vec<String> {
        let is_private = !self.masks.is_empty()
            || settings.mask_secret.is_some()
            || settings.source.format == SourceFormat::Postgres;
        let is_overridden =
            |name: &&String| is_private && !has_mask(settings, name) && !settings.excludes(name);
        self.names.iter().filter(is_overridden).cloned().collect()
    }
}

/// Adds to the file's settings what a table hides since a rename in its source, or since `table hide`.
pub fn keep_hidden(spec: &mut TableSpec, stored: &ResolvedSpec) {
    let is_mirror = stored.spec.source.format == SourceFormat::Postgres;
    for (name, mask) in &stored.spec.mask {
        let is_needed = is_mirror || stored.column_of_field(name).is_some();
        if is_needed && (*mask == Mask::Null || !has_mask(spec, name)) {
            spec.hide(name, Hiding::Masked(*mask));
        }
    }
    if let Some(selected) = &mut spec.column_list {
        selected.retain(|name| !stored.spec.was_excluded(name));
    }
    for name in stored.spec.except_column_list.iter().flatten() {
        if (is_mirror || stored.spec.was_excluded(name)) && !spec.excludes(name) {
            spec.except_column_list
                .get_or_insert_default()
                .push(name.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn table(mut settings: Value) -> TableSpec {
        settings["name"] = json!("t");
        TableSpec::from_json(&settings.to_string()).unwrap()
    }

    #[test]
    fn the_masks_of_defaults_and_an_entry_add_up() {
        let defaults = json!({"mask": {"email": "hash"}});
        let is_for_one_table = false;
        // The entry's masks, those of the existing table, the result, and the names that are overridden.
        for (masks, existing, expected, overridden) in [
            (
                json!({"ssn": "null"}),
                None,
                json!({"email": "hash", "ssn": "null"}),
                "",
            ),
            (json!({"EMAIL": "null"}), None, json!({"EMAIL": "null"}), ""),
            (json!({}), None, json!({}), ""),
            (
                json!({"ssn": "null"}),
                Some(json!({})),
                json!({"ssn": "null"}),
                "email",
            ),
        ] {
            let entry = json!({"mask": masks});
            let layers = Layers::default()
                .with(defaults.as_object().unwrap(), is_for_one_table)
                .with(entry.as_object().unwrap(), is_for_one_table);
            let existing = existing.map(|masks| table(json!({"mask": masks})));
            let mut spec = table(entry);
            layers.add_masks(&mut spec, existing.as_ref());
            assert_eq!(json!(spec.mask), expected, "{masks}");
            assert_eq!(layers.overridden(&spec).join(" "), overridden, "{masks}");
        }
    }

    #[test]
    fn an_edited_file_cannot_weaken_a_stored_mask() {
        for (stored, edited, expected) in [
            ("hash", json!({}), Mask::Hash),
            ("hash", json!({"email": "null"}), Mask::Null),
            ("null", json!({"email": "hash"}), Mask::Null),
        ] {
            let schema = json!([{"name": "email", "type": "string"}]);
            let stored = table(json!({"schema": schema, "mask": {"email": stored}}));
            let mut spec = table(json!({"mask": edited}));
            keep_hidden(&mut spec, &ResolvedSpec::declared(stored));
            assert_eq!(spec.mask["email"], expected, "{edited}");
        }
    }
}
