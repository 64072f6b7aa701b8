//! A table's stored ranges in the key order of events.

use tidegate_change::Result;
use tidegate_merge::key_rows;

use super::key::{Key, KeyRange};
use super::splitters::successor;
use crate::table::ranges::TableRanges;

impl TableRanges {
    /// The keys of each range; their starts ascend strictly. Where ranks and key order differ, a key may belong to a
    /// neighbouring range of the index.
    ///
    /// # Errors
    /// `INTERNAL` for a type that cannot be a key.
    pub(crate) fn key_ranges(&self) -> Result<Vec<KeyRange>> {
        let mut starts: Vec<Key> = Vec::new();
        if self.is_divided() {
            for end in key_rows(&self.values()?)?.iter() {
                let previous = starts.last().map(|start| &**start).unwrap_or_default();
                starts.push(successor(Ord::max(end.data(), previous)));
            }
        }
        Ok(KeyRange::between(&starts))
    }
}
