//! The directory of the lake that holds a cluster's large uploads until their batches end. Workers read them there.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::buffered::BufWriter;
use object_store::path::Path as StorePath;
use tidegate_apply::{ObjectVersion, RemoteObject};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::NodeId;
use tidegate_decode::StreamLayout;
use tidegate_delta::error::storage;
use tokio::runtime::Handle;

use crate::Lake;
use crate::stores::RemoteStores;
use crate::stores::download::downloaded;

/// No table can have this location, because it is hidden.
const DIRECTORY: &str = ".uploads";
/// The [`ObjectVersion::source`] of a staged file.
pub(crate) const STAGED_SOURCE: &str = "upload";
/// S3 allows this many parts of one object.
const PARTS_MAX: u64 = 10_000;
const PART_BYTES_MIN: u64 = 8 << 20;
const CONCURRENT_PARTS: usize = 2;
/// The age at which another node's files are deleted: that node was lost, because no batch runs this long.
const ABANDONED_MS: i64 = 7 * 24 * 3_600_000;

/// Reads staged files.
#[derive(Clone, Debug)]
pub(crate) struct StagedFiles {
    store: Arc<dyn ObjectStore>,
    directory: StorePath,
}

impl StagedFiles {
    pub(crate) fn new(lake: &Lake, stores: &RemoteStores) -> Result<Self> {
        Ok(Self {
            store: lake.download_store(stores)?,
            directory: lake.top().path().clone().join(DIRECTORY),
        })
    }

    /// A staged file, which is downloaded to `directory` if it is needed whole.
    pub(crate) fn open(
        &self,
        version: ObjectVersion,
        layout: Option<StreamLayout>,
        directory: &Path,
    ) -> Result<Arc<dyn RemoteObject>> {
        if !StorePath::parse(&version.key).is_ok_and(|key| key.prefix_matches(&self.directory)) {
            let message = format!("object {} is not a staged upload", version.key);
            return Err(Error::new(Code::PermissionDenied, message));
        }
        downloaded(Arc::clone(&self.store), version, layout, directory)
    }
}

/// Writes and deletes the staged files of one process. They are named `<node>-<process>-<number>`.
#[derive(Debug)]
pub(crate) struct Staging {
    pub(super) files: StagedFiles,
    pub(super) runtime: Handle,
    store: Arc<dyn ObjectStore>,
    node: String,
    process: String,
    next: AtomicU64,
    part_bytes: usize,
}

impl Staging {
    /// Staging for files of up to `bytes_max`. `process` must differ each time the node starts.
    pub(crate) fn new(
        lake: &Lake,
        stores: &RemoteStores,
        (node, process): (NodeId, u64),
        bytes_max: u64,
    ) -> Result<Self> {
        let part_bytes = bytes_max.div_ceil(PARTS_MAX).max(PART_BYTES_MIN);
        Ok(Self {
            files: StagedFiles::new(lake, stores)?,
            runtime: Handle::current(),
            store: Arc::clone(lake.top().store()),
            node: format!("{}-", node.0),
            process: format!("{}-{process:x}-", node.0),
            next: AtomicU64::default(),
            part_bytes: usize::try_from(part_bytes).unwrap_or(usize::MAX),
        })
    }

    /// A new file.
    pub(super) fn create(&self) -> (StorePath, BufWriter) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self
            .files
            .directory
            .clone()
            .join(format!("{}{number}", self.process));
        let writer =
            BufWriter::with_capacity(Arc::clone(&self.store), path.clone(), self.part_bytes);
        (path, writer.with_max_concurrency(CONCURRENT_PARTS))
    }

    pub(super) async fn delete(&self, paths: Vec<StorePath>) -> Result<()> {
        let mut deleted = self
            .store
            .delete_stream(futures::stream::iter(paths).map(Ok).boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(storage(&self.files.directory, error)),
            }
        }
        Ok(())
    }

    /// Deletes what earlier processes of this node left, and what lost nodes left.
    pub(crate) async fn sweep(&self, now_ms: i64) -> Result<()> {
        let directory = &self.files.directory;
        let listed: Vec<_> = self
            .store
            .list(Some(directory))
            .try_collect()
            .await
            .map_err(|e| storage(directory, e))?;
        let stale = listed.into_iter().filter(|object| {
            let name = object.location.filename().unwrap_or_default();
            let is_old = now_ms - object.last_modified.timestamp_millis() > ABANDONED_MS;
            !name.starts_with(&self.process) && (is_old || name.starts_with(&self.node))
        });
        self.delete(stale.map(|object| object.location).collect())
            .await
    }
}
