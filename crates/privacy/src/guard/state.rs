//! The state that the guard keeps in a table between batches. It holds no values.

use std::collections::{BTreeMap, BTreeSet};

use super::KnownForms;
use crate::row_ids::RecordIdentity;

/// What a table records about its hidden columns.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct StoredMasks {
    /// Identifies the secret.
    pub fingerprint: Option<String>,
    /// The lowercase names in `mask` that have matched a column.
    pub used: BTreeSet<String>,
    /// None until the table's first guarded batch.
    pub identity: Option<RecordIdentity>,
    /// Whether batches before that one may have stored hidden values, or digests of them.
    pub may_hold_values: bool,
    /// The new columns that have been reported.
    pub reported: BTreeSet<String>,
    /// By lowercase name: which events had a hidden field.
    pub presence: BTreeMap<String, Presence>,
    /// The columns in the order of the latest event's fields.
    pub column_order: Vec<String>,
    pub forms: KnownForms,
    /// By clear and hidden column: how often the user had allowed the clear one before values first moved to it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub answers_before_move: BTreeMap<String, BTreeMap<String, u32>>,
    /// The attempt that last rewrote all files to hide columns.
    pub rewritten_by: Option<String>,
}

/// Which of a table's events had a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    Always,
    Sometimes,
    Never,
}
