//! Parallel downloads of source objects, in ranges, so that the request timeout does not limit their size.
//!
//! Downloads have their own threads and connections, because decoders block their threads while they wait.

use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path as StorePath;
use object_store::{GetOptions, ObjectStore};
use tempfile::{NamedTempFile, TempPath};
use tidegate_apply::{ObjectVersion, RemoteObject};
use tidegate_change::{Code, Error, Result};
use tidegate_decode::StreamLayout;
use tidegate_delta::error::storage;
use tidegate_rpc::status::{causes_of, error_from};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::{Address, RemoteStores, path_of_key};
use crate::runtime::WorkThreads;

/// Names the connections of downloads.
pub(crate) const DOWNLOAD_POOL: &str = "downloads";
/// Bytes of one request.
const RANGE_BYTES: usize = 8 << 20;
/// Concurrent requests for one object.
const RANGES_AT_ONCE: usize = 4;
/// Concurrent objects in this process.
static OBJECTS: Semaphore = Semaphore::const_new(16);
static THREADS: OnceLock<Result<WorkThreads>> = OnceLock::new();

#[derive(Debug)]
struct Download {
    transfer: Arc<Transfer>,
    threads: Handle,
    task: OnceLock<JoinHandle<()>>,
    layout: Option<StreamLayout>,
}

struct Transfer {
    store: Arc<dyn ObjectStore>,
    version: ObjectVersion,
    directory: PathBuf,
    copy: OnceLock<Result<TempPath>>,
}

impl std::fmt::Debug for Transfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The store holds credentials.
        self.version.fmt(f)
    }
}

fn copy_of(error: &Error) -> Error {
    error_from(
        error.code().as_str(),
        &error.to_string(),
        error.hint().unwrap_or_default(),
        causes_of(error),
    )
}

impl RemoteStores {
    /// An object that is downloaded to `directory` when it is first needed.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the key is not below the source's URL, `INVALID_LOCATION` if it cannot be addressed, or an
    /// invalid store configuration.
    pub fn object(
        &self,
        version: ObjectVersion,
        directory: &Path,
    ) -> Result<Arc<dyn RemoteObject>> {
        let address = Address::parse(&version.source)?;
        if !path_of_key(&version.key)?.prefix_matches(address.path()) {
            return Err(Error::new(
                Code::PermissionDenied,
                format!("object {} is not below {address}", version.key),
            ));
        }
        downloaded(
            self.open_pool(&address, DOWNLOAD_POOL)?,
            version,
            None,
            directory,
        )
    }
}

/// An object of a store that is downloaded to `directory` when it is first needed.
pub(crate) fn downloaded(
    store: Arc<dyn ObjectStore>,
    version: ObjectVersion,
    layout: Option<StreamLayout>,
    directory: &Path,
) -> Result<Arc<dyn RemoteObject>> {
    let threads = THREADS
        .get_or_init(WorkThreads::start)
        .as_ref()
        .map_err(copy_of)?
        .handle();
    let transfer = Arc::new(Transfer {
        store,
        version,
        directory: directory.to_owned(),
        copy: OnceLock::new(),
    });
    Ok(Arc::new(Download {
        transfer,
        threads,
        task: OnceLock::new(),
        layout,
    }))
}

impl RemoteObject for Download {
    fn version(&self) -> &ObjectVersion {
        &self.transfer.version
    }

    fn layout(&self) -> Option<&StreamLayout> {
        self.layout.as_ref()
    }

    fn prefetch(&self) {
        self.task.get_or_init(|| {
            let transfer = Arc::clone(&self.transfer);
            self.threads.spawn(async move {
                let run =
                    futures::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(transfer.run()));
                let copy = run
                    .await
                    .unwrap_or_else(|_| Err(Error::internal("a download panicked")));
                transfer.copy.get_or_init(|| copy);
            })
        });
    }

    fn fetch(&self) -> Result<PathBuf> {
        self.prefetch();
        self.transfer
            .copy
            .wait()
            .as_deref()
            .map(Path::to_owned)
            .map_err(copy_of)
    }

    fn read(&self, range: Range<u64>) -> BoxFuture<'static, Result<Bytes>> {
        let transfer = Arc::clone(&self.transfer);
        let read = self.threads.spawn(async move {
            let mut bytes =
                Vec::with_capacity(usize::try_from(range.end - range.start).unwrap_or_default());
            let take = |_, chunk: &[u8]| {
                bytes.extend_from_slice(chunk);
                Ok(())
            };
            transfer.read_range(range, take).await?;
            Ok(bytes.into())
        });
        Box::pin(async {
            read.await
                .map_err(|e| Error::internal("a download was dropped").with_source(e))?
        })
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.task.get().into_iter().for_each(JoinHandle::abort);
    }
}

impl Transfer {
    async fn run(&self) -> Result<TempPath> {
        let _turn = OBJECTS.acquire().await;
        let file = fs::create_dir_all(&self.directory)
            .and_then(|()| NamedTempFile::with_prefix_in("object-", &self.directory))
            .map_err(|e| Error::io(self.directory.display(), e))?;
        let starts = stream::iter((0..self.version.bytes).step_by(RANGE_BYTES)).map(Ok);
        starts
            .try_for_each_concurrent(RANGES_AT_ONCE, |start| {
                let end = (start + RANGE_BYTES as u64).min(self.version.bytes);
                self.read_range(start..end, |at, chunk| {
                    let written = file.as_file().write_all_at(chunk, at);
                    written.map_err(|e| Error::io(self.directory.display(), e))
                })
            })
            .await?;
        Ok(file.into_temp_path())
    }

    /// Passes each piece of a range to `take`, with its offset.
    async fn read_range(
        &self,
        range: Range<u64>,
        mut take: impl FnMut(u64, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let ObjectVersion {
            key, bytes, etag, ..
        } = &self.version;
        let changed = || {
            Error::new(
                Code::BatchContentMismatch,
                format!("source {key}: changed after it was listed"),
            )
        };
        let failed = |error| match error {
            object_store::Error::Precondition { .. } => changed(),
            error => storage(key, error),
        };
        let location = StorePath::parse(key).map_err(|e| failed(e.into()))?;
        let (mut at, end) = (range.start, range.end);
        let options = GetOptions {
            range: Some((at..end).into()),
            if_match: etag.clone(),
            ..GetOptions::default()
        };
        let response = self
            .store
            .get_opts(&location, options)
            .await
            .map_err(failed)?;
        if response.meta.size != *bytes {
            return Err(changed());
        }
        let mut body = response.into_stream();
        while let Some(chunk) = body.try_next().await.map_err(failed)? {
            take(at, &chunk)?;
            at += chunk.len() as u64;
        }
        if at != end {
            return Err(Error::new(
                Code::Io,
                format!("source {key}: the response was truncated"),
            ));
        }
        Ok(())
    }
}
