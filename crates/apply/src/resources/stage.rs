//! The part of a task's result that has an entry for each row.
//!
//! A worker may die while it sends these rows, or another worker may finish the same task first. They are therefore
//! staged, and count only once they are complete and their task is accepted.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};

use super::limits::Limits;
use super::spill::SpillDirectory;
use super::spill::kept_batches::KeptBatches;

/// What the rows of a result are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowKind {
    /// Dead positions by data file.
    DeadRows,
    /// Index entries.
    Places,
    /// Quarantined events.
    Rejects,
    /// Floors that rose while their rows stay.
    Floors,
    /// Positions that a sweep must skip, by file.
    SeenRows,
    /// Rows for the journal of key changes.
    Departures,
    /// Where each row of a compaction came from, in the order in which they were written.
    Moves,
    /// The same for its tombstones.
    TombstoneMoves,
    /// The files of an export, in pieces.
    Exported,
}

/// Rows by kind. Memory holds what `Limits` allow.
#[derive(Debug)]
pub(crate) struct Stage {
    directory: Arc<SpillDirectory>,
    bytes_max: usize,
    rows: BTreeMap<RowKind, KeptBatches>,
}

impl Stage {
    pub(crate) fn new(limits: &Limits, directory: &Arc<SpillDirectory>) -> Self {
        Self {
            directory: Arc::clone(directory),
            bytes_max: limits.list_bytes(),
            rows: BTreeMap::new(),
        }
    }

    /// # Errors
    /// `STORAGE_FULL` and other disk failures.
    pub(crate) fn push(&mut self, kind: RowKind, rows: RecordBatch) -> Result<()> {
        let new = || KeptBatches::new(&self.directory, self.bytes_max);
        self.rows.entry(kind).or_insert_with(new).push(rows)
    }

    /// Sets all rows of a kind.
    pub(crate) fn put(&mut self, kind: RowKind, rows: KeptBatches) {
        if rows.rows() > 0 {
            self.rows.insert(kind, rows);
        }
    }

    /// Moves all rows to disk.
    ///
    /// # Errors
    /// `STORAGE_FULL` and other disk failures.
    pub(crate) fn spill(&mut self) -> Result<()> {
        self.rows.values_mut().try_for_each(KeptBatches::spill)
    }

    /// The kinds that have rows.
    pub(crate) fn kinds(&self) -> Vec<RowKind> {
        self.rows.keys().copied().collect()
    }

    /// Takes the rows of a kind, in order.
    pub(crate) fn take(
        &mut self,
        kind: RowKind,
    ) -> impl Iterator<Item = Result<RecordBatch>> + use<> {
        let rows = self.rows.remove(&kind).into_iter();
        rows.flat_map(|mut rows| rows.take_each())
    }
}

/// Builds rows of a result.
///
/// # Errors
/// `INTERNAL` if the columns do not match the schema.
pub(crate) fn rows_of(schema: &SchemaRef, columns: Vec<ArrayRef>) -> Result<RecordBatch> {
    RecordBatch::try_new(Arc::clone(schema), columns)
        .map_err(|e| Error::internal("failed to build the rows of a result").with_source(e))
}

/// Checks rows that another node sent.
///
/// # Errors
/// `CORRUPT` if they have another schema.
pub(crate) fn require_schema(rows: &RecordBatch, schema: &SchemaRef) -> Result<()> {
    match rows.schema_ref().fields() == schema.fields() {
        true => Ok(()),
        false => Err(Error::corrupt(
            "a worker sent rows with an unexpected schema",
        )),
    }
}
