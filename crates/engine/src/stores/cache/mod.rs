//! A write-through disk cache of a lake's immutable objects: index runs, state, deletion vectors and data files.
//!
//! The Delta log, listings and existence checks always go to the store, so the commit protocol never sees the cache.
//! Entries are plain files rather than those of a cache library, because the index maps runs of several gigabytes and a
//! one-shot command must not load a cache index first.

mod disk;
mod entry;
mod fill;
mod object;
#[cfg(test)]
mod tests;
mod upload;

use std::convert::Infallible;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use quick_cache::sync::Cache;
use tidegate_change::store::{DiskCache, FileWanted};
use tidegate_delta::SidePath;
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::store::SizeWanted;
use tokio::sync::Semaphore;

use disk::{Disk, ObjectKind, VERIFIED_BYTES_MAX};
use entry::Entry;
use fill::Fill;
use object::Object;
use upload::CachedUpload;

/// Objects whose state is kept in memory.
const TRACKED_MAX: usize = 16 << 10;
/// Concurrent background downloads of anything but data files. Each buffers up to 64 MiB.
const INDEX_DOWNLOADS: usize = 4;
/// Data files have their own queue, so that they never delay the index.
const DATA_DOWNLOADS: usize = 1;

/// A store behind a disk cache.
#[derive(Clone, Debug)]
pub(crate) struct CachedStore {
    inner: Arc<dyn ObjectStore>,
    bucket: Arc<str>,
    disk: Arc<Disk>,
    /// Whether this is a node of a cluster.
    is_shared: bool,
    /// Entries that this process wrote or compared with the store.
    current: Arc<Cache<Path, ()>>,
    fills: Arc<Cache<Path, Arc<Fill>>>,
    index_downloads: Arc<Semaphore>,
    data_downloads: Arc<Semaphore>,
    failures: Arc<AtomicU64>,
}

impl CachedStore {
    /// Caches up to `capacity` bytes of a bucket in a directory, which is created on first use.
    pub(crate) fn new(
        inner: Arc<dyn ObjectStore>,
        bucket: &str,
        directory: PathBuf,
        capacity: u64,
    ) -> Self {
        Self {
            inner,
            bucket: bucket.into(),
            disk: Arc::new(Disk::new(directory, capacity)),
            is_shared: false,
            current: Arc::new(Cache::new(TRACKED_MAX)),
            fills: Arc::new(Cache::new(TRACKED_MAX)),
            index_downloads: Arc::new(Semaphore::new(INDEX_DOWNLOADS)),
            data_downloads: Arc::new(Semaphore::new(DATA_DOWNLOADS)),
            failures: Arc::default(),
        }
    }

    /// The cache of a cluster node, which does not wait long for a download.
    ///
    /// It checks the ETag of each entry of an earlier process once. A cluster that was restored from a backup can reuse names, and
    /// another node may have written the new object.
    pub(crate) fn shared(self) -> Self {
        Self {
            is_shared: true,
            ..self
        }
    }

    /// The same cache in front of another handle of its store.
    pub(crate) fn with_store(&self, inner: Arc<dyn ObjectStore>) -> Self {
        Self {
            inner,
            ..self.clone()
        }
    }

    /// Deletes all entries, also those in use.
    pub(crate) fn clear(&self) -> io::Result<()> {
        self.disk.clear()
    }

    /// None for an object that is not cached.
    fn object(&self, location: &Path) -> Option<Object> {
        let name = location.filename()?;
        let directory = location.as_ref().strip_suffix(name)?;
        let is_in = |side: SidePath| directory.ends_with(&format!("{side}/"));
        let is_vector = name.starts_with("deletion_vector_") && names::attempt_of(name).is_some();
        let kind = if is_vector {
            ObjectKind::Vectors
        } else if is_in(SidePath::Index) {
            ObjectKind::Index
        } else if is_in(SidePath::State) {
            ObjectKind::State
        } else {
            FileLevel::of(name).map(|_| ObjectKind::Data)?
        };
        Some(Object {
            store: self.clone(),
            location: location.clone(),
            kind,
            generation: self.disk.generation(),
        })
    }

    fn key(&self, location: &str) -> String {
        format!("{}/{location}", self.bucket)
    }

    fn fill_of(&self, location: &Path) -> Arc<Fill> {
        let new = || Ok::<_, Infallible>(Arc::new(Fill::default()));
        let Ok(fill) = self.fills.get_or_insert_with(location, new);
        fill
    }

    /// Counts a read that the store answered toward the object's download.
    fn charge(&self, location: &Path, ranges: &[Range<u64>]) {
        if let Some(fill) = self.fills.get(location) {
            fill.charge(ranges);
        }
    }

