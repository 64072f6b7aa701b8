//! The constraints that SQL declares: `NOT NULL` and `PRIMARY KEY`. They are stored as properties of the spec.

use tidegate_change::TableSpec;
use tidegate_change::spec::TableMode;

/// The table property that is `true` if the mode `insert_only` only stands for a `PRIMARY KEY` clause.
pub const ENFORCED_KEY: &str = "primaryKey.enforced";

/// The table property that declares a column `NOT NULL`.
#[must_use]
pub fn not_null_property(column: &str) -> String {
    format!("column.{column}.notNull")
}

/// Whether a column is declared `NOT NULL`.
#[must_use]
pub fn is_not_null(spec: &TableSpec, column: &str) -> bool {
    is_set(spec, &not_null_property(column))
}

/// Whether a batch fails instead of skipping an event that would change a row (R-I1).
#[must_use]
pub fn enforces_key(spec: &TableSpec) -> bool {
    spec.mode == TableMode::InsertOnly && is_set(spec, ENFORCED_KEY)
}

fn is_set(spec: &TableSpec, property: &str) -> bool {
    spec.properties
        .get(property)
        .is_some_and(|value| value == "true")
}
