//! The directory of the lake that holds a cluster's large uploads and copied ranges until their batches end. Workers read them there.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;
use std::{fs, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use object_store::ObjectStore;
use object_store::path::Path as StorePath;
use tidegate_apply::{ObjectVersion, RemoteObject};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::NodeId;
use tidegate_decode::StreamLayout;
use tidegate_delta::Upload;
use tidegate_delta::error::storage;
use tokio::runtime::Handle;

use crate::lake::Lake;
use crate::stores::RemoteStores;
use crate::stores::download::downloaded;

/// No table can have this location, because it is hidden.
pub(crate) const DIRECTORY: &str = ".uploads";
/// The [`ObjectVersion::source`] of a staged file.
pub(crate) const STAGED_SOURCE: &str = "upload";
/// The age at which another node's files are deleted: that node was lost, because no batch runs this long.
const ABANDONED_MS: i64 = 7 * 24 * 3_600_000;

/// Reads and writes staged files by their key.
#[derive(Clone, Debug)]
pub struct StagedFiles {
    store: Arc<dyn ObjectStore>,
    /// The same store, for writes.
    lake: Arc<dyn ObjectStore>,
    directory: StorePath,
    /// The same directory, if the lake is on a file system.
    local: Option<PathBuf>,
}

impl StagedFiles {
    /// # Errors
    /// If the lake's staging location cannot be opened.
    pub fn new(lake: &Lake, stores: &RemoteStores) -> Result<Self> {
        Ok(Self {
            store: lake.download_store(stores)?,
            lake: Arc::clone(lake.top().store()),
            directory: lake.top().path().clone().join(DIRECTORY),
            local: lake.is_local().then(|| lake.shown(DIRECTORY).into()),
        })
    }

    /// A staged file. If it is needed whole, it is read in place or downloaded to `directory`.
    pub(crate) fn open(
        &self,
        version: ObjectVersion,
        layout: Option<StreamLayout>,
        directory: &Path,
    ) -> Result<Arc<dyn RemoteObject>> {
        let key = self.confined(&version.key)?;
        let object = downloaded(Arc::clone(&self.store), version, layout, directory)?;
        let Some(mut path) = self.local.clone() else {
            return Ok(object);
        };
        for part in key.prefix_match(&self.directory).into_iter().flatten() {
            path.push(part.as_ref());
        }
        Ok(Arc::new(InPlace { object, path }))
    }

    /// Writes a file that another node has named.
    pub(crate) fn create(&self, key: &str) -> Result<Upload> {
        Ok(Upload::new(Arc::clone(&self.lake), self.confined(key)?))
    }

    fn confined(&self, key: &str) -> Result<StorePath> {
        let path = StorePath::parse(key).ok();
        path.filter(|own| own.prefix_matches(&self.directory))
            .ok_or_else(|| {
                Error::new(
                    Code::PermissionDenied,
                    format!("object {key} is not a staged upload"),
                )
            })
    }
}

/// A staged file of a lake on a file system, which needs no local copy.
#[derive(Debug)]
struct InPlace {
    object: Arc<dyn RemoteObject>,
    path: PathBuf,
}

impl RemoteObject for InPlace {
    fn version(&self) -> &ObjectVersion {
        self.object.version()
    }

    fn layout(&self) -> Option<&StreamLayout> {
        self.object.layout()
    }

    fn prefetch(&self) {}

    fn fetch(&self) -> Result<PathBuf> {
        if fs::metadata(&self.path).is_ok_and(|file| file.len() == self.version().bytes) {
            return Ok(self.path.clone());
        }
        // The download reports why the file is missing or differs.
        self.object.fetch()
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'static, Result<Bytes>> {
        self.object.read(range)
    }
}

/// Writes and deletes the staged files of one process. They are named `<node>-<process>/<number>`.
#[derive(Debug)]
pub struct Staging {
    pub(crate) files: StagedFiles,
    pub(super) runtime: Handle,
    store: Arc<dyn ObjectStore>,
    node: String,
    process: String,
    next: AtomicU64,
    bytes_max: u64,
}

impl Staging {
    /// Staging for files of up to `bytes_max`. `process` must differ each time the node starts.
    ///
    /// # Errors
    /// If the lake's staging location cannot be opened.
    pub fn new(
        lake: &Lake,
        stores: &RemoteStores,
        (node, process): (NodeId, u64),
        bytes_max: u64,
    ) -> Result<Self> {
        Ok(Self {
            files: StagedFiles::new(lake, stores)?,
            runtime: Handle::current(),
            store: Arc::clone(lake.top().store()),
            node: format!("{}-", node.0),
            process: format!("{}-{process:x}", node.0),
            next: AtomicU64::default(),
            bytes_max,
        })
    }

    /// A new file.
    pub(crate) fn create(&self) -> Upload {
        Upload::with_bytes_max(Arc::clone(&self.store), self.next_key(), self.bytes_max)
    }

    pub(super) fn next_key(&self) -> StorePath {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let directory = self.files.directory.clone().join(self.process.as_str());
        directory.join(number.to_string())
    }

    pub(crate) async fn delete(&self, paths: Vec<StorePath>) -> Result<()> {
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
    ///
    /// # Errors
    /// A storage error.
    pub async fn sweep(&self, now_ms: i64) -> Result<()> {
        let (node, process) = (self.node.clone(), self.process.clone());
        let is_stale = move |name: &str, modified_ms: i64| {
            name != process && (name.starts_with(&node) || now_ms - modified_ms > ABANDONED_MS)
        };
        if let Some(local) = self.files.local.clone() {
            let sweep =
                move || sweep_local(&local, &is_stale).map_err(|e| Error::io(local.display(), e));
            let swept = tokio::task::spawn_blocking(sweep).await;
            return swept.map_err(|e| Error::internal("the sweep was dropped").with_source(e))?;
        }
        let directory = &self.files.directory;
        let listed: Vec<_> = self
            .store
            .list(Some(directory))
            .try_collect()
            .await
            .map_err(|e| storage(directory, e))?;
        let stale = listed.into_iter().filter(|object| {
            let owner = object
                .location
                .prefix_match(directory)
                .and_then(|mut parts| parts.next());
            owner.is_some_and(|owner| {
                is_stale(owner.as_ref(), object.last_modified.timestamp_millis())
            })
        });
        self.delete(stale.map(|object| object.location).collect())
            .await
    }
}

/// Removes whole directories, because the store does not list the temporary file of an unfinished upload.
fn sweep_local(directory: &Path, is_stale: &dyn Fn(&str, i64) -> bool) -> io::Result<()> {
    if !directory.try_exists()? {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let modified = metadata
            .modified()?
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let modified_ms = i64::try_from(modified.as_millis()).unwrap_or(i64::MAX);
        if metadata.is_dir() && is_stale(&entry.file_name().to_string_lossy(), modified_ms) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
