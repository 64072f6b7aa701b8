//! How the masks and exclusions of `defaults`, of the entries and of an existing table add up.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};
use tidegate_change::spec::{Hiding, Mask, ResolvedSpec, SourceFormat};
use tidegate_change::{Result, TableSpec};

/// The settings of `defaults` or of one entry in a pipeline file.
type Fields = Map<String, Value>;

/// What `defaults` and the entries of one target hide, including what a later entry overrides.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    masks: BTreeMap<String, Mask>,
    exclusions: BTreeSet<String>,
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

/// The table property that marks a mask which the table shares with others, so that it may lack the column.
pub(crate) fn optional_property(name: &str) -> String {
    format!("column.{}.optional", name.to_lowercase())
}

impl Layers {
    /// Marks the masks of a new table that come from `defaults`, or from an entry with a wildcard.
    pub fn mark_optional(&self, spec: &mut TableSpec) {
        let shared = self
            .masks
            .keys()
            .filter(|name| !self.required.contains(*name));
        for name in shared.filter(|_| spec.source.format != SourceFormat::Postgres) {
            spec.properties
                .insert(optional_property(name), "true".to_owned());
        }
    }

    /// Adds `defaults` or an entry. An empty `mask` discards the earlier masks, and an empty list the earlier exclusions.
    pub fn with(mut self, fields: &Fields, is_for_one_table: bool) -> Self {
        if masks_of(fields).is_some_and(Fields::is_empty) {
            self.masks.clear();
        }
        let list = fields.get("except_column_list");
        let excluded = list.and_then(Value::as_array).into_iter().flatten();
        let mut names = Vec::from_iter(excluded.filter_map(Value::as_str));
        if list.is_some() && names.is_empty() {
            self.exclusions.clear();
        }
        self.exclusions
            .extend(names.iter().copied().map(str::to_owned));
        for (name, mask) in masks_of(fields).into_iter().flatten() {
            let mask = if mask == "hash" {
                Mask::Hash
            } else {
                Mask::Null
            };
            self.masks.insert(name.clone(), mask);
            names.push(name);
        }
        if is_for_one_table {
            self.required.extend(names.into_iter().map(str::to_owned));
        }
        self
    }

    /// Adds the masks and exclusions that a later entry does not repeat. An existing table gets only those that it has.
    pub fn add_hiding(&self, spec: &mut TableSpec, existing: Option<&TableSpec>) {
        for (name, hiding) in self.unrepeated(spec) {
            let has_it = |existing: &TableSpec| match hiding {
                Hiding::Masked(_) => has_mask(existing, name),
                Hiding::Excluded => existing.excludes(name),
            };
            if existing.is_none_or(has_it) {
                add_name(spec, name, hiding);
            }
        }
    }

    /// The names that the last entry's settings neither mask nor exclude.
    pub fn unrepeated(&self, settings: &TableSpec) -> Vec<(&str, Hiding)> {
        let masks = self
            .masks
            .iter()
            .map(|(name, mask)| (name.as_str(), Hiding::Masked(*mask)));
        let excluded = self
            .exclusions
            .iter()
            .filter(|name| !settings.excludes(name));
        let all = masks.chain(excluded.map(|name| (name.as_str(), Hiding::Excluded)));
        all.filter(|(name, _)| !has_mask(settings, name)).collect()
    }
}

fn add_name(spec: &mut TableSpec, name: &str, hiding: Hiding) {
    // A declared schema may lack the name only if the table records its exclusion.
    let is_undeclared = spec.schema.is_some() && !spec.declares(name);
    match &mut spec.except_column_list {
        Some(list) if hiding == Hiding::Excluded && !is_undeclared => list.push(name.to_owned()),
        _ => spec.hide(name, hiding),
    }
}

/// The spec of an existing table with the [unrepeated](Layers::unrepeated) names that it does not hide yet. With
/// `is_accepted`, the user has agreed to those that the table stores.
///
/// # Errors
/// `INVALID_SPEC` if the table stores one of them in clear text, and the user has not decided about it.
pub fn adopt_hiding(
    stored: &ResolvedSpec,
    names: &[(&str, Hiding)],
    is_accepted: bool,
) -> Result<TableSpec> {
    let hidden = stored.hidden();
    let mut spec = stored.spec.clone();
    for &(name, hiding) in names {
        let column = stored.column_of_field(name);
        let name = column.unwrap_or(name);
        if hidden.get(name).is_some() || spec.excludes(name) || spec.allows(name) {
            continue;
        }
        if column.is_none() {
            add_name(&mut spec, name, hiding);
        } else if is_accepted {
            spec.allow(name);
        } else if !spec.is_control(name) {
            let reason = "the table stores a column that `defaults` or an earlier entry hides";
            return Err(spec.uncertain_column(name, reason));
        }
    }
    Ok(spec)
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
            layers.add_hiding(&mut spec, existing.as_ref());
            assert_eq!(json!(spec.mask), expected, "{masks}");
            let names = layers.unrepeated(&spec).into_iter().map(|(name, _)| name);
            assert_eq!(Vec::from_iter(names).join(" "), overridden, "{masks}");
        }
    }

    #[test]
    fn exclusions_add_up_unless_a_list_is_empty() {
        let defaults = json!({"except_column_list": ["ssn"]});
        for (list, expected) in [
            (json!(["note"]), json!(["note", "ssn"])),
            (json!([]), json!([])),
            (json!(null), json!(null)),
        ] {
            let entry = json!({"except_column_list": list});
            let layers = Layers::default()
                .with(defaults.as_object().unwrap(), false)
                .with(entry.as_object().unwrap(), false);
            let mut spec = table(entry);
            layers.add_hiding(&mut spec, None);
            assert_eq!(json!(spec.except_column_list), expected, "{list}");
        }
    }

    #[test]
    fn a_table_that_stores_an_excluded_column_stops_unless_that_was_accepted() {
        let stored = crate::test_tables::table("");
        let adopt = |name: &str, is_accepted: bool| {
            adopt_hiding(&stored, &[(name, Hiding::Excluded)], is_accepted)
        };
        let error = adopt("email", false).unwrap_err();
        assert!(error.hint().unwrap().contains("--allow-column email"));
        assert!(adopt("email", true).unwrap().allows("email"));
        assert!(adopt("ssn", false).unwrap().excludes("ssn"));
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
