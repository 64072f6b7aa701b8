//! The table of a job, as every node that works on it sees it.

use std::sync::Arc;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Error, Result};
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_index::OpenIndexes;

use super::{Attempt, TableView};

/// The writer number of the node that coordinates a job.
pub(crate) const COORDINATOR: u32 = 0;
/// Bits of the file numbers that one writer may use.
const WRITER_FILES_BITS: u32 = 20;
/// Writer numbers of an attempt.
pub(crate) const WRITERS_MAX: u32 = 1 << (u32::BITS - WRITER_FILES_BITS);

/// One attempt on a version of a table.
#[derive(Clone, Debug)]
pub struct JobTable {
    /// The table's directory.
    pub root: TableRoot,
    /// The same as the metadata names it, so that other nodes can open it.
    pub location: String,
    /// The version that the attempt builds on.
    pub snapshot: Arc<TableSnapshot>,
    /// The spec of that version.
    pub resolved: ResolvedSpec,
    /// The attempt whose name every file carries.
    pub attempt: AttemptId,
    /// The attempt's clock, in milliseconds (R-G2).
    pub now_ms: i64,
    /// Names of a batch's sources, by number.
    pub sources: Vec<Arc<str>>,
    /// Indexes that this node has open.
    pub indexes: OpenIndexes,
}

impl JobTable {
    /// The attempt for a writer, whose files have numbers of their own.
    pub(crate) fn attempt_of(&self, writer: u32) -> Result<Attempt> {
        let first_file = writer
            .checked_mul(1 << WRITER_FILES_BITS)
            .ok_or_else(|| Error::internal("too many tasks of a job write files"))?;
        Ok(Attempt {
            id: self.attempt,
            now_ms: self.now_ms,
            sources: self.sources.clone(),
            first_file,
            indexes: self.indexes.clone(),
        })
    }

    /// Opens the version, with its own spec, for a writer.
    pub(crate) fn view(&self, writer: u32) -> Result<TableView> {
        let spec = (self.resolved.clone(), self.resolved.layout()?);
        let schema = self.snapshot.schema().clone();
        TableView::open(
            &self.root,
            &self.snapshot,
            schema,
            spec,
            self.attempt_of(writer)?,
        )
    }
}
