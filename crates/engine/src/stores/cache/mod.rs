//! A write-through disk cache of a lake's immutable objects: index runs, state, deletion vectors and data files.
//!
//! The Delta log, listings and existence checks always go to the store, so the commit protocol never sees the cache.
//! Entries are plain files rather than those of a cache library, because the index maps runs of several gigabytes and a
//! one-shot command must not load a cache index first.

mod disk;
mod entry;
mod object;
#[cfg(test)]
mod tests;
mod upload;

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
use tidegate_change::store::FileWanted;
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::store::SizeWanted;

use disk::{Disk, VERIFIED_BYTES_MAX};
use entry::Entry;
use object::Object;
use upload::CachedUpload;

/// Objects whose state is kept in memory.
const TRACKED_MAX: usize = 16 << 10;

/// A store behind a disk cache.
#[derive(Clone, Debug)]
pub(crate) struct CachedStore {
    inner: Arc<dyn ObjectStore>,
    bucket: Arc<str>,
    disk: Arc<Disk>,
    revalidates: bool,
    /// Entries that this process wrote or compared with the store.
    current: Arc<Cache<Path, ()>>,
    /// Downloads that are running or could not be stored.
    downloads: Arc<Cache<Path, bool>>,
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
            revalidates: false,
            current: Arc::new(Cache::new(TRACKED_MAX)),
            downloads: Arc::new(Cache::new(TRACKED_MAX)),
            failures: Arc::default(),
        }
    }

    /// Checks the ETag of each entry of an earlier process once. A cluster that was restored from a backup can reuse names, and
    /// another node may have written the new object.
    pub(crate) fn revalidating(self) -> Self {
        Self {
            revalidates: true,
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
        let is_in = |kind| directory.ends_with(&format!("{}/{kind}/", names::PRIVATE_DIRECTORY));
        let is_vector = name.starts_with("deletion_vector_") && names::attempt_of(name).is_some();
        let fills_on_read = is_vector || is_in("index") || is_in("state");
        (fills_on_read || FileLevel::of(name).is_some()).then(|| Object {
            store: self.clone(),
            location: location.clone(),
            fills_on_read,
        })
    }

    /// Logs failures with exponentially growing gaps: a broken disk fails on every request.
    fn report(&self, object: &Path, error: &io::Error) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures == 1 || (failures >= 64 && failures.is_power_of_two()) {
            tracing::warn!(%object, %error, failures, "object cache failed; using the store");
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
        let draft = object.on_disk(move |disk, key| {
            disk.remove(key)?;
            disk.draft(copy.content_length() as u64)?.append(&copy)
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
        self.inner.get_opts(location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        if let Some(object) = self.object(location) {
            let ranges = ranges.to_vec();
            let read = move |entry: Entry| ranges.iter().map(|range| entry.read(range)).collect();
            if let Some(found) = object.read(read).await? {
                return Ok(found);
            }
        }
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
