//! The commits that erase keys and hide columns.

mod cascades;
pub(super) mod erasure;
mod hiding;

use std::sync::Arc;

use super::commit::attempt::Committer;
use super::{ClusterAccess, Reconciler, Retention, TableDefinitions, WriterQueue};

/// Commits the steps that erase keys and hide columns.
#[derive(Debug)]
pub struct PrivacyCommits {
    pub(super) cluster: Arc<ClusterAccess>,
    pub(super) writers: Arc<WriterQueue>,
    pub(super) committer: Arc<Committer>,
    pub(super) reconciler: Arc<Reconciler>,
    pub(super) definitions: Arc<TableDefinitions>,
    pub(super) retention: Arc<Retention>,
}
