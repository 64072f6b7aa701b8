//! How `PRIMARY KEY` and `NOT NULL` are stored in a spec. Pure.

use tidegate_apply::{ENFORCED_KEY, not_null_property};
use tidegate_change::TableSpec;
use tidegate_change::spec::TableMode;

use crate::syntax::statement::TableDefinition;

/// The property by which a statement chooses the mode, instead of leaving it to the primary key.
pub(crate) const MODE_PROPERTY: &str = "tidegate.mode";

impl TableDefinition {
    /// A primary key implies the mode `insert_only`, but only a statement that names this mode lets batches skip
    /// changed rows.
    pub(crate) fn with_key_rule(&self, mut spec: TableSpec) -> TableSpec {
        if self
            .properties
            .keys()
            .any(|key| key.eq_ignore_ascii_case(MODE_PROPERTY))
        {
            spec.properties.remove(ENFORCED_KEY);
        } else if spec.mode == TableMode::InsertOnly && !self.primary_key.is_empty() {
            spec.properties
                .insert(ENFORCED_KEY.to_owned(), true.to_string());
        }
        spec
    }
}

/// The name of the expectation that a `NOT NULL` column of a streaming table also has.
pub(crate) fn not_null_rule(column: &str) -> String {
    format!("{column} NOT NULL")
}

pub(crate) fn drop_not_null(spec: &mut TableSpec, column: &str) {
    let name = not_null_rule(column);
    spec.properties.remove(&not_null_property(column));
    spec.expectations
        .retain(|rule| !rule.name.eq_ignore_ascii_case(&name));
}

/// Drops `NOT NULL` from the columns for which a streaming table's new definition no longer declares it.
pub(crate) fn drop_undeclared_not_null(spec: &mut TableSpec, definition: &TableDefinition) {
    let names: Vec<String> = spec
        .schema
        .iter()
        .flatten()
        .map(|column| column.name.clone())
        .collect();
    for name in names {
        let declared = definition
            .columns
            .iter()
            .find(|column| column.name.eq_ignore_ascii_case(&name));
        let rule_name = not_null_rule(&name);
        let had_rule = spec
            .expectations
            .iter()
            .any(|rule| rule.name.eq_ignore_ascii_case(&rule_name));
        // A column that a `CREATE TABLE` declared has no such rule, and keeps its constraint if it is not listed.
        if declared.map_or(had_rule, |column| !column.not_null) {
            drop_not_null(spec, &name);
        }
    }
}
