//! The runs of one key range as layers, and which of them are merged. Pure.
//!
//! A shard is a run with a span. Consecutive shards with ascending spans form a layer, in which a key has one run to
//! search; any other run is a layer by itself. `tiers` merges the layers of each range by size.

use std::ops::Range;

use tidegate_change::key::KeySpan;

use crate::boundaries::Boundaries;
use crate::manifest::{IndexManifest, RunDescriptor};
use crate::tiers;

/// Entries up to which neighbouring shards are joined, however small the index is.
const SHARD_ENTRIES_MIN: u64 = 1 << 20;
/// Shards of a large index. Every commit lists them, which costs about 400 bytes each.
const SHARDS_MAX: u64 = 128;
/// A span is nearly empty while its runs have one of this many entries of the index.
const NEARLY_EMPTY_ONE_IN: u64 = 8;
/// A run with one of this many entries holds scattered changes, and does not show that its span has been loaded.
const SCATTERED_ONE_IN: u64 = 8 * SHARDS_MAX;
/// Joining shards is due once it removes this many.
const JOINED_SHARDS_MIN: usize = 16;
/// A load's next shard has one entry for this many that the index has.
const LOADED_PER_SHARD_ENTRY: u64 = 16;
/// Runs of a range from which a commit adds no shards.
const RUNS_WITH_ROOM_MAX: usize = 512;

/// The runs that may hold keys of one range, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct RangeRuns<'a> {
    pub(crate) runs: Vec<&'a RunDescriptor>,
    /// Their positions in the manifest.
    pub(crate) positions: Vec<usize>,
    /// The number of runs up to the last one that crosses a boundary. Only a rebuild replaces them.
    pub(crate) crossed: usize,
    /// Smaller runs are layers by themselves. With boundaries every run has a span, so small commits of ascending keys
    /// would otherwise form one layer that no commit merges.
    shard_entries_min: u64,
}

impl RunDescriptor {
    /// The ranks that its keys may have.
    pub(crate) fn span(&self) -> KeySpan {
        self.keys.unwrap_or(KeySpan::ALL)
    }

    /// Whether it may hold a key of this span.
    pub(crate) fn may_overlap(&self, span: &KeySpan) -> bool {
        self.keys.as_ref().is_none_or(|keys| keys.overlaps(span))
    }
}

impl IndexManifest {
    /// The runs of each range.
    pub(crate) fn by_range(&self, boundaries: &Boundaries) -> Vec<RangeRuns<'_>> {
        let mut empty = RangeRuns::default();
        if boundaries.is_divided() {
            empty.shard_entries_min = tiers::LARGE_ENTRIES;
        }
        let mut ranges = vec![empty; boundaries.count()];
        for (position, run) in self.runs.iter().enumerate() {
            let touched = boundaries.ranges_of(run.keys);
            let crosses = touched.len() > 1;
            for range in ranges.get_mut(touched).unwrap_or_default() {
                range.runs.push(run);
                range.positions.push(position);
                if crosses {
                    range.crossed = range.runs.len();
                }
            }
        }
        ranges
    }

    /// The entries of all runs that may hold a key of a span, including tombstones and removed keys.
    #[must_use]
    pub fn entries_near(&self, span: &KeySpan) -> u64 {
        let runs = self.runs.iter().filter(|run| run.may_overlap(span));
        runs.map(|run| run.entries).sum()
    }

    /// Whether a span has so few stored keys that a large batch for it is mostly inserts.
    #[must_use]
    pub fn is_nearly_empty_in(&self, span: &KeySpan) -> bool {
        let entries = self.entries();
        let overlaps_shard = |run: &RunDescriptor| {
            let keys = run
                .keys
                .filter(|_| run.entries > entries / SCATTERED_ONE_IN);
            keys.is_some_and(|keys| keys.first < span.last && span.first < keys.last)
        };
        let entries_max = tiers::LARGE_ENTRIES.max(entries / NEARLY_EMPTY_ONE_IN);
        !self.runs.iter().any(overlaps_shard) && self.entries_near(span) <= entries_max
    }

    /// The entries at which a load ends a shard, after so many keys. Shards grow, so that their number stays small.
    #[must_use]
    pub fn next_shard_entries(&self, loaded: u64) -> u64 {
        ((self.entries() + loaded) / LOADED_PER_SHARD_ENTRY).max(SHARD_ENTRIES_MIN)
    }

    /// The number of shards for a table of so many keys.
    #[must_use]
    pub fn shards_for(keys: u64) -> usize {
        usize::try_from(keys.div_ceil(shard_entries(keys))).map_or(1, |count| count.max(1))
    }
}

