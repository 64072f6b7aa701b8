//! The files of a snapshot, shared between versions.

use std::sync::Arc;

use super::PersistentMap;
use crate::actions::AddFile;

/// Live files by path. A copy is cheap, and a change to it copies a small part of the map only, so that
/// the next version of a table of many files costs what changed.
#[derive(Clone, Debug, Default)]
pub struct FileMap {
    files: PersistentMap<Arc<str>, Arc<AddFile>>,
    changes: u64,
    misread_by_trino: usize,
    with_split_pages: usize,
    not_vectorized: usize,
}

impl FileMap {
    /// The file with that path, as the log writes it.
    #[must_use]
    pub fn get(&self, path: &str) -> Option<&Arc<AddFile>> {
        self.files.get(path)
    }

    /// Whether the file is live.
    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        self.files.contains(path)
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
        self.files.values()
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
        let replaced = self.files.insert(Arc::from(add.path.as_str()), add);
        self.count_change(replaced.as_deref());
    }

    pub(crate) fn remove(&mut self, path: &str) -> Option<Arc<AddFile>> {
        let removed = self.files.remove(path);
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
