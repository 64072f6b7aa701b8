//! The table that the unit tests share.

use std::sync::Arc;

use arrow::array::{ArrayRef, StringArray};
use tidegate_change::TableSpec;
use tidegate_change::spec::ResolvedSpec;

pub(crate) const NULL_MASK: &str = "mask: {email: null}";
pub(crate) const HASH_MASK: &str = "mask: {email: hash}\nmask_secret: env:SECRET";

/// Returns a table with the text columns `id`, `seq`, `email` and `note`, and some more lines of YAML.
pub(crate) fn table(settings: &str) -> ResolvedSpec {
    let columns =
        ["id", "seq", "email", "note"].map(|name| format!("{{name: {name}, type: string}}"));
    let schema = columns.join(", ");
    let text = format!("name: t\nkeys: [id]\nsequence_by: seq\nschema: [{schema}]\n{settings}");
    ResolvedSpec::declared(TableSpec::from_yaml(&text).unwrap())
}

pub(crate) fn text_column(value: Option<&str>) -> ArrayRef {
    Arc::new(StringArray::from(vec![value]))
}
