//! Where a table lies: a store and the path of its root.

use std::sync::Arc;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use tidegate_change::store::DiskCache;
use tidegate_change::{Code, Error, Result};

use crate::data::MetadataCache;
use crate::error::storage;
use crate::log::CreateOutcome;

/// A store and the path of a table's root in it.
#[derive(Clone, Debug)]
pub struct TableRoot {
    store: Arc<dyn ObjectStore>,
    root: Path,
    metadata: MetadataCache,
    disk_cache: Option<Arc<dyn DiskCache>>,
}

impl TableRoot {
    /// The table at a path of a store.
    pub fn new(store: Arc<dyn ObjectStore>, root: Path) -> Self {
        Self {
            store,
            root,
            metadata: MetadataCache::default(),
            disk_cache: None,
        }
    }

    /// The same table with the metadata of its store's files that is known already.
    #[must_use]
    pub fn with_metadata(mut self, metadata: MetadataCache) -> Self {
        self.metadata = metadata;
        self
    }

    /// The same table, whose store reads through this cache.
    #[must_use]
    pub fn with_disk_cache(mut self, cache: Arc<dyn DiskCache>) -> Self {
        self.disk_cache = Some(cache);
        self
    }

    /// The cache that the store reads through, if any.
    #[must_use]
    pub fn disk_cache(&self) -> Option<&dyn DiskCache> {
        self.disk_cache.as_deref()
    }

    /// The capacity of that cache.
    #[must_use]
    pub fn cache_bytes(&self) -> Option<u64> {
        self.disk_cache().map(<dyn DiskCache>::capacity)
    }

    /// What is known of the store's files.
    pub(crate) fn metadata(&self) -> &MetadataCache {
        &self.metadata
    }

    /// The table in a local directory.
    pub fn local(directory: impl Into<std::path::PathBuf>) -> Self {
        Self::new(
            Arc::new(crate::store::LocalStore::new(directory)),
            Path::default(),
        )
    }

    /// The store.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    /// The root's path in the store.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.root
    }

    /// The location of a file by its path relative to the root, as it stands on storage.
    ///
    /// # Errors
    /// `CORRUPT` when the path leaves the root or is no path.
    pub fn location(&self, relative: &str) -> Result<Path> {
        let parsed = Path::parse(relative).map_err(|e| {
            Error::corrupt(format!("path {relative}: not inside the table")).with_source(e)
        })?;
        let mut location = self.root.clone();
        location.extend(parsed.parts());
        Ok(location)
    }

    /// The bytes of a file.
    ///
    /// # Errors
    /// `NOT_FOUND` when there is none, else what the store says.
    pub async fn read(&self, relative: &str) -> Result<Bytes> {
        let location = self.location(relative)?;
        let result = self
            .store
            .get(&location)
            .await
            .map_err(|e| storage(&location, e))?;
        result.bytes().await.map_err(|e| storage(&location, e))
    }

    /// The bytes of a file; None when there is none.
    ///
    /// # Errors
    /// What the store says.
    pub async fn read_if_there(&self, relative: &str) -> Result<Option<Bytes>> {
        match self.read(relative).await {
            Err(e) if e.code() == Code::NotFound => Ok(None),
            other => other.map(Some),
        }
    }

    /// Whether a file exists.
    ///
    /// # Errors
    /// A storage error.
    pub async fn exists(&self, relative: &str) -> Result<bool> {
        let location = self.location(relative)?;
        match self.store.head(&location).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(e) => Err(storage(&location, e)),
        }
    }

    /// Writes a file in place of what has the name.
    ///
    /// # Errors
    /// What the store says.
    pub async fn write(&self, relative: &str, bytes: impl Into<PutPayload>) -> Result<()> {
        let location = self.location(relative)?;
        let put = self
            .store
            .put_opts(&location, bytes.into(), PutMode::Overwrite.into())
            .await;
        put.map(|_| ()).map_err(|e| storage(&location, e))
    }

    /// Writes a file unless one has the name. Errors are outcomes here: see [`CreateOutcome`].
    pub async fn create(&self, relative: &str, bytes: Bytes) -> CreateOutcome {
        let location = match self.location(relative) {
            Ok(location) => location,
            Err(error) => return CreateOutcome::Unknown(error),
        };
        let mode = PutMode::Create.into();
        match self.store.put_opts(&location, bytes.into(), mode).await {
            Ok(_) => CreateOutcome::Created,
            Err(
                object_store::Error::AlreadyExists { .. }
                | object_store::Error::Precondition { .. },
            ) => CreateOutcome::Exists,
            Err(error) => CreateOutcome::Unknown(storage(&location, error)),
        }
    }

    /// The files directly in a directory, in no particular order.
    ///
    /// # Errors
    /// A storage error.
    pub async fn list(&self, directory: &str) -> Result<Vec<ObjectMeta>> {
        let location = self.location(directory)?;
        let listed = self.store.list_with_delimiter(Some(&location)).await;
        Ok(listed.map_err(|e| storage(&location, e))?.objects)
    }

    /// Removes a file; one that is not there is no failure.
    ///
    /// # Errors
    /// What the store says.
    pub async fn delete(&self, relative: &str) -> Result<()> {
        let location = self.location(relative)?;
        match self.store.delete(&location).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(e) => Err(storage(&location, e)),
        }
    }
}
