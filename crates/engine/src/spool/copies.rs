//! Key ranges of a database that workers read. A range waits for its batch as a staged file, which the coordinator
//! names and deletes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::ipc::writer::StreamWriter;
use futures::FutureExt;
use futures::future::BoxFuture;
use object_store::path::Path as StorePath;
use tempfile::TempDir;
use tidegate_apply::job::{self, Copied, CopyTask};
use tidegate_apply::{ObjectVersion, SourceInput};
use tidegate_change::temp_rows::failed;
use tidegate_change::{Error, Result};
use tidegate_cluster::worker::CopyGate;
use tidegate_cluster::{JobKind, JobSize, Workers, with_pool};
use tidegate_delta::Upload;

use super::staging::{STAGED_SOURCE, StagedFiles, Staging};

/// Reads the range in a request into a writer, and returns a reply. The directory is for temporary files.
pub type RangeReader = fn(String, PathBuf, &mut RangeWriter) -> BoxFuture<'_, Result<String>>;

/// Uploads the events of a range while they are read, as an Arrow IPC stream.
pub struct RangeWriter {
    upload: Upload,
    stream: Option<StreamWriter<Vec<u8>>>,
}

impl fmt::Debug for RangeWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangeWriter").finish_non_exhaustive()
    }
}

impl RangeWriter {
    /// Appends events.
    ///
    /// # Errors
    /// `IO`, or a storage error.
    pub async fn write(&mut self, events: &RecordBatch) -> Result<()> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            none => {
                none.insert(StreamWriter::try_new(Vec::new(), events.schema_ref()).map_err(failed)?)
            }
        };
        stream.get_mut().reserve(events.get_array_memory_size());
        stream.write(events).map_err(failed)?;
        self.upload.take(stream.get_mut()).await
    }

    /// Completes the file, and returns its size; none without events.
    async fn finish(&mut self) -> Result<Option<u64>> {
        let Some(stream) = self.stream.take() else {
            return Ok(None);
        };
        let mut end = stream.into_inner().map_err(failed)?;
        self.upload.take(&mut end).await?;
        self.upload.finish().await.map(Some)
    }
}

/// A staged file, which is deleted when this is dropped.
#[derive(Debug)]
pub struct StagedRange {
    staging: Arc<Staging>,
    key: StorePath,
    /// How a batch reads it; none if it has no events.
    pub input: Option<SourceInput>,
}

impl Drop for StagedRange {
    fn drop(&mut self) {
        let (staging, key) = (Arc::clone(&self.staging), self.key.clone());
        self.staging.runtime.spawn(async move {
            if let Err(error) = staging.delete(vec![key]).await {
                tracing::warn!(%error, "failed to delete a copied range; the next start of the node will retry");
            }
        });
    }
}

/// Has the worker whose turn it is read a range. Returns the file and the reader's reply; none without other workers.
pub(crate) async fn copy_on_worker(
    (workers, staging): (&dyn Workers, &Arc<Staging>),
    (table, turn): (&str, usize),
    request: String,
    downloads: &Path,
) -> Result<Option<(StagedRange, String)>> {
    let (staging, key) = (Arc::clone(staging), staging.next_key());
    let task = CopyTask {
        request,
        key: key.to_string(),
    };
    let mut range = StagedRange {
        staging,
        key,
        input: None,
    };
    let size = JobSize {
        table,
        bytes: u64::MAX,
        // It mostly waits for the database, and must not keep a batch from its slot.
        kind: JobKind::Background,
    };
    let copied = with_pool(workers, size, async |pool| match pool {
        Some(pool) => job::copy(&*pool, turn, task).await.map(Some),
        None => Ok(None),
    });
    let Some(Copied { bytes, reply }) = copied.await? else {
        return Ok(None);
    };
    if let Some(bytes) = bytes {
        let version = ObjectVersion {
            source: STAGED_SOURCE.to_owned(),
            key: range.key.to_string(),
            bytes,
            etag: None,
        };
        range.input = Some(SourceInput::Object(
            range.staging.files.open(version, None, downloads)?,
        ));
    }
    Ok(Some((range, reply)))
}

/// The worker's side. `directory` is for temporary files.
pub fn copy_gate(read: RangeReader, files: StagedFiles, directory: &Path) -> CopyGate {
    let directory = directory.to_owned();
    Arc::new(move |task| {
        let (files, directory) = (files.clone(), directory.clone());
        let copying = async move {
            let mut writer = RangeWriter {
                upload: files.create(&task.key)?,
                stream: None,
            };
            let scratch =
                std::fs::create_dir_all(&directory).and_then(|()| TempDir::new_in(&directory));
            let scratch = scratch.map_err(|e| Error::io(directory.display(), e))?;
            let reply = read(task.request, scratch.path().to_owned(), &mut writer).await;
            if reply.is_err()
                && let Err(error) = writer.upload.abort().await
            {
                tracing::warn!(%error, "failed to abort the upload of a copied range");
            }
            let reply = reply?;
            let bytes = writer.finish().await?;
            tracing::info!(bytes, "copied a key range of a database");
            Ok(Copied { bytes, reply })
        };
        copying.boxed()
    })
}
