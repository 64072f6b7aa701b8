//! What the caller knows about a batch after it has read all sources.

use std::collections::BTreeSet;

use tidegate_change::spec::ResolvedSpec;

use super::samples::FieldSample;
use crate::row_ids::RecordIdentity;

/// The table that receives a batch.
#[derive(Debug)]
pub struct TableFacts<'a> {
    /// The spec with the batch's new columns.
    pub resolved: &'a ResolvedSpec,
    /// The spec before the batch; None in the first batch.
    pub stored: Option<&'a ResolvedSpec>,
    /// Whether no batch has fixed the table's columns yet.
    pub is_first_batch: bool,
    /// The identity to record.
    pub identity: RecordIdentity,
    /// Whether unguarded batches may have stored hidden values.
    pub may_hold_hidden: bool,
}

/// The fields of a batch's events.
#[derive(Debug)]
pub struct FieldFacts<'a> {
    /// Whether the batch has any event, including invalid ones.
    pub has_events: bool,
    /// Whether any event came from a source other than flat JSON.
    pub has_fixed_fields: bool,
    /// The fields that have no column.
    pub untyped: Vec<&'a String>,
    /// The columns for which some upsert had no field.
    pub lacking: &'a BTreeSet<String>,
    /// The columns for which the first upsert had no field.
    pub lacking_first: Option<&'a BTreeSet<String>>,
    /// The successive orders of the columns in the events.
    pub column_orders: &'a [Vec<String>],
    /// The forms of some values.
    pub samples: &'a [FieldSample],
    /// The old and the new name of each rename that a DDL record announces, oldest first.
    pub announced_renames: Vec<(&'a str, &'a str)>,
}

impl FieldFacts<'_> {
    /// Whether some event has a field for each of these columns. Mirrors and Delta sources do not report that.
    pub(super) fn has_together(&self, columns: &[&str]) -> bool {
        self.samples.iter().any(|sample| {
            let has = |name: &&str| sample.columns.iter().any(|column| column == name);
            columns.iter().all(has)
        })
    }
}