impl RangeRuns<'_> {
    /// Whether a commit may add a layer of large runs.
    pub(crate) fn has_room(&self) -> bool {
        tiers::has_room(self.layers().len()) && self.runs.len() <= RUNS_WITH_ROOM_MAX
    }

    /// The first run that a commit merges with so many changes, or the end. It keeps `kept` runs.
    pub(crate) fn first_to_merge(&self, changes: u64, kept: usize) -> usize {
        let layers = self.layers();
        let mut sizes = self.sizes(&layers);
        sizes.push(changes);
        let kept = layers.partition_point(|layer| layer.start < kept);
        let first = tiers::runs_to_merge(&sizes, kept).and_then(|first| layers.get(first));
        first.map_or(self.runs.len(), |layer| layer.start)
    }

    /// The groups of runs that maintenance merges, in an index of so many entries.
    pub(crate) fn merges_due(&self, index_entries: u64) -> Vec<Range<usize>> {
        let layers = self.layers();
        let sizes = self.sizes(&layers);
        if let Some(due) = tiers::runs_due(&sizes).or_else(|| tiers::small_runs_due(&sizes)) {
            let runs = layers[due.start].start..layers[due.end - 1].end;
            return Vec::from([runs]);
        }
        let joined: Vec<_> = layers
            .into_iter()
            .flat_map(|layer| self.joined(layer, shard_entries(index_entries)))
            .collect();
        let removed: usize = joined.iter().map(|runs| runs.len() - 1).sum();
        if removed >= JOINED_SHARDS_MIN {
            joined
        } else {
            Vec::new()
        }
    }

    pub(crate) fn entries(&self) -> u64 {
        self.entries_in(&(0..self.runs.len()))
    }

    fn layers(&self) -> Vec<Range<usize>> {
        let follows = |a: &&RunDescriptor, b: &&RunDescriptor| {
            a.entries.min(b.entries) >= self.shard_entries_min
                && a.keys.zip(b.keys).is_some_and(|(a, b)| a.last <= b.first)
        };
        let mut start = 0;
        let range = |layer: &[&RunDescriptor]| {
            start += layer.len();
            start - layer.len()..start
        };
        self.runs.chunk_by(follows).map(range).collect()
    }

    fn sizes(&self, layers: &[Range<usize>]) -> Vec<u64> {
        layers.iter().map(|runs| self.entries_in(runs)).collect()
    }

    fn entries_in(&self, runs: &Range<usize>) -> u64 {
        let runs = self.runs.get(runs.clone()).unwrap_or_default();
        runs.iter().map(|run| run.entries).sum()
    }

    /// The groups of several neighbours in a layer that fit in one shard.
    fn joined(&self, layer: Range<usize>, entries_max: u64) -> Vec<Range<usize>> {
        let mut groups: Vec<Range<usize>> = Vec::new();
        for run in layer {
            match groups.last_mut() {
                Some(last) if self.entries_in(&(last.start..run + 1)) <= entries_max => {
                    last.end = run + 1;
                }
                Some(_) | None => groups.push(run..run + 1),
            }
        }
        groups.retain(|group| group.len() > 1);
        groups
    }
}

fn shard_entries(entries: u64) -> u64 {
    entries.div_ceil(SHARDS_MAX).max(SHARD_ENTRIES_MIN)
}
