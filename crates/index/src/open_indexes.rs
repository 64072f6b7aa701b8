//! Indexes that stay open from batch to batch, for the life of a node.

use std::sync::{Arc, Mutex, PoisonError};

use object_store::ObjectStore;
use object_store::path::Path;
use tidegate_change::store::DiskCache;
use tidegate_delta::TableRoot;

use crate::locate::Index;
use crate::manifest::IndexManifest;
use crate::marks::{Mark, Marks};

/// Indexes that stay open.
const INDEXES_MAX: usize = 256;

/// The newest index of each table that a node works on: what was read of its runs is not read again.
#[derive(Clone, Debug, Default)]
pub struct OpenIndexes {
    /// Least recently used first.
    indexes: Arc<Mutex<Vec<Index>>>,
    marks: Marks,
}

impl OpenIndexes {
    /// The index that a manifest names, of the table at `root` in the store, as [`Index::new`].
    #[must_use]
    pub fn open(&self, store: Arc<dyn ObjectStore>, root: Path, manifest: IndexManifest) -> Index {
        self.keep(Index::new(store, root, manifest).with_marks(&self.marks))
    }

    /// Like [`Self::open`] after [`Self::sync_with_cache`], but cheap enough for each lookup while the manifest stays.
    #[must_use]
    pub fn for_lookup(&self, table: &TableRoot, manifest: &IndexManifest) -> Index {
        let (root, cache) = (table.path(), table.disk_cache());
        // A run that is read in ranges is opened again once the cache has downloaded it.
        let kept = self.kept(root, manifest);
        if let Some(index) = kept.filter(|index| cache.is_none() || !index.asks_for_ranges()) {
            return index;
        }
        if let Some(cache) = cache {
            self.sync_with_cache(cache, root, manifest);
        }
        self.open(Arc::clone(table.store()), root.clone(), manifest.clone())
    }

    fn kept(&self, root: &Path, manifest: &IndexManifest) -> Option<Index> {
        let mut indexes = self.indexes.lock().unwrap_or_else(PoisonError::into_inner);
        let position = indexes.iter().rposition(|known| known.root() == root)?;
        indexes[position..].rotate_left(1);
        let index = indexes.last()?;
        (index.manifest() == manifest).then(|| index.clone())
    }

    /// Closes all runs, which releases the files that an erasure has deleted.
    pub fn clear(&self) {
        self.indexes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// Marks the runs of a manifest, as [`Index::mark`].
    #[must_use]
    pub fn mark(&self, manifest: &IndexManifest) -> Option<Mark> {
        self.marks.add(manifest)
    }

    /// Tells the disk cache which runs a table has, and closes the runs of all tables as it requires. Call it before
    /// [`Self::open`].
    pub fn sync_with_cache(&self, cache: &dyn DiskCache, root: &Path, manifest: &IndexManifest) {
        let locations = manifest
            .runs
            .iter()
            .map(|run| format!("{root}/{}", run.path));
        cache.set_live_runs(root.as_ref(), locations.collect());
        let mut indexes = self.indexes.lock().unwrap_or_else(PoisonError::into_inner);
        for index in indexes.iter_mut() {
            index.close_runs_for(cache);
        }
    }

    /// Keeps the runs of an index open for those that follow it; returns it with the runs that were open before.
    pub fn keep(&self, index: Index) -> Index {
        let mut indexes = self.indexes.lock().unwrap_or_else(PoisonError::into_inner);
        let known = indexes
            .iter()
            .position(|known| known.root() == index.root());
        let index = match known.map(|position| indexes.remove(position)) {
            Some(known) => index.sharing(&known),
            None => index,
        };
        // The index in use stays open whatever its size.
        let budget = tidegate_change::cache_budget::index_bytes();
        let mut bytes: usize = indexes.iter().map(Index::memory_bytes).sum();
        while !indexes.is_empty() && (bytes > budget || indexes.len() >= INDEXES_MAX) {
            // Another batch may have opened a run of it since the sum.
            bytes = bytes.saturating_sub(indexes.remove(0).memory_bytes());
        }
        indexes.push(index.clone());
        index
    }
}
