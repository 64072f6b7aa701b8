//! The `source` section of a spec.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::SourceFormat;

/// Where the events come from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceSpec {
    /// The layout of a change event.
    #[serde(default)]
    pub format: SourceFormat,
    /// Picks one table of a mixed source: `schema.table` (or `db.table`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub table: Option<String>,
    /// Text that stands for an unavailable value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable_value: Option<String>,
    /// Text that stands for NULL in CSV.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub null_value: Option<String>,
    /// Renames: source name to table name; everywhere else the table's names are used.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
    /// Envelope fields that become source columns: `op`, `lsn`, `commit_time`, … to a column name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata_columns: BTreeMap<String, String>,
}
