//! The maintenance and the boundaries that an index is given.

use std::collections::BTreeMap;

use tidegate_change::key::{KeyRank, KeySpan};

use super::*;
use crate::Division;

const MILLION: u64 = 1_000_000;
const TARGET: RangeTarget = RangeTarget {
    workers: 4,
    keys_per_range: 8 * MILLION,
};

fn rank(key: u16) -> KeyRank {
    serde_json::from_value(format!("{key:04x}").into()).unwrap()
}

fn ends(keys: impl IntoIterator<Item = u16>) -> Boundaries {
    keys.into_iter().map(rank).collect()
}

fn span(first: u16, last: u16) -> KeySpan {
    KeySpan {
        first: rank(first),
        last: rank(last),
    }
}

fn run(entries: u64, keys: Option<KeySpan>) -> Vec<RunDescriptor> {
    let run = serde_json::json!({"path": "run", "bytes": 0, "entries": entries, "live": entries,
        "tombstones": 0, "level": 0, "first": "0", "last": "0", "keys": keys});
    vec![serde_json::from_value(run).unwrap()]
}

/// Shards for the keys 0 to 9, 10 to 19, and so on.
fn layer(count: u16, entries: u64) -> Vec<RunDescriptor> {
    let shard = |at: u16| run(entries, Some(span(10 * at, 10 * at + 9)));
    (0..count).flat_map(shard).collect()
}

fn between_shards(count: u16) -> Boundaries {
    ends((1..count).map(|at| 10 * at - 1))
}

fn index(layers: &[Vec<RunDescriptor>]) -> IndexManifest {
    let mut manifest = IndexManifest::with_seed(0);
    manifest.runs = layers.concat();
    manifest
}

fn group(positions: impl IntoIterator<Item = usize>) -> RunGroup {
    RunGroup::of(&Vec::from_iter(positions))
}

fn free(index: &IndexManifest, boundaries: &Boundaries, rows: u64) -> Option<Boundaries> {
    Division::new(index, boundaries, TARGET, rows)
        .unwrap()
        .free_change()
}

#[test]
fn a_span_is_new_only_outside_every_shard() {
    let mut manifest = index(&[layer(20, 1 << 20)]);
    assert_eq!(manifest.job_due(&ends([])), None);
    assert_eq!(manifest.entries_near(&span(200, 250)), 0);
    assert_eq!(manifest.entries_near(&span(199, 250)), 1 << 20);
    assert!(!manifest.is_nearly_empty_in(&span(198, 250)));

    manifest.runs.extend(run(7, None));
    manifest.runs.extend(run(2, Some(span(0, 300))));
    assert_eq!(manifest.entries_near(&span(200, 250)), 9);
    assert!(manifest.is_nearly_empty_in(&span(200, 250)));
}

#[test]
fn layers_are_merged_whole_and_commits_leave_large_ones_alone() {
    let mut layers = vec![layer(100, 1 << 20)];
    layers.extend((0..8).map(|_| layer(2, 600_000)));
    let manifest = index(&layers);
    let all_later = IndexJob::Merge(vec![group(100..116)]);
    assert_eq!(manifest.job_due(&ends([])), Some(all_later));
    assert_eq!(manifest.by_range(&ends([]))[0].first_to_merge(10, 0), 116);
}

#[test]
fn small_shards_are_joined_with_their_neighbours() {
    let joined = IndexJob::Merge(vec![group(0..16), group(16..32)]);
    assert_eq!(
        index(&[layer(32, 1 << 16)]).job_due(&ends([])),
        Some(joined)
    );
    assert_eq!(index(&[layer(8, 1 << 16)]).job_due(&ends([])), None);
    assert_eq!(IndexManifest::shards_for(10_000_000_000), 128);
}

#[test]
fn small_runs_that_commits_could_not_merge_become_due() {
    let mut layers = vec![run(MILLION, None)];
    layers.extend((0..40).map(|_| run(5, None)));
    let small = IndexJob::Merge(vec![group(1..41)]);
    assert_eq!(index(&layers).job_due(&ends([])), Some(small));
    assert_eq!(index(&layers[..20]).job_due(&ends([])), None);
}

