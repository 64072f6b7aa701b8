//! Divides a batch among the owners of its key ranges. Pure.
//!
//! The tasks cover every key that a read may hold. The sample decides only how large shares are divided, because it misses
//! rare keys.

use super::aligned::Extent;
use super::ranges;
use crate::events::ranges::key::{Key, KeyRange};
use crate::events::ranges::sample::KeySample;
use crate::job::scheduler::{Width, is_overloaded};

/// One merge task of an owner.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ShareTask {
    /// The position of the owner's share.
    pub share: usize,
    /// The estimated size of its events.
    pub bytes: u64,
    /// Consecutive key ranges, each of which is merged at once.
    pub steps: Vec<KeyRange>,
}

/// The tasks of a batch in key order, given the table's ranges by share. A batch without events has none.
pub(super) fn tasks(
    shares: &[&[KeyRange]],
    reads: &[Extent],
    sample: &KeySample,
    width: Width,
    workers: usize,
) -> Vec<ShareTask> {
    let total: u64 = reads.iter().map(|read| read.bytes).sum();
    let total_weight = sample.weight().max(1);
    let mut all = Vec::new();
    for (share, stored) in shares.iter().enumerate() {
        let keys = KeyRange::covering(stored.iter());
        if !reads
            .iter()
            .any(|read| read.bytes > 0 && read.may_overlap(&keys))
        {
            continue;
        }
        let sample = sample.within(&keys);
        let part_of = |whole: u64| {
            (u128::from(whole) * u128::from(sample.weight()) / u128::from(total_weight)) as u64
        };
        let bytes = part_of(total);
        let slots = if is_overloaded(bytes, total, workers) {
            width.slots
        } else {
            width.slots.div_ceil(workers)
        };
        let (tasks, steps) = ranges::owned_counts(bytes, Width { slots, ..width });
        let tasks_max = part_of(ranges::SLOTS_MAX as u64).max(1) as usize;
        let starts: Vec<Key> = stored.iter().map(|range| range.start.clone()).collect();
        let steps = cut(keys, sample.bounds(steps, &starts));
        let parts = ranges::shares(steps.len(), tasks.min(tasks_max));
        all.extend(parts.map(|part| ShareTask {
            share,
            bytes: bytes / steps.len() as u64 * part.len() as u64,
            steps: steps[part].to_vec(),
        }));
    }
    all
}

/// Cuts a key range at ascending bounds inside it.
fn cut(keys: KeyRange, bounds: Vec<Key>) -> Vec<KeyRange> {
    let starts = std::iter::once(keys.start).chain(bounds.clone());
    let ends = bounds.into_iter().map(Some).chain([keys.end]);
    starts
        .zip(ends)
        .map(|(start, end)| KeyRange { start, end })
        .collect()
}

/// The numbers of the ranges whose small runs each task merges. A range goes to the first task that overlaps it.
pub(super) fn merged_ranges(ranges: &[KeyRange], tasks: &[KeyRange]) -> Vec<Vec<usize>> {
    let mut merged = vec![Vec::new(); tasks.len()];
    for (number, range) in ranges.iter().enumerate() {
        let overlaps =
            |task: &KeyRange| task.is_before_end(&range.start) && range.is_before_end(&task.start);
        if let Some(task) = tasks.iter().position(overlaps) {
            merged[task].push(number);
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_iter([byte])
    }

    /// Plans for four workers with two slots, which each own 50 keys in two ranges.
    fn plan(bytes: u64, first: u8, last: u8, sampled: Range<u8>) -> Vec<ShareTask> {
        let ranges = KeyRange::between(&[25, 50, 75, 100, 125, 150, 175].map(key));
        let shares: Vec<&[KeyRange]> = ranges.chunks(2).collect();
        let span = Some((key(first), key(last)));
        let sample = KeySample::of(sampled.map(|byte| (key(byte), 1)).collect(), 256);
        let width = Width {
            slots: 8,
            task_bytes: 512 << 20,
            bytes_per_worker: 8 << 20,
            scattered_partitions: 0,
        };
        tasks(&shares, &[Extent { bytes, span }], &sample, width, 4)
    }

    fn shares_of(tasks: &[ShareTask]) -> Vec<usize> {
        tasks.iter().map(|task| task.share).collect()
    }

    #[test]
    fn a_small_batch_has_one_step_for_each_share_that_it_may_touch() {
        let tasks = plan(2 << 20, 0, 199, 0..200);
        let steps: Vec<_> = tasks.into_iter().flat_map(|task| task.steps).collect();
        assert_eq!(steps, KeyRange::between(&[50, 100, 150].map(key)));
        assert_eq!(shares_of(&plan(100, 60, 100, 60..61)), [1, 2]);
        assert!(plan(0, 0, 199, 0..0).is_empty());
    }

    #[test]
    fn a_large_uniform_batch_fills_the_slots_of_each_owner() {
        let tasks = plan(450 << 20, 0, 199, 0..200);
        assert_eq!(shares_of(&tasks), [0, 0, 1, 1, 2, 2, 3, 3]);
        for byte in 0..=u8::MAX {
            let steps = tasks.iter().flat_map(|task| &task.steps);
            assert_eq!(steps.filter(|step| step.contains(&[byte])).count(), 1);
        }
    }

    #[test]
    fn a_hot_share_is_divided_for_all_workers() {
        let tasks = plan(450 << 20, 149, 249, 200..250);
        assert_eq!(shares_of(&tasks), [2, 3, 3, 3, 3, 3, 3, 3, 3]);
    }

    #[test]
    fn only_one_task_merges_the_runs_of_a_range() {
        let ranges = KeyRange::between(&[10, 20, 30].map(key));
        let mut tasks = KeyRange::between(&[12, 20].map(key));
        tasks.push(KeyRange::default());
        assert_eq!(
            merged_ranges(&ranges, &tasks),
            [vec![0, 1], vec![], vec![2, 3], vec![]]
        );
    }
}
