//! The rows of a snapshot that need no merge.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The stored rows that were recognized as unchanged by their digests.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Matches {
    /// By file: the bit of its first loaded position, and those positions.
    pub files: BTreeMap<Arc<str>, (u32, Range<u32>)>,
    pub bits: Vec<u64>,
}

impl Matches {
    fn has(&self, number: u32) -> bool {
        self.bits[number as usize / 64] & (1 << (number % 64)) != 0
    }

    /// The index of the first of these positions of a file that was recognized.
    pub(crate) fn find(&self, path: &str, positions: &[u32]) -> Option<usize> {
        let (first, rows) = self.files.get(path)?;
        positions
            .iter()
            .position(|row| rows.contains(row) && self.has(first + (row - rows.start)))
    }

    /// The recognized positions of each file.
    pub(crate) fn by_file(&self) -> impl Iterator<Item = (Arc<str>, Vec<u32>)> + '_ {
        self.files.iter().map(|(path, (first, rows))| {
            let is_matched = |row: &u32| self.has(first + (row - rows.start));
            (Arc::clone(path), rows.clone().filter(is_matched).collect())
        })
    }
}
