//! What a worker provides to the tasks of one job.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_apply::job::{
    CallError, Called, Copied, CopyTask, Fetched, HeldBudget, Host, Peer, Rows,
};
use tidegate_apply::{ObjectVersion, RemoteObject};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableRoot;

use super::{Fetch, Worker};

/// Resolves a file that another node names, or rejects it: a worker opens only what its node is configured for.
pub type SourceGate = Arc<dyn Fn(&Path) -> Result<PathBuf> + Send + Sync>;

/// Opens an object that another node names, if this node may read it.
pub type ObjectGate = Arc<dyn Fn(ObjectVersion) -> Result<Arc<dyn RemoteObject>> + Send + Sync>;

/// Reads a range of a source database into a staged file.
pub type CopyGate = Arc<dyn Fn(CopyTask) -> BoxFuture<'static, Result<Copied>> + Send + Sync>;

/// Opens the directory for the files of an export to a location, if this node may write there.
pub type ExportGate = Arc<dyn Fn(&str) -> Result<TableRoot> + Send + Sync>;

/// What a worker may read and write outside the lake.
#[derive(Clone)]
pub struct Gates {
    /// For files.
    pub files: SourceGate,
    /// For objects.
    pub objects: ObjectGate,
    /// For databases.
    pub copies: Option<CopyGate>,
    /// For exports.
    pub exports: Option<ExportGate>,
}

impl fmt::Debug for Gates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gates").finish_non_exhaustive()
    }
}

pub(super) struct JobHost {
    /// Weak, because the worker holds the job.
    pub worker: Weak<Worker>,
    pub secret: u64,
    pub gates: Gates,
    pub held: HeldBudget,
    pub run_entries_min: u64,
}

impl fmt::Debug for JobHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobHost").finish_non_exhaustive()
    }
}

#[async_trait]
impl Host for JobHost {
    fn shared_file(&self, path: &Path) -> Result<PathBuf> {
        (self.gates.files)(path)
    }

    fn object(&self, version: ObjectVersion) -> Result<Arc<dyn RemoteObject>> {
        (self.gates.objects)(version)
    }

    fn export_directory(&self, location: &str) -> Result<TableRoot> {
        let denied = || Error::new(Code::PermissionDenied, "this worker writes no exports");
        self.gates.exports.as_ref().ok_or_else(denied)?(location)
    }

    async fn copy(&self, task: &CopyTask) -> Result<Copied> {
        let unsupported = || Error::new(Code::Unsupported, "this worker reads no databases");
        self.gates.copies.as_ref().ok_or_else(unsupported)?(task.clone()).await
    }

    async fn fetch(&self, from: &Peer, what: Fetched) -> Called<Rows> {
        let worker = self
            .worker
            .upgrade()
            .ok_or_else(|| CallError::not_held("the job"))?;
        let secret = self.secret;
        worker.fetch_from(from, Fetch { secret, what }).await
    }

    fn held_budget(&self) -> &HeldBudget {
        &self.held
    }

    fn run_entries_min(&self) -> u64 {
        self.run_entries_min
    }
}
