//! What an erasure removes: hashes that its job stores, and keys that stay in the memory of the node that selected them.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::RecordBatch;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tidegate_change::{Result, Warning, json};
use tidegate_privacy::hashes::ErasedHash;

use super::files::{File, key_schema};
use super::finder::Found;
use crate::read::privacy::ledger::key_hasher;
use crate::table::TableView;

/// A job's record must hold all hashes.
pub(super) const HASHES_MAX: usize = 25_000;

/// What an erasure removes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// The keys.
    pub hashes: BTreeSet<ErasedHash>,
    /// How many of them are second readings of a key that may be given as its mask.
    pub alternatives: usize,
    /// The rejects that match the condition, and the rows of a mirrored table without a key.
    pub aliases: BTreeSet<ErasedHash>,
    /// The lists of columns whose values are among the aliases.
    pub alias_columns: BTreeSet<Vec<String>>,
    /// The names of the data files whose deleted rows match the condition.
    pub files: BTreeSet<String>,
    /// Whether all data files with deleted rows are rewritten.
    pub purges_deleted_rows: bool,
    /// Whether newer events of the keys are dropped too.
    pub blocks: bool,
    /// Whether some version is known to have a match. Earlier releases assumed that for every condition.
    #[serde(rename = "has_condition")]
    pub has_match: bool,
    /// Whether the index had one of the keys when they were selected. It cannot be searched for their hashes.
    pub was_in_index: bool,
    /// For a mirror: the database's time at the request, in microseconds.
    pub source_time: Option<i64>,
    /// And the end of its log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_position: Option<i64>,
    /// For a table that another kind of pipeline fills: the node's time at the erasure.
    #[serde(skip)]
    pub erased_ms: Option<i64>,
    /// What it is known to leave out.
    pub warnings: Vec<Warning>,
    /// What only this process knows. Without it, an erasure reads all keys and rebuilds the index.
    #[serde(skip)]
    pub hints: Arc<Hints>,
}

/// The keys of a selection, and what the files that were read hold of them.
#[derive(Default)]
pub struct Hints {
    keys: Option<RecordBatch>,
    examined: Mutex<HashMap<String, Found>>,
}

impl fmt::Debug for Hints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hints").finish_non_exhaustive()
    }
}

impl Hints {
    pub(super) fn of(keys: RecordBatch) -> Arc<Self> {
        Arc::new(Self {
            keys: Some(keys),
            examined: Mutex::default(),
        })
    }

    pub(crate) fn examined(&self) -> MutexGuard<'_, HashMap<String, Found>> {
        self.examined.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Selection {
    /// Adds another selection of the same table.
    pub fn merge(&mut self, other: Self) {
        if self.has_no_hashes() {
            self.hints = other.hints;
        } else if !other.hashes.is_subset(&self.hashes) || !other.aliases.is_subset(&self.aliases) {
            self.hints = Arc::default();
        }
        self.hashes.extend(other.hashes);
        self.aliases.extend(other.aliases);
        self.alias_columns.extend(other.alias_columns);
        self.files.extend(other.files);
        self.alternatives = self.alternatives.max(other.alternatives);
        self.purges_deleted_rows |= other.purges_deleted_rows;
        self.blocks |= other.blocks;
        self.has_match |= other.has_match;
        self.was_in_index |= other.was_in_index;
        self.source_time = self.source_time.max(other.source_time);
        self.source_position = self.source_position.max(other.source_position);
        add_warnings(&mut self.warnings, other.warnings);
    }

    /// Whether it has neither keys nor aliases.
    #[must_use]
    pub fn has_no_hashes(&self) -> bool {
        self.hashes.is_empty() && self.aliases.is_empty()
    }

    /// The keys as objects by column, as the table stores them. Empty unless this process selected them.
    ///
    /// # Errors
    /// `INTERNAL` for a value without a JSON form.
    pub fn key_values(&self) -> Result<Vec<Value>> {
        let Some(keys) = &self.hints.keys else {
            return Ok(Vec::new());
        };
        let mut objects = Vec::new();
        for row in 0..keys.num_rows() {
            let mut object = Map::new();
            for (field, values) in keys.schema_ref().fields().iter().zip(keys.columns()) {
                object.insert(field.name().clone(), json::value_at(values, row)?);
            }
            objects.push(Value::Object(object));
        }
        Ok(objects)
    }

    /// The keys, if all are known and the table's key columns have not changed since.
    pub(crate) fn keys(&self, table: &TableView) -> Result<Option<RecordBatch>> {
        let schema = key_schema(table);
        if self.hashes.is_empty() {
            return Ok(Some(RecordBatch::new_empty(schema)));
        }
        let Some(keys) = self
            .hints
            .keys
            .as_ref()
            .filter(|keys| keys.schema() == schema)
        else {
            return Ok(None);
        };
        let hashes = key_hasher(&table.snapshot)?.hashes(keys.columns())?;
        let hashes = BTreeSet::from_iter(hashes.into_iter().flatten());
        Ok((hashes == self.hashes).then(|| keys.clone()))
    }

    /// Whether a file is rewritten for its deleted rows.
    pub(crate) fn purges(&self, file: &File) -> bool {
        let File::Data(add) = file else {
            return false;
        };
        // The job of an earlier release has whole paths.
        let is_named = self.files.contains(file.name()) || self.files.contains(file.path());
        is_named || (self.purges_deleted_rows && add.deleted_count() > 0)
    }
}

/// Appends the warnings whose messages are new.
pub fn add_warnings(warnings: &mut Vec<Warning>, more: impl IntoIterator<Item = Warning>) {
    for warning in more {
        if warnings
            .iter()
            .all(|known| known.message != warning.message)
        {
            warnings.push(warning);
        }
    }
}
