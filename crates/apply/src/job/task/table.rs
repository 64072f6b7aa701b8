//! The table version that a task reads, in a form that another node can open.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Digest, Result, TableVersion};
use tidegate_delta::actions::parse_commit;
use tidegate_delta::{TableRoot, TableSnapshot};
use tidegate_index::OpenIndexes;

use crate::job::pool::Peer;
use crate::table::context::JobTable;

/// A [`JobTable`] for another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableAt {
    /// The table's id.
    pub id: String,
    /// Its location.
    pub location: String,
    /// The version that the job builds on.
    pub version: TableVersion,
    /// The node that serves this version as [`super::Fetched::Snapshot`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served_by: Option<Peer>,
    /// See [`crate::Work::ancestors`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<Digest>,
    /// Set if the version is a job's branch, which only `served_by` has. The log may have another of that number.
    #[serde(default)]
    pub is_uncommitted: bool,
    /// Actions that the job has yet to commit and its tasks must see, as the text of a commit.
    pub(crate) pending: Option<String>,
    pub(crate) resolved: ResolvedSpec,
    pub(crate) attempt: AttemptId,
    pub(crate) now_ms: i64,
    pub(crate) sources: Vec<Arc<str>>,
}

impl TableAt {
    pub(crate) fn of(table: &JobTable, served_by: Option<Peer>) -> Self {
        Self {
            id: table.snapshot.metadata.id.clone(),
            location: table.location.clone(),
            version: table.snapshot.version,
            served_by,
            ancestors: Vec::new(),
            is_uncommitted: false,
            pending: None,
            resolved: table.resolved.clone(),
            attempt: table.attempt,
            now_ms: table.now_ms,
            sources: table.sources.clone(),
        }
    }

    /// The table on this node, given its version.
    ///
    /// # Errors
    /// `CORRUPT` if the pending actions contradict the version.
    pub fn open(
        &self,
        root: TableRoot,
        mut snapshot: Arc<TableSnapshot>,
        indexes: OpenIndexes,
    ) -> Result<JobTable> {
        if let Some(pending) = &self.pending {
            let actions = parse_commit("pending actions", pending.as_bytes())?;
            snapshot = Arc::new(snapshot.advance(self.version.next(), &actions)?);
        }
        Ok(JobTable {
            root,
            location: self.location.clone(),
            snapshot,
            resolved: self.resolved.clone(),
            attempt: self.attempt,
            now_ms: self.now_ms,
            sources: self.sources.clone(),
            indexes,
        })
    }
}
