//! The runs of an index as layers, and the maintenance that they need. Pure.
//!
//! A shard is a run of one key range. Consecutive shards with ascending ranges form a layer, in which a key has one run
//! to search; any other run is a layer by itself. `tiers` merges layers by size.
//!
//! Entries hold no keys, so runs can be joined but not split. Shards are made from the table's rows instead.

use std::ops::Range;

use tidegate_change::key::{KeyRank, KeySpan};

use crate::manifest::{IndexManifest, RunDescriptor};
use crate::tiers;

/// Entries up to which neighbouring shards are joined, however small the index is.
const SHARD_ENTRIES_MIN: u64 = 1 << 20;
/// Shards of a large index. Every commit lists them, which costs about 400 bytes each.
const SHARDS_MAX: u64 = 128;
/// An index is sharded again once one entry in this many is outside its shards.
const UNSHARDED_ONE_IN: u64 = 8;
/// Joining shards is due once it removes this many.
const JOINED_SHARDS_MIN: usize = 16;
/// A load's next shard has one entry for this many that the index has.
const LOADED_PER_SHARD_ENTRY: u64 = 16;
/// Runs from which a commit adds no shards.
const RUNS_WITH_ROOM_MAX: usize = 512;

/// Maintenance that an index needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexJob {
    /// Each of these ranges of runs is merged into one run.
    Merge(Vec<Range<usize>>),
    /// All runs are replaced by shards that are built from the table's rows.
    Shard,
}

/// The layers of some runs, oldest first.
pub(crate) fn layers(runs: &[RunDescriptor]) -> Vec<Range<usize>> {
    let follows = |a: &RunDescriptor, b: &RunDescriptor| {
        a.keys.zip(b.keys).is_some_and(|(a, b)| a.last <= b.first)
    };
    let mut start = 0;
    let range = |layer: &[RunDescriptor]| {
        start += layer.len();
        start - layer.len()..start
    };
    runs.chunk_by(follows).map(range).collect()
}

/// The shards of a layer that may hold a key. There are several only if their ends share its rank.
pub(crate) fn shards_of(layer: &[RunDescriptor], rank: &KeyRank) -> Range<usize> {
    let start = layer.partition_point(|run| run.keys.is_some_and(|keys| keys.last < *rank));
    let holds = |run: &&RunDescriptor| run.keys.is_none_or(|keys| keys.first <= *rank);
    start..start + layer.iter().skip(start).take_while(holds).count()
}

impl RunDescriptor {
    /// Whether it may hold a key of this span.
    pub(crate) fn may_overlap(&self, span: &KeySpan) -> bool {
        self.keys
            .is_none_or(|keys| keys.first <= span.last && span.first <= keys.last)
    }
}

impl IndexManifest {
    /// The maintenance that is due. An index is sharded from `shards_from` entries, or never.
    ///
    /// A commit merges small runs only, so that no batch pays for large ones. Without maintenance, a batch that finds
    /// too many merges some.
    #[must_use]
    pub fn job_due(&self, shards_from: Option<u64>) -> Option<IndexJob> {
        let is_sharded = shards_from.is_some_and(|entries| self.entries() >= entries);
        let unsharded = self.runs.iter().filter(|run| run.keys.is_none());
        let unsharded: u64 = unsharded.map(|run| run.entries).sum();
        if is_sharded && unsharded > self.entries() / UNSHARDED_ONE_IN {
            return Some(IndexJob::Shard);
        }
        let layers = layers(&self.runs);
        if let Some(due) = tiers::runs_due(&self.sizes(&layers)) {
            let runs = layers.get(due.start)?.start..layers.get(due.end - 1)?.end;
            let merged = unsharded.max(self.entries_in(&runs));
            return Some(
                match is_sharded && merged > self.entries() / UNSHARDED_ONE_IN {
                    true => IndexJob::Shard,
                    false => IndexJob::Merge(Vec::from([runs])),
                },
            );
        }
        let joined: Vec<_> = layers
            .into_iter()
            .flat_map(|own| self.joined(own))
            .collect();
        let removed: usize = joined.iter().map(|runs| runs.len() - 1).sum();
        (removed >= JOINED_SHARDS_MIN).then_some(IndexJob::Merge(joined))
    }

