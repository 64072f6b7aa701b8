//! Chooses the boundaries of a table's key ranges. Pure.
//!
//! A range is split at twice its target size, and neighbours that fit in one target are joined. A boundary that no run
//! crosses is free: a load has one at the end of each shard, and ascending keys have one above the greatest key. Any
//! other boundary comes from a sample, and costs a rebuild of its range.

use std::collections::BTreeMap;

use tidegate_change::key::KeyRank;

use crate::boundaries::Boundaries;
use crate::format::wide;
use crate::layers::RangeRuns;
use crate::manifest::{IndexManifest, RunDescriptor};

/// Every commit lists the runs of all ranges, which limits their number.
const RANGES_MAX: usize = 128;
/// With several ranges for each worker, shares can be similar although ranges are not.
const RANGES_PER_WORKER: u64 = 4;
/// The target grows to this multiple of the setting, which bounds the time of one merge or rebuild.
const TARGET_GROWTH_MAX: u64 = 8;

/// What a cluster wants of a table's ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeTarget {
    /// The workers that share the ranges.
    pub workers: usize,
    /// The least target size of a range.
    pub keys_per_range: u64,
}

/// The size of a range. A run that crosses boundaries counts in equal parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeSize {
    /// The keys of the largest set of runs that do not overlap. Updates do not change this estimate.
    pub keys: u64,
    /// The entries of all runs, including shadowed ones.
    pub entries: u64,
    /// The bytes of all runs.
    pub bytes: u64,
    /// The number of runs.
    pub runs: usize,
}

/// A range that is too large and has no free boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeSplit {
    /// The number of the range.
    pub range: usize,
    /// The number of ranges that it should become.
    pub parts: usize,
    /// Its estimated keys.
    pub keys: u64,
}

/// The ranges of an index, compared with a target.
#[derive(Debug)]
pub struct Division<'a> {
    boundaries: &'a Boundaries,
    ranges: Vec<RangeRuns<'a>>,
    sizes: Vec<RangeSize>,
    /// The keys that a range should have.
    target: u64,
}

impl RangeTarget {
    /// The default size. The index of a smaller range takes less than 100 MB, which any node can cache.
    pub const KEYS_PER_RANGE: u64 = 8_000_000;

    /// Whether the boundaries of an index may change at all. This is cheap, and false for small tables.
    #[must_use]
    pub fn applies_to(&self, index: &IndexManifest, boundaries: &Boundaries) -> bool {
        self.workers > 1 && (boundaries.is_divided() || index.entries() / 2 >= self.keys_per_range)
    }

    fn keys_of_range(&self, table_keys: u64) -> u64 {
        let least = self.keys_per_range.max(1);
        (table_keys / (RANGES_PER_WORKER * wide(self.workers.max(1))))
            .clamp(least, least.saturating_mul(TARGET_GROWTH_MAX))
            .max(table_keys / wide(RANGES_MAX))
    }
}

impl IndexManifest {
    /// The size of each range.
    #[must_use]
    pub fn range_sizes(&self, boundaries: &Boundaries) -> Vec<RangeSize> {
        let ranges = self.by_range(boundaries).into_iter();
        ranges.map(|range| size(range.runs, boundaries)).collect()
    }
}

fn size(mut runs: Vec<&RunDescriptor>, boundaries: &Boundaries) -> RangeSize {
    runs.sort_by_key(|run| run.span().last);
    let mut size = RangeSize::default();
    // For each prefix of the runs, the most keys that disjoint runs have.
    let mut most = vec![0];
    for run in &runs {
        let parts = wide(boundaries.ranges_of(run.keys).len().max(1));
        let below = runs[..size.runs].partition_point(|other| other.span().last < run.span().first);
        size.keys = size
            .keys
            .max(most[below] + (run.live + run.tombstones) / parts);
        most.push(size.keys);
        size.entries += run.entries / parts;
        size.bytes += run.bytes / parts;
        size.runs += 1;
    }
    size
}

impl<'a> Division<'a> {
    /// Compares the index of a table with at least so many live rows. None while a rebuild is due.
    #[must_use]
    pub fn new(
        index: &'a IndexManifest,
        boundaries: &'a Boundaries,
        target: RangeTarget,
        rows: u64,
    ) -> Option<Self> {
        let ranges = index.by_range(boundaries);
        if boundaries.count() > RANGES_MAX || ranges.iter().any(|runs| runs.crossed > 0) {
            return None;
        }
        // Overlapping runs may hold updates or new keys. The table's rows tell the proportion.
        let mut sizes = index.range_sizes(boundaries);
        let certain: u64 = sizes.iter().map(|size| size.keys).sum();
        let uncertain = index.entries().saturating_sub(certain);
        let new_percent = rows.saturating_sub(certain).min(uncertain) * 100 / uncertain.max(1);
        for size in &mut sizes {
            size.keys += size.entries.saturating_sub(size.keys) * new_percent / 100;
        }
        Some(Self {
            target: target.keys_of_range(sizes.iter().map(|size| size.keys).sum()),
            boundaries,
            ranges,
            sizes,
        })
    }

