//! The cache's view of one object. A failure of the cache is logged and treated as a miss.

use std::io;
use std::sync::Arc;

use object_store::path::Path;
use object_store::{ObjectStoreExt, Result};

use super::CachedStore;
use super::disk::{Disk, Draft, ObjectKind};
use super::entry::Entry;
use crate::monitoring::metrics;

#[derive(Clone, Debug)]
pub(super) struct Object {
    pub store: CachedStore,
    pub location: Path,
    pub kind: ObjectKind,
    /// The directory's generation when the request began.
    pub generation: u64,
}

impl Object {
    /// Runs blocking work with the directory and the object's key. A failure drops the entry.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Disk>, &str) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        let disk = Arc::clone(&self.store.disk);
        let key = self.store.key(self.location.as_ref());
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
        if entry.is_some() {
            metrics().count_cache_hit(self.kind.label());
        } else {
            metrics().count_cache_miss(self.kind.label());
            let fill = match self.kind {
                ObjectKind::Data => self.store.fills.get(&self.location),
                _ => Some(self.store.fill_of(&self.location)),
            };
            if let Some(fill) = fill {
                self.fill(&fill).await?;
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
        if self.store.is_shared && self.store.current.get(&self.location).is_none() {
            let found = self.store.inner.head(&self.location).await?;
            if found.size != entry.size || found.e_tag.as_ref() != Some(&entry.e_tag) {
                self.remove().await;
                return Ok(None);
            }
            self.store.current.insert(self.location.clone(), ());
        }
        Ok(Some(entry))
    }
}
