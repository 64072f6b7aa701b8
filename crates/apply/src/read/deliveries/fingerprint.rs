//! Checksums of a file's valid records. They are sums, so chunks can be read in parallel.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidegate_change::position::FileKey;

/// Most ranges kept for a file. The last one absorbs all later gaps.
const RANGES_MAX: usize = 16;

/// Records in a [`Sample`].
const SAMPLE_SIZE: usize = 3;

/// The least hashes of a file's records, ascending. Files that have most records in common share one of them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Sample(Vec<u64>);

impl Sample {
    fn add(&mut self, hash: u64) {
        if let Err(at) = self.0.binary_search(&hash)
            && at < SAMPLE_SIZE
        {
            self.0.insert(at, hash);
            self.0.truncate(SAMPLE_SIZE);
        }
    }

    /// The number of its hashes that the other sample has too, and whether those are most of them.
    pub(super) fn shared_with(&self, other: &Self) -> (usize, bool) {
        let count = self.0.iter().filter(|hash| other.0.contains(hash)).count();
        (count, 2 * count > self.0.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Half-open ranges of record numbers, ascending. The gaps are records that were rejected or skipped.
pub(super) type Ranges = Vec<(u64, u64)>;

/// Which records of a file are valid, and what they contain.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(super) ranges: Ranges,
    /// The checksum of the records from each cut to the next.
    sums: BTreeMap<u64, u64>,
    #[serde(default)]
    pub(super) sample: Sample,
}

impl Fingerprint {
    /// Adds a record that follows the ones added so far.
    pub(super) fn add(&mut self, key: &FileKey<'_>, cuts: Option<&BTreeSet<u64>>) {
        let cut = cuts.and_then(|cuts| cuts.range(..=key.record).next_back());
        self.add_sum(cut.copied().unwrap_or(0), key.checksum());
        self.sample.add(key.digest);
        extend(&mut self.ranges, (key.record, key.record + 1));
    }

    /// Adds the next chunk of the file.
    pub(crate) fn merge(&mut self, next: Self) {
        for range in next.ranges {
            extend(&mut self.ranges, range);
        }
        for hash in next.sample.0 {
            self.sample.add(hash);
        }
        for (cut, sum) in next.sums {
            self.add_sum(cut, sum);
        }
    }

    fn add_sum(&mut self, cut: u64, sum: u64) {
        let total = self.sums.entry(cut).or_default();
        *total = total.wrapping_add(sum);
    }

    pub(super) fn end(&self) -> u64 {
        end_of(&self.ranges)
    }

    /// The checksum of the records in ranges whose bounds are cuts; 0 if there are none.
    pub(super) fn sum(&self, ranges: &[(u64, u64)]) -> u64 {
        let sums = ranges
            .iter()
            .flat_map(|(start, end)| self.sums.range(start..end.max(start)));
        sums.fold(0, |total, (_, sum)| total.wrapping_add(*sum))
    }
}

pub(super) fn end_of(ranges: &[(u64, u64)]) -> u64 {
    ranges.last().map_or(0, |(_, end)| *end)
}

pub(super) fn extend(ranges: &mut Ranges, (start, end): (u64, u64)) {
    let is_full = ranges.len() >= RANGES_MAX;
    match ranges.last_mut() {
        Some(last) if is_full || last.1 >= start => last.1 = last.1.max(end),
        _ => ranges.push((start, end)),
    }
}