    /// Better boundaries that need no rebuild, if there are any.
    #[must_use]
    pub fn free_change(&self) -> Option<Boundaries> {
        let mut added = Vec::new();
        for range in self.oversized() {
            added.extend(self.gaps(range));
        }
        if added.is_empty() {
            added.extend(self.end_of_ascending_keys());
        }
        let needs_room = !added.is_empty() || self.oversized().next().is_some();
        added.truncate(self.room());
        if !added.is_empty() {
            return Some(self.boundaries.with(added));
        }
        let mut kept = self.after_joins();
        if needs_room && kept.len() + 1 == RANGES_MAX {
            let pairs = self
                .sizes
                .windows(2)
                .map(|pair| pair[0].keys + pair[1].keys);
            // The last boundary stays, because ascending keys would add it again.
            let (keys, smallest) = pairs.zip(0..kept.len() - 1).min()?;
            if keys / 2 < self.target {
                kept.remove(smallest);
            }
        }
        (kept.len() < self.boundaries.ranks().len()).then(|| kept.into_iter().collect())
    }

    /// The largest range that needs sampling. One that was `indivisible` at some size waits until it has doubled.
    #[must_use]
    pub fn split(&self, indivisible: &BTreeMap<usize, u64>) -> Option<RangeSplit> {
        let (keys, range) = self
            .oversized()
            .map(|range| (self.sizes[range].keys, range))
            .filter(|(keys, range)| indivisible.get(range).is_none_or(|then| keys / 2 >= *then))
            .max()?;
        let parts = usize::try_from(keys / self.target).unwrap_or(RANGES_MAX);
        let parts = parts.min(self.room() + 1);
        (parts > 1).then_some(RangeSplit { range, parts, keys })
    }

    fn room(&self) -> usize {
        RANGES_MAX - self.boundaries.count()
    }

    fn oversized(&self) -> impl Iterator<Item = usize> {
        (0..self.sizes.len()).filter(move |range| self.sizes[*range].keys / 2 >= self.target)
    }

    /// Ends of runs that no other run crosses, about one target apart. No two of the pieces would be joined again.
    fn gaps(&self, range: usize) -> Vec<KeyRank> {
        let mut runs = self.ranges[range].runs.clone();
        runs.sort_by_key(|run| run.span().first);
        let mut gaps = Vec::new();
        let mut end = KeyRank::MIN;
        let mut below = 0_u64;
        let mut above = self.sizes[range].entries;
        // Near the limit of ranges, the few boundaries that are left must divide the whole range.
        let piece = self.target.max(above / wide(self.room() + 1));
        let mut missing = piece;
        for run in runs {
            let is_nearest = missing <= run.entries / 2;
            if end < run.span().first && is_nearest && below.min(above) > self.target / 2 {
                gaps.push(end);
                below = 0;
                missing += piece;
            }
            end = end.max(run.span().last);
            below += run.entries;
            above -= run.entries;
            missing = missing.saturating_sub(run.entries);
        }
        gaps
    }

    /// The greatest key, if the last range is full and the newest run both extends it and leaves no gap.
    fn end_of_ascending_keys(&self) -> Option<KeyRank> {
        let (newest, older) = self.ranges.last()?.runs.split_last()?;
        let newest = newest.keys?;
        let end = older.iter().map(|run| run.span().last).max()?;
        let is_full = self.boundaries.is_divided() && self.sizes.last()?.keys > self.target;
        let ascends = newest.first <= end && end < newest.last && newest.last < KeyRank::MAX;
        (is_full && ascends).then_some(newest.last)
    }

    /// The boundaries that remain when neighbours that fit in one range are joined.
    fn after_joins(&self) -> Vec<KeyRank> {
        let mut kept = Vec::new();
        let mut joined = self.sizes[0].entries;
        for (boundary, next) in self.boundaries.ranks().iter().zip(&self.sizes[1..]) {
            joined += next.entries;
            if joined > self.target {
                kept.push(*boundary);
                joined = next.entries;
            }
        }
        kept
    }
}