    /// Logs failures with exponentially growing gaps: a broken disk fails on every request.
    fn report(&self, object: &Path, error: &impl fmt::Display) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures == 1 || (failures >= 64 && failures.is_power_of_two()) {
            tracing::warn!(%object, %error, failures, "object cache failed; using the store");
        }
    }
}

impl DiskCache for CachedStore {
    fn set_live_runs(&self, table: &str, locations: Vec<String>) {
        let directory = self.key(&format!("{table}/{}", SidePath::Index));
        let keys = locations.iter().map(|location| self.key(location));
        self.disk.set_live_runs(directory, keys.collect());
    }

    fn capacity(&self) -> u64 {
        self.disk.capacity
    }

    fn contains(&self, location: &str) -> bool {
        self.disk.contains(&self.key(location))
    }

    fn wants_closed(&self, location: &str) -> bool {
        self.disk.wants_closed(&self.key(location))
    }

    fn begin_point_reads(&self, location: &str, size: u64) {
        if size > 0
            && FileLevel::of(location).is_some()
            && let Ok(location) = Path::parse(location)
        {
            self.fill_of(&location).begin_point_reads(size);
        }
    }
}

impl fmt::Display for CachedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.inner, f)
    }
}

fn is_plain_read(options: &GetOptions) -> bool {
    let tags = [&options.if_match, &options.if_none_match, &options.version];
    (!options.head || options.extensions.get::<SizeWanted>().is_some())
        && tags.iter().all(|tag| tag.is_none())
        && options
            .if_modified_since
            .or(options.if_unmodified_since)
            .is_none()
}

fn answer(entry: Entry, location: Path, options: &GetOptions) -> io::Result<GetResult> {
    let range = match &options.range {
        Some(range) => range.as_range(entry.size).map_err(io::Error::other)?,
        None if options.head => 0..0,
        None => 0..entry.size,
    };
    let last_modified = entry.file.metadata()?.modified()?.into();
    let payload = if options.extensions.get::<FileWanted>().is_some() {
        // A larger run relies on its own block checksums; a mismatch there rebuilds the index.
        if entry.size <= VERIFIED_BYTES_MAX {
            entry.verify()?;
        }
        GetResultPayload::File(entry.file, location.as_ref().into())
    } else {
        GetResultPayload::Stream(stream::iter([Ok(entry.read(&range)?)]).boxed())
    };
    let meta = ObjectMeta {
        location,
        last_modified,
        size: entry.size,
        e_tag: Some(entry.e_tag),
        version: None,
    };
    Ok(GetResult {
        payload,
        meta,
        range,
        attributes: Default::default(),
        extensions: Default::default(),
    })
}

#[async_trait]
impl ObjectStore for CachedStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let Some(object) = self.object(location) else {
            return self.inner.put_opts(location, payload, options).await;
        };
        let copy = payload.clone();
        let kind = object.kind;
        let generation = object.generation;
        let draft = object.on_disk(move |disk, key| {
            disk.remove(key)?;
            disk.draft(copy.content_length() as u64, kind, generation)?
                .append(&copy)
        });
        let (draft, result) =
            futures::join!(draft, self.inner.put_opts(location, payload, options));
        if let (Some(draft), Ok(result)) = (draft, &result) {
            object.publish(draft, result.e_tag.clone()).await;
        }
        result
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        let upload = self.inner.put_multipart_opts(location, options).await?;
        Ok(match self.object(location) {
            Some(object) => Box::new(CachedUpload::new(upload, object).await),
            None => upload,
        })
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        if let Some(object) = self.object(location).filter(|_| is_plain_read(&options)) {
            let (location, options) = (location.clone(), options.clone());
            if let Some(found) = object
                .read(move |entry| answer(entry, location, &options))
                .await?
            {
                return Ok(found);
            }
        }
        let is_head = options.head;
        let found = self.inner.get_opts(location, options).await?;
        if !is_head {
            self.charge(location, std::slice::from_ref(&found.range));
        }
        Ok(found)
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        if let Some(object) = self.object(location) {
            let ranges = ranges.to_vec();
            let read = move |entry: Entry| ranges.iter().map(|range| entry.read(range)).collect();
            if let Some(found) = object.read(read).await? {
                return Ok(found);
            }
        }
        self.charge(location, ranges);
        self.inner.get_ranges(location, ranges).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let uncached = locations.and_then(move |location| {
            let object = store.object(&location);
            async move {
                if let Some(object) = object {
                    object.remove().await;
                }
                Ok(location)
            }
        });
        self.inner.delete_stream(uncached.boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        if let Some(object) = self.object(to) {
            object.remove().await;
        }
        self.inner.copy_opts(from, to, options).await
    }
}
