//! The files of a snapshot, shared between versions.

use std::cmp::Ordering;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use tidegate_change::SharedMap;

use crate::actions::AddFile;

/// A file, ordered by the hash of its path and then by the path. Checkpoints list files in this order.
#[derive(Clone, Debug)]
struct HashedFile {
    hash: u64,
    add: Arc<AddFile>,
}

impl HashedFile {
    fn compare(&self, hash: u64, path: &str) -> Ordering {
        let by_hash = self.hash.cmp(&hash);
        by_hash.then_with(|| self.add.path.as_str().cmp(path))
    }
}

impl Ord for HashedFile {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare(other.hash, &other.add.path)
    }
}

impl PartialOrd for HashedFile {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for HashedFile {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for HashedFile {}

fn hash_of(path: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(path)
}

/// Live files by path. A copy is cheap, and a change to it copies a small part of the map only, so that
/// the next version of a table of many files costs what changed.
#[derive(Clone, Debug, Default)]
pub struct FileMap {
    files: SharedMap<HashedFile, ()>,
    changes: u64,
    misread_by_trino: usize,
    with_split_pages: usize,
    not_vectorized: usize,
}

impl FileMap {
    /// The file with that path, as the log writes it.
    #[must_use]
    pub fn get(&self, path: &str) -> Option<&Arc<AddFile>> {
        let hash = hash_of(path);
        let (file, ()) = self.files.find_by(|file| file.compare(hash, path))?;
        Some(&file.add)
    }

    /// Whether the file is live.
    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        self.get(path).is_some()
    }

    /// How many files live.
    #[must_use]
    pub fn len(&self) -> usize {
        self.files.len()
    }

    /// Whether no file lives.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The files, in an order that depends on nothing but their paths.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<AddFile>> {
        self.files.keys().map(|file| &file.add)
    }

    /// The number of files added and removed since the map was read from a log. It grows from version to version.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Whether any file [`AddFile::is_misread_by_trino`].
    #[must_use]
    pub fn is_misread_by_trino(&self) -> bool {
        self.misread_by_trino > 0
    }

    /// Whether any file [`AddFile::may_have_split_pages`].
    #[must_use]
    pub fn may_have_split_pages(&self) -> bool {
        self.with_split_pages > 0
    }

    /// Whether any file [`AddFile::prevents_vectorized_reads`].
    #[must_use]
    pub fn prevents_vectorized_reads(&self) -> bool {
        self.not_vectorized > 0
    }

    pub(crate) fn insert(&mut self, add: Arc<AddFile>) {
        self.not_vectorized += usize::from(add.prevents_vectorized_reads());
        self.with_split_pages += usize::from(add.may_have_split_pages());
        self.misread_by_trino += usize::from(add.is_misread_by_trino());
        let hash = hash_of(&add.path);
        let replaced = self.files.replace(HashedFile { hash, add }, ());
        let replaced = replaced.map(|(file, ())| file.add);
        self.count_change(replaced.as_deref());
    }

    pub(crate) fn remove(&mut self, path: &str) -> Option<Arc<AddFile>> {
        let hash = hash_of(path);
        let removed = self.files.remove_by(|file| file.compare(hash, path));
        let removed = removed.map(|(file, ())| file.add);
        self.count_change(removed.as_deref());
        removed
    }

    fn count_change(&mut self, gone: Option<&AddFile>) {
        self.changes += 1;
        self.not_vectorized -= usize::from(gone.is_some_and(AddFile::prevents_vectorized_reads));
        self.with_split_pages -= usize::from(gone.is_some_and(AddFile::may_have_split_pages));
        self.misread_by_trino -= usize::from(gone.is_some_and(AddFile::is_misread_by_trino));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_in_hash_order_and_the_latest_of_a_path_is_kept() {
        let mut paths: Vec<_> = (0..1000).map(|n| format!("f{n}")).collect();
        let mut map = FileMap::default();
        for size in [1, 2] {
            for path in &paths {
                map.insert(Arc::new(AddFile {
                    path: path.clone(),
                    size,
                    ..AddFile::default()
                }));
            }
        }
        paths.sort_by_key(|path| hash_of(path));
        assert!(map.iter().map(|file| &file.path).eq(&paths));
        assert!(paths.iter().all(|path| map.get(path).unwrap().size == 2));
    }

    #[test]
    fn a_copy_keeps_what_the_original_loses() {
        let mut map = FileMap::default();
        for n in 0..1000 {
            map.insert(Arc::new(AddFile {
                path: format!("f{n}"),
                ..AddFile::default()
            }));
        }
        let copy = map.clone();
        assert!(map.remove("f7").is_some());
        assert!(map.remove("f7").is_none());
        assert_eq!((map.len(), copy.len()), (999, 1000));
        assert!(copy.contains("f7") && !map.contains("f7"));
        assert_eq!(copy.iter().count(), 1000);
        assert_eq!((map.changes(), copy.changes()), (1002, 1000));
    }
}