    /// Whether a commit may add a layer of large runs, so that maintenance merges it long before a commit has to.
    #[must_use]
    pub fn has_room_for_runs(&self) -> bool {
        tiers::has_room(layers(&self.runs).len()) && self.runs.len() <= RUNS_WITH_ROOM_MAX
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
        let overlaps_shard = |run: &RunDescriptor| {
            run.keys
                .is_some_and(|keys| keys.first < span.last && span.first < keys.last)
        };
        let entries_max = tiers::LARGE_ENTRIES.max(self.entries() / UNSHARDED_ONE_IN);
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

    /// The first run that a commit merges with so many changes; None if it merges none. It keeps `kept` runs.
    pub(crate) fn first_run_to_merge(&self, changes: u64, kept: usize) -> Option<usize> {
        let layers = layers(&self.runs);
        let mut sizes = self.sizes(&layers);
        sizes.push(changes);
        let kept = layers.partition_point(|layer| layer.start < kept);
        let first = layers.get(tiers::runs_to_merge(&sizes, kept)?);
        Some(first.map_or(self.runs.len(), |layer| layer.start))
    }

    fn sizes(&self, layers: &[Range<usize>]) -> Vec<u64> {
        layers.iter().map(|runs| self.entries_in(runs)).collect()
    }

    fn entries_in(&self, runs: &Range<usize>) -> u64 {
        let runs = self.runs.get(runs.clone()).unwrap_or_default();
        runs.iter().map(|run| run.entries).sum()
    }

    /// The groups of several neighbours in a layer that fit in one shard.
    fn joined(&self, layer: Range<usize>) -> Vec<Range<usize>> {
        let entries_max = shard_entries(self.entries());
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A run of so many entries, for the keys between two bytes.
    fn run(entries: u64, keys: Option<(u8, u8)>) -> RunDescriptor {
        let keys = keys.map(|(first, last)| {
            serde_json::json!({"first": format!("{first:02x}"), "last": format!("{last:02x}")})
        });
        let run = serde_json::json!({"path": "run", "bytes": 0, "entries": entries, "live": 0,
            "tombstones": 0, "level": 0, "first": "0", "last": "0", "keys": keys});
        serde_json::from_value(run).unwrap()
    }

    fn layer(count: u8, entries: u64) -> Vec<RunDescriptor> {
        let shard = |at: u8| run(entries, Some((2 * at, 2 * at + 1)));
        (0..count).map(shard).collect()
    }

    fn index(layers: &[Vec<RunDescriptor>]) -> IndexManifest {
        let mut manifest = IndexManifest::with_seed(0);
        manifest.runs = layers.concat();
        manifest
    }

    #[test]
    fn a_key_is_sought_in_the_shards_that_span_it() {
        let runs = [(1, 3), (3, 3), (3, 5), (8, 9), (2, 4)].map(|keys| run(1, Some(keys)));
        assert_eq!(layers(&runs), [0..4, 4..5]);
        let shards =
            |key: &str| shards_of(&runs[..4], &serde_json::from_value(key.into()).unwrap());
        assert_eq!(
            ["00", "02", "03", "06", "09", "0a"].map(shards),
            [0..0, 0..1, 0..3, 3..3, 3..4, 4..4]
        );
    }

    #[test]
    fn a_span_is_new_only_outside_every_shard() {
        let span = |first, last| run(0, Some((first, last))).keys.unwrap();
        let mut manifest = index(&[layer(20, 1 << 20)]);
        assert_eq!(manifest.job_due(None), None);
        assert_eq!(manifest.entries_near(&span(40, 50)), 0);
        assert_eq!(manifest.entries_near(&span(39, 50)), 1 << 20);
        assert!(!manifest.is_nearly_empty_in(&span(38, 50)));

        manifest.runs.push(run(7, None));
        assert_eq!(manifest.entries_near(&span(40, 50)), 7);
        assert!(manifest.is_nearly_empty_in(&span(40, 50)));
    }

    #[test]
    fn only_a_cluster_shards_an_index_and_only_a_large_one() {
        let large = index(&[vec![run(100 << 20, None)]]);
        assert_eq!(large.job_due(Some(8 << 20)), Some(IndexJob::Shard));
        assert_eq!(large.job_due(None), None);
        assert_eq!(
            index(&[vec![run(4 << 20, None)]]).job_due(Some(8 << 20)),
            None
        );

        let sharded =
            |later| index(&[layer(100, 1 << 20), vec![run(later, None)]]).job_due(Some(8 << 20));
        assert_eq!(sharded(10 << 20), None);
        assert_eq!(sharded(20 << 20), Some(IndexJob::Shard));
    }

    #[test]
    fn layers_are_merged_whole_and_commits_leave_large_ones_alone() {
        let mut layers = vec![layer(100, 1 << 20)];
        layers.extend((0..8).map(|_| layer(2, 600_000)));
        let manifest = index(&layers);
        let all_later = IndexJob::Merge(std::iter::once(100..116).collect());
        assert_eq!(manifest.job_due(Some(8 << 20)), Some(all_later));
        assert_eq!(manifest.first_run_to_merge(10, 0), None);
    }

    #[test]
    fn small_shards_are_joined_with_their_neighbours() {
        let manifest = index(&[layer(32, 1 << 16)]);
        let joined = IndexJob::Merge(vec![0..16, 16..32]);
        assert_eq!(manifest.job_due(None), Some(joined));
        assert_eq!(index(&[layer(8, 1 << 16)]).job_due(Some(8 << 20)), None);
        assert_eq!(IndexManifest::shards_for(10_000_000_000), 128);
    }
}