#[test]
fn older_workers_read_a_consecutive_group_as_a_range() {
    let text = serde_json::to_string(&(3..7)).unwrap();
    assert_eq!(serde_json::to_string(&group(3..7)).unwrap(), text);
    assert_eq!(
        serde_json::from_str::<RunGroup>(&text).unwrap(),
        group(3..7)
    );
}

#[test]
fn ranges_take_turns_to_rewrite_their_oldest_runs() {
    let manifest = index(&vec![layer(8, MILLION); 9]);
    let due = [0, 4].map(|range| group((range..72).step_by(8)));
    assert_eq!(
        manifest.job_due(&between_shards(8)),
        Some(IndexJob::Merge(due.to_vec()))
    );
}

#[test]
fn idle_ranges_are_merged_once_most_entries_are_obsolete() {
    let manifest = index(&[layer(2, 4 * MILLION), layer(1, 4 * MILLION)]);
    let boundaries = between_shards(3);
    assert_eq!(manifest.job_due(&boundaries), None);
    assert_eq!(manifest.cleanup_due(&boundaries, 4 * MILLION), None);
    let all = IndexJob::Merge(vec![group([0, 2]), group([1])]);
    assert_eq!(manifest.cleanup_due(&boundaries, MILLION), Some(all));
    assert_eq!(manifest.cleanup_due(&ends([5]), MILLION), None);
}

#[test]
fn only_the_ranges_under_a_crossing_run_are_rebuilt() {
    let due = |keys| index(&[layer(4, 100), run(5, keys)]).job_due(&between_shards(4));
    assert_eq!(due(Some(span(10, 19))), None);
    assert_eq!(
        due(Some(span(19, 20))),
        Some(IndexJob::Rebuild(group([1, 2, 4])))
    );
    assert_eq!(due(None), Some(IndexJob::Rebuild(group(0..5))));
}

#[test]
fn a_load_is_divided_at_the_ends_of_its_shards() {
    assert_eq!(free(&index(&[layer(15, MILLION)]), &ends([]), 0), None);
    for (shards, entries, ranges) in [
        (96, MILLION, 12),
        (250, 4 * MILLION, 16),
        (1_280, 10 * MILLION, 128),
    ] {
        let manifest = index(&[layer(shards, entries)]);
        let boundaries = free(&manifest, &ends([]), 0).unwrap();
        assert_eq!(boundaries.count(), ranges);
        assert_eq!(manifest.job_due(&boundaries), None);
        assert_eq!(free(&manifest, &boundaries, 0), None);
    }
}

#[test]
fn ascending_keys_start_a_range_above_the_greatest_key() {
    let after = |last| {
        let manifest = index(&[layer(2, 8 * MILLION), run(MILLION, Some(span(15, last)))]);
        free(&manifest, &ends([9]), 17 * MILLION)
    };
    assert_eq!(after(25), Some(ends([9, 25])));
    assert_eq!(after(18), None);
}

#[test]
fn new_keys_split_a_range_but_updates_do_not() {
    let manifest = index(&vec![run(10 * MILLION, None); 4]);
    let boundaries = ends([]);
    let parts = |rows: u64, failed_at: u64| {
        let division = Division::new(&manifest, &boundaries, TARGET, rows * MILLION).unwrap();
        let indivisible = BTreeMap::from([(0, failed_at * MILLION)]);
        division.split(&indivisible).map(|split| split.parts)
    };
    assert_eq!(parts(10, 0), None);
    assert_eq!(parts(40, 0), Some(5));
    assert_eq!(parts(40, 21), None);
    assert_eq!(parts(40, 20), Some(5));
}

#[test]
fn ranges_are_joined_when_they_are_small_or_another_needs_their_boundary() {
    let small = index(&[layer(4, 3 * MILLION)]);
    assert_eq!(free(&small, &between_shards(4), 0), Some(ends([19])));
    let full = index(&[
        layer(127, 50 * MILLION),
        run(200 * MILLION, Some(span(2_000, 3_000))),
    ]);
    assert_eq!(free(&full, &between_shards(128), 0).unwrap().count(), 127);
}
