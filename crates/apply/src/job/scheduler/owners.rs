//! The workers that own the key ranges of a table. Pure.
//!
//! Ownership is only an affinity: it keeps each part of the index in one worker's cache, and any worker can run any task.

use std::ops::Range;

use tidegate_change::{IndexHash, Result};
use tidegate_delta::actions::AddFile;

use crate::events::ranges::key::{Key, KeyRange};
use crate::job::pool::Peer;
use crate::table::ranges::TableRanges;

/// The division of a table's ranges among the workers of a job.
#[derive(Clone, Debug)]
pub(in crate::job) struct Owners {
    /// Consecutive range numbers with their owner, ascending. There is at least one share, and none is empty.
    pub shares: Vec<(Range<usize>, Peer)>,
    /// The keys of each range.
    keys: Vec<KeyRange>,
}

impl Owners {
    /// Divides the ranges among at least one worker.
    pub(super) fn new(ranges: &TableRanges, workers: Vec<Peer>) -> Result<Self> {
        let shares = ranges.shares(workers.len()).into_iter().zip(workers);
        Ok(Self {
            shares: shares.filter(|(share, _)| !share.is_empty()).collect(),
            keys: ranges.key_ranges()?,
        })
    }

    /// The owner of a range.
    pub(in crate::job) fn of(&self, range: usize) -> Peer {
        self.shares[self.share_of_range(range)].1.clone()
    }

    /// Each owner in turn, for work that needs none of them.
    pub(in crate::job) fn in_turn(&self, turn: u64) -> Peer {
        self.shares[(turn % self.shares.len() as u64) as usize]
            .1
            .clone()
    }

    /// The owner of a key.
    pub(in crate::job) fn of_key(&self, key: &[u8]) -> Peer {
        self.of(self.range_of_key(key))
    }

    /// The owner of all keys of a data file. Other files are spread by their path, so that each stays with one worker.
    pub(in crate::job) fn of_file(&self, file: &AddFile) -> Peer {
        let share = self.only_share(file.key_range()).unwrap_or_else(|| {
            let hash = IndexHash::of(file.path.as_bytes(), 0);
            (hash.0 % self.shares.len() as u128) as usize
        });
        self.shares[share].1.clone()
    }

    /// The keys of each range of a share.
    pub(in crate::job) fn keys_of(&self, share: &Range<usize>) -> &[KeyRange] {
        &self.keys[share.clone()]
    }

    /// The position of the share that holds both ends of a file's key range.
    fn only_share(&self, ends: Option<(&str, &str)>) -> Option<usize> {
        let (first, last) = ends?;
        let share = |hex: &str| Some(self.share_of_range(self.range_of_key(&Key::from_hex(hex)?)));
        share(first).filter(|found| share(last) == Some(*found))
    }

    fn range_of_key(&self, key: &[u8]) -> usize {
        self.keys.partition_point(|keys| !keys.is_before_end(key))
    }

    fn share_of_range(&self, range: usize) -> usize {
        self.shares[1..].partition_point(|(share, _)| share.start <= range)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Node 1 owns the keys below 0x20, and node 2 the others.
    fn owners() -> Owners {
        let peer = |node| Peer {
            node,
            incarnation: 0,
            endpoint: String::new(),
        };
        Owners {
            shares: vec![(0..2, peer(1)), (2..3, peer(2))],
            keys: KeyRange::between(&[Key::from_iter([0x10]), Key::from_iter([0x20])]),
        }
    }

    #[test]
    fn a_key_belongs_to_the_owner_of_its_range() {
        let nodes = [0x00, 0x1f, 0x20, 0xff].map(|key: u8| owners().of_key(&[key]).node);
        assert_eq!(nodes, [1, 1, 2, 2]);
    }

    #[test]
    fn a_file_belongs_to_a_share_only_if_both_its_ends_do() {
        let ends = [("01", "1f"), ("20", "ff"), ("1f", "20"), ("x", "x")];
        let shares = ends.map(|ends| owners().only_share(Some(ends)));
        assert_eq!(shares, [Some(0), Some(1), None, None]);
    }

    #[test]
    fn unsorted_files_are_spread_over_all_owners() {
        let file = |number: u32| AddFile {
            path: format!("{number}.parquet"),
            ..AddFile::default()
        };
        let nodes = (0..32).map(|number| owners().of_file(&file(number)).node);
        assert_eq!(BTreeSet::from_iter(nodes), BTreeSet::from([1, 2]));
    }
}
