//! Decides how a key range compares the columns whose type an extension defines.
//!
//! `ORDER BY` uses a type's operator class, but `>` is found through `search_path`, which omits any schema that the role
//! may not use. A `citext` is then compared as `text`, and ranges would skip rows. Arrays are always compared by the
//! operator class of their elements, so such a column is wrapped in one. The index cannot seek to that bound.

use std::collections::BTreeSet;

use super::Table;
use super::script_text::printable_names;
use super::source_types::BaseType;

impl BaseType {
    fn has_usable_operators(&self) -> bool {
        self.may_use_schema && self.has_order_operators
    }
}

impl Table {
    /// The number and the type of each key column whose operators are not built in.
    fn extension_keys(&self) -> impl Iterator<Item = (i16, &BaseType)> {
        let columns = self.shape.columns.iter();
        columns
            .filter(|column| !column.is_array && self.shape.key().contains(&column.number))
            .filter_map(|column| Some((column.number, self.base_types.get(&column.number)?)))
            .filter(|(_, base)| base.schema.is_some())
    }

    /// The numbers of the key columns that a range must compare as arrays.
    pub(crate) fn wrapped_keys(&self) -> Vec<i16> {
        self.extension_keys()
            .filter(|(_, base)| !base.has_usable_operators())
            .map(|(number, _)| number)
            .collect()
    }

    /// Whether the index can seek to the start of a key range.
    #[must_use]
    pub fn has_seekable_key(&self) -> bool {
        self.wrapped_keys().is_empty()
    }

    /// Sets the search path, and fails if the role has lost access to a key's operators since the catalog was read.
    pub(crate) fn checked_search_path(&self) -> String {
        let checks = self
            .extension_keys()
            .filter(|(_, base)| base.has_usable_operators())
            .map(|(_, base)| format!("SELECT NULL::{} LIMIT 0", base.name));
        Vec::from_iter(checks.chain([self.search_path()])).join("; ")
    }

    /// The statement that lets the role use the operators of the key's index, if it may not.
    #[must_use]
    pub fn key_grant(&self) -> Option<String> {
        let schemas: BTreeSet<&str> = self
            .extension_keys()
            .filter(|(_, base)| !base.may_use_schema)
            .filter_map(|(_, base)| base.schema.as_deref())
            .collect();
        let schemas = printable_names(&Vec::from_iter(schemas).join(", "));
        let role = &self.access.role;
        (!schemas.is_empty()).then(|| format!("GRANT USAGE ON SCHEMA {schemas} TO {role};"))
    }
}
