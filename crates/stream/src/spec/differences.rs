//! Compares the settings of a pipeline file with the spec of a stored table.

use serde_json::{Value, json};
use tidegate_change::spec::alter::alter;
use tidegate_change::spec::{OnUnrepresentable, ResolvedSpec, TextComparisons, Ties};
use tidegate_change::{Result, TableSpec};

use super::Target;
use super::rules::{Fields, parse};

/// The fields that a table gets from its source or its lake if the file omits them.
const DERIVED_FIELDS: [&str; 8] = [
    "dialect",
    "name",
    "location",
    "schema",
    "keys",
    "sequence_by",
    "source",
    "ties",
];

fn fields_of(spec: &TableSpec) -> Fields {
    json!(spec).as_object().cloned().unwrap_or_default()
}

/// The names of the fields in which two specs differ, in alphabetical order.
#[must_use]
pub fn changed_fields(before: &TableSpec, after: &TableSpec) -> Vec<String> {
    let before = fields_of(before);
    let after = fields_of(after);
    let mut names: Vec<String> = before.keys().chain(after.keys()).cloned().collect();
    names.retain(|name| before.get(name) != after.get(name));
    names.sort();
    names.dedup();
    names
}

impl Target {
    /// The fields that the file omits, and in which the table keeps another value than the default.
    pub fn kept_fields(&self, stored: &TableSpec) -> Result<Vec<String>> {
        let mut stored = stored.clone();
        stored.set_text_comparisons(&TextComparisons::new());
        let mut names = changed_fields(&stored, &self.settings()?);
        names.retain(|name| {
            !self.fields.contains_key(name) && !DERIVED_FIELDS.contains(&name.as_str())
        });
        Ok(names)
    }

    /// Whether the file chooses a value that a stored spec without a revision cannot tell from the default.
    pub(crate) fn chooses_former_default(&self) -> bool {
        self.fields
            .get("ties")
            .is_some_and(|ties| ties == "greatest_value")
            || self
                .fields
                .get("on_unrepresentable")
                .is_some_and(|policy| policy.is_null() || policy == "null")
    }

    /// The spec of a table to which these settings were applied before, with the choices that it did not record then.
    pub(crate) fn with_choices(&self, stored: &TableSpec) -> Result<TableSpec> {
        let chosen = self.settings()?;
        let ties = chosen.ties.filter(|ties| *ties == Ties::GreatestValue);
        let policy = chosen
            .on_unrepresentable
            .filter(|policy| *policy == OnUnrepresentable::Null);
        Ok(TableSpec {
            ties: stored.ties.or(ties),
            on_unrepresentable: stored.on_unrepresentable.or(policy),
            ..stored.clone()
        })
    }

    /// The settings that `table alter` can override. Lists and mappings are left out, because they follow the source's
    /// renames, and every mirrored table has `on_truncate`.
    fn overridable_fields(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.fields.iter().filter(|(name, value)| {
            !value.is_array()
                && !value.is_object()
                && *name != "on_truncate"
                && !DERIVED_FIELDS.contains(&name.as_str())
        })
    }

    /// Whether a table can differ from these settings after they were applied to it.
    #[must_use]
    pub fn can_be_overridden(&self) -> bool {
        self.overridable_fields().next().is_some()
    }

    /// The spec of a table to which these settings were applied before, without the overrides that it has had since.
    pub fn restoring(&self, stored: &ResolvedSpec) -> Result<TableSpec> {
        let mut spec = stored.spec.clone();
        for (name, value) in self.overridable_fields() {
            let mut fields = fields_of(&spec);
            fields.insert(name.clone(), value.clone());
            let restored = parse(&fields)?;
            // A change that cannot be undone, such as doubled buckets, must not stop a table that works.
            if restored != spec && alter(stored, restored.clone()).is_ok() {
                spec = restored;
            }
        }
        Ok(spec)
    }
}
