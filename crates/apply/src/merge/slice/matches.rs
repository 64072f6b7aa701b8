//! The rows of a snapshot that need no merge.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::Result;

use crate::merge::writing::attempt_output::AttemptOutput;

/// The stored rows that were recognized as unchanged while the snapshot was read.
#[derive(Debug, Default)]
pub(crate) struct Matches {
    pub files: BTreeMap<Arc<str>, (u32, u32)>,
    pub bits: Vec<u64>,
}

impl Matches {
    fn has(&self, number: u32) -> bool {
        self.bits[number as usize / 64] & (1 << (number % 64)) != 0
    }

    /// The index of the first of these positions of a file that was recognized.
    pub(crate) fn find(&self, path: &str, positions: &[u32]) -> Option<usize> {
        let (first, count) = self.files.get(path)?;
        positions
            .iter()
            .position(|row| row < count && self.has(first + row))
    }

    /// Counts the rows as seen and unchanged.
    ///
    /// # Errors
    /// Failures of the spill directory.
    pub(crate) fn add_to(&self, output: &mut AttemptOutput) -> Result<()> {
        for (path, (first, count)) in &self.files {
            let rows: Vec<u32> = (0..*count).filter(|row| self.has(first + row)).collect();
            output.counters.unchanged += rows.len() as u64;
            output.seen.add(Arc::clone(path), rows)?;
        }
        Ok(())
    }
}
