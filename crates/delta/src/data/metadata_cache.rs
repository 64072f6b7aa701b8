//! What is known of data files and kept from batch to batch.

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use object_store::path::Path;
use parquet::arrow::arrow_reader::ArrowReaderMetadata;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use tidegate_change::cache_budget;

use super::floors::Floors;

/// Bytes charged for an entry in addition to its value.
const ENTRY_BYTES: usize = 256;

/// What was read of a store's data files, which never change. Clones are one and the same.
///
/// A batch looks at some rows of every large file of its table; without this it would read and parse the index of all
/// their pages each time, and look up in the pages which rows have a floor.
#[derive(Clone, Debug, Default)]
pub struct MetadataCache {
    /// Parquet footers.
    pub(super) ends: Kept<ArrowReaderMetadata>,
    /// Floors; None where a file has more of them than are kept.
    pub(super) floors: Kept<Option<Arc<Floors>>>,
    /// Files of floors.
    pub(super) later_floors: Kept<Arc<Floors>>,
    /// Columns of private files.
    pub(super) rows: Kept<Option<RecordBatch>>,
}

impl MetadataCache {
    /// Forgets all files. Footers and floors hold values of rows, which an erasure must not leave behind.
    pub fn clear(&self) {
        self.ends.clear();
        self.floors.clear();
        self.later_floors.clear();
        self.rows.clear();
    }
}

/// Values by file, bounded by their size in bytes.
#[derive(Clone, Debug)]
pub(super) struct Kept<V>(Arc<Mutex<Weighted<V>>>);

type Weighted<V> = Cache<Path, (V, usize), BySize>;

#[derive(Clone, Debug)]
struct BySize;

impl<V> Weighter<Path, (V, usize)> for BySize {
    fn weight(&self, _: &Path, (_, bytes): &(V, usize)) -> u64 {
        u64::try_from(bytes + ENTRY_BYTES).unwrap_or(u64::MAX)
    }
}

impl<V: Clone> Default for Kept<V> {
    fn default() -> Self {
        Self::with_capacity(cache_budget::file_metadata_bytes())
    }
}

impl<V: Clone> Kept<V> {
    // Not sharded: a single entry may take half of the capacity.
    fn with_capacity(bytes: usize) -> Self {
        Self(Arc::new(Mutex::new(Cache::with_weighter(
            u64::try_from(bytes).unwrap_or(u64::MAX),
            BySize,
        ))))
    }

    pub(super) fn get(&self, file: &Path) -> Option<V> {
        let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.get(file).map(|(value, _)| value.clone())
    }

    fn clear(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    pub(super) fn put(&self, file: Path, value: V, bytes: usize) {
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        cache.insert(file, (value, bytes));
    }
}

/// A file is read whole when one row of so many is asked for: this many rows cost less than a page.
const ROWS_PER_ASKED: u64 = 16 << 10;

/// Whether so many rows are asked for that reading all costs less than looking into the pages of some.
pub(super) fn is_asked_often(asked: usize, rows: u64) -> bool {
    let asked = u64::try_from(asked).unwrap_or(u64::MAX);
    rows <= asked.saturating_mul(ROWS_PER_ASKED)
}

/// Whether one file's part is small enough to be kept beside others.
pub(super) fn has_room(bytes: usize) -> bool {
    bytes <= cache_budget::file_metadata_bytes() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_stays_within_its_capacity() {
        let cache = Kept::with_capacity(100_000);
        let file = |n: u32| Path::from(n.to_string());
        for n in 0..100 {
            cache.put(file(n), n, 10_000);
        }
        let cached = (0..100)
            .filter(|n| cache.get(&file(*n)) == Some(*n))
            .count();
        assert!((5..=10).contains(&cached), "{cached}");
    }
}
