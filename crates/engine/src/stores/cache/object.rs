//! The cache's view of one object. A failure of the cache is logged and treated as a miss.

use std::io;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt, Result};

use super::CachedStore;
use super::disk::{Disk, Draft};
use super::entry::Entry;

/// Bytes per request of a download.
const PART_BYTES: u64 = 8 << 20;
const CONCURRENT_PARTS: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct Object {
    pub store: CachedStore,
    pub location: Path,
    /// Whether a miss downloads the whole object. Data files are too large for the few pages that a batch reads.
    pub fills_on_read: bool,
}

impl Object {
    /// Runs blocking work with the directory and the object's key. A failure drops the entry.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Disk>, &str) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let disk = Arc::clone(&self.store.disk);
        let key = format!("{}/{}", self.store.bucket, self.location);
        let done = tokio::task::spawn_blocking(move || {
            work(&disk, &key).or_else(|error| disk.remove(&key).and(Err(error)))
        });
        let done = done.await.map_err(io::Error::other).flatten();
        done.inspect_err(|error| self.store.report(&self.location, error))
            .ok()
    }

    pub(super) async fn remove(&self) {
        self.store.current.remove(&self.location);
        self.on_disk(|disk, key| disk.remove(key)).await;
    }

    pub(super) async fn publish(&self, draft: Draft, e_tag: Option<String>) -> Option<()> {
        self.on_disk(move |_, key| draft.publish(key, e_tag.as_deref()))
            .await?;
        self.store.current.insert(self.location.clone(), ());
        Some(())
    }

    /// Reads from the object's entry; None if the store must answer instead.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(Entry) -> io::Result<T> + Send + 'static,
    ) -> Result<Option<T>> {
        let mut entry = self.open().await?;
        if entry.is_none() && self.fills_on_read {
            // Concurrent readers share one download, and an object that did not fit is not tried again.
            let downloads = &self.store.downloads;
            if downloads
                .get_or_insert_async(&self.location, self.download())
                .await?
            {
                downloads.remove(&self.location);
                entry = self.open().await?;
            }
        }
        Ok(match entry {
            Some(entry) => self.on_disk(move |_, _| read(entry)).await,
            None => None,
        })
    }

    async fn open(&self) -> Result<Option<Entry>> {
        let Some(entry) = self.on_disk(|disk, key| disk.open(key)).await.flatten() else {
            return Ok(None);
        };
        if self.store.revalidates && self.store.current.get(&self.location).is_none() {
            let found = self.store.inner.head(&self.location).await?;
            if found.size != entry.size || found.e_tag.as_ref() != Some(&entry.e_tag) {
                self.remove().await;
                return Ok(None);
            }
            self.store.current.insert(self.location.clone(), ());
        }
        Ok(Some(entry))
    }

    /// Copies the object into the cache, and returns whether that succeeded.
    async fn download(&self) -> Result<bool> {
        let (inner, location) = (&self.store.inner, &self.location);
        let first = GetOptions::default().with_range(Some(0..PART_BYTES));
        let first = inner.get_opts(location, first).await?;
        let (size, e_tag) = (first.meta.size, first.meta.e_tag.clone());
        let rest = stream::iter(1..size.div_ceil(PART_BYTES)).map(|part| {
            inner.get_range(
                location,
                part * PART_BYTES..size.min((part + 1) * PART_BYTES),
            )
        });
        let mut parts = stream::once(first.bytes())
            .chain(rest.buffered(CONCURRENT_PARTS))
            .boxed();
        let mut next = self.on_disk(move |disk, _| disk.draft(size)).await;
        while let Some(draft) = next {
            let Some(bytes) = parts.try_next().await? else {
                return Ok(self.publish(draft, e_tag).await.is_some());
            };
            next = self.on_disk(move |_, _| draft.append([&bytes])).await;
        }
        Ok(false)
    }
}
