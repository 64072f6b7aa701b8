//! Assigns each data file of a divided table to a key range, whose owner compacts it.
//!
//! A file belongs to the middle one of the ranges that it touches. A wrong assignment costs time, never rows.

use std::ops::Range;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;

use crate::events::ranges::key::Key;
use crate::table::ranges::TableRanges;

/// The first key of each range but the first.
#[derive(Debug)]
pub(crate) struct FileHomes(pub(super) Vec<Key>);

impl FileHomes {
    /// # Errors
    /// `INTERNAL` for a type that cannot be a key.
    pub(crate) fn new(ranges: &TableRanges) -> Result<Self> {
        let starts = ranges.key_ranges()?.into_iter().skip(1);
        Ok(Self(starts.map(|range| range.start).collect()))
    }

    /// The ranges that may have keys of a file. An unsorted file touches all.
    pub(crate) fn touched(&self, file: &AddFile) -> Range<usize> {
        let range_of = |key: &Key| self.0.partition_point(|start| start <= key);
        let ends = file.key_range();
        match ends.and_then(|(first, last)| Key::from_hex(first).zip(Key::from_hex(last))) {
            Some((first, last)) if first <= last => range_of(&first)..range_of(&last) + 1,
            _ => 0..self.0.len() + 1,
        }
    }

    /// The ranges from the first to the last that some files touch.
    pub(crate) fn touched_by_any(&self, files: &[Arc<AddFile>]) -> Range<usize> {
        let touched = files.iter().map(|file| self.touched(file));
        let all = touched.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        all.unwrap_or(0..1)
    }

    /// The range that a file belongs to.
    pub(crate) fn home(&self, file: &AddFile) -> usize {
        middle(&self.touched(file))
    }
}

/// The middle one of some ranges.
pub(crate) fn middle(ranges: &Range<usize>) -> usize {
    ranges.start + ranges.len().saturating_sub(1) / 2
}
