//! Counts the requests to a store, and the bytes that are written to each table.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
    UploadPart,
};
use tidegate_delta::names;

use crate::monitoring::metrics;

/// The same store, with its requests and failures counted.
pub(crate) fn metered(inner: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
    let meter = Meter::Process;
    Arc::new(MeteredStore { inner, meter })
}

/// The same store, with its requests and written bytes counted for the table at a location.
pub(crate) fn metered_for_table(
    inner: &Arc<dyn ObjectStore>,
    location: &str,
) -> Arc<dyn ObjectStore> {
    Arc::new(MeteredStore {
        inner: Arc::clone(inner),
        meter: Meter::Table(location.into()),
    })
}

#[derive(Debug)]
struct MeteredStore {
    inner: Arc<dyn ObjectStore>,
    meter: Meter,
}

impl fmt::Display for MeteredStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

/// The metrics that a request counts toward.
#[derive(Clone, Debug)]
enum Meter {
    Process,
    /// Workers know a table only by its location.
    Table(Arc<str>),
}

impl Meter {
    fn count<T>(&self, operation: &'static str, result: Result<T>) -> Result<T> {
        match self {
            Self::Process => {
                metrics().count_store_request(operation);
                result.inspect_err(count_failure)
            }
            Self::Table(location) => {
                metrics().count_table_request(location, operation);
                result
            }
        }
    }

    fn count_listing(
        &self,
        objects: BoxStream<'static, Result<ObjectMeta>>,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        match self {
            Self::Process => {
                metrics().count_store_request("list");
                objects.inspect_err(count_failure).boxed()
            }
            Self::Table(location) => {
                metrics().count_table_request(location, "list");
                objects
            }
        }
    }
}

/// The label `kind` of a table's file.
fn file_kind(path: &Path) -> &'static str {
    let name = path.filename().unwrap_or_default();
    let is_in = |directory: &str| path.as_ref().contains(&format!("/{directory}/"));
    if is_in(names::LOG_DIRECTORY) || is_in(names::STAGED_DIRECTORY) {
        "log"
    } else if name.starts_with("deletion_vector_") {
        "deletion_vectors"
    } else if path.extension() == Some("run") {
        "index"
    } else if names::FileLevel::of(name).is_some() {
        "data"
    } else {
        "other"
    }
}

#[derive(Debug)]
struct MeteredUpload {
    inner: Box<dyn MultipartUpload>,
    location: Arc<str>,
    kind: &'static str,
}

#[async_trait]
impl MultipartUpload for MeteredUpload {
    fn put_part(&mut self, part: PutPayload) -> UploadPart {
        metrics().count_table_request(&self.location, "part");
        metrics().count_table_bytes(&self.location, self.kind, part.content_length());
        self.inner.put_part(part)
    }

    async fn complete(&mut self) -> Result<PutResult> {
        self.inner.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}

/// Missing objects and lost conditional writes are part of the commit protocol, not failures.
fn count_failure(error: &Error) {
    if !matches!(
        error,
        Error::NotFound { .. } | Error::AlreadyExists { .. } | Error::Precondition { .. }
    ) {
        metrics().count_store_error();
    }
}

#[async_trait]
impl ObjectStore for MeteredStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        if let Meter::Table(table) = &self.meter {
            metrics().count_table_bytes(table, file_kind(location), payload.content_length());
        }
        self.meter
            .count("put", self.inner.put_opts(location, payload, options).await)
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let started = self.inner.put_multipart_opts(location, options).await;
        let inner = self.meter.count("multipart", started)?;
        let Meter::Table(table) = &self.meter else {
            return Ok(inner);
        };
        Ok(Box::new(MeteredUpload {
            inner,
            location: Arc::clone(table),
            kind: file_kind(location),
        }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let operation = if options.head { "head" } else { "get" };
        self.meter
            .count(operation, self.inner.get_opts(location, options).await)
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        self.meter
            .count("get", self.inner.get_ranges(location, ranges).await)
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let meter = self.meter.clone();
        self.inner
            .delete_stream(locations)
            .map(move |deleted| meter.count("delete", deleted))
            .boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.meter.count_listing(self.inner.list(prefix))
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.meter
            .count_listing(self.inner.list_with_offset(prefix, offset))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.meter
            .count("list", self.inner.list_with_delimiter(prefix).await)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.meter
            .count("copy", self.inner.copy_opts(from, to, options).await)
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.meter
            .count("rename", self.inner.rename_opts(from, to, options).await)
    }
}
