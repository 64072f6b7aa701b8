//! Commits that change neither rows nor the spec, and so wait for no job.

mod old_files;
pub(super) mod sources;
pub(super) mod stops;
pub(super) mod warnings;

use std::sync::Arc;

use super::commit::attempt::Committer;
use super::{ClusterAccess, Reconciler};

/// Edits a table's lasting warnings, its stops and its list of sources.
#[derive(Debug)]
pub struct TableNotes {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) committer: Arc<Committer>,
    pub(super) reconciler: Arc<Reconciler>,
}
