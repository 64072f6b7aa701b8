//! How many key ranges and merge tasks a batch has. Pure.
//!
//! A range is fetched and merged at once, so its size follows a task's memory. A task writes its consecutive ranges to
//! the same files, so their number follows the workers.

use std::ops::Range;

use super::splitting::TASKS_PER_SLOT;
use crate::events::backlog::RUN_RANGES;
use crate::events::partition_spans;
use crate::job::scheduler::Width;
use crate::resources::limits::Limits;

/// Ranges of a batch at most, because every run of every read task has a piece for each. A range that then exceeds a
/// task's memory is partitioned once more.
const RANGES_MAX: usize = 960;
/// Bytes of a range at which merging it is fastest: larger ones touch more new memory, and smaller ones need more calls.
const RANGE_BYTES: u64 = 4 << 20;
/// The same for each partition that a range is scattered over, because its rows are copied apart column by column.
const RANGE_BYTES_PER_PARTITION: u64 = 128 << 10;
/// The same for the owner of a key range, for which each one costs a state file and a pass over its index.
const OWNED_RANGE_BYTES: u64 = 16 << 20;
/// How much larger events are in memory than in a source, as a guess before any is read.
const DECODED_FACTOR: u64 = 4;
/// Tasks of a batch at most, unless there are more slots: each writes files, and a shard of the index.
const TASKS_MAX: usize = 256;
/// Slots that merge at most. The other writer numbers of an attempt are left for repeated tasks.
pub(super) const SLOTS_MAX: usize = 512;
/// Tasks are cancelled and divided again once the workers could take more than this many times as many. The divided task
/// then ends sooner than one that was half done.
const REDIVIDE_FACTOR: usize = 2;
/// Bytes of events for which a large batch has one more task, until each slot has so many.
const LARGE_TASK: (u64, usize) = (256 << 20, 2 * TASKS_PER_SLOT);
/// Bytes of events that no task should exceed, because losing it costs them all.
const TASK_BYTES_MAX: u64 = 4 << 30;

fn count(bytes: u64, each: u64) -> usize {
    usize::try_from(bytes.div_ceil(each.max(1))).unwrap_or(usize::MAX)
}

/// The fewest ranges for events of this size. Most of them fit in a slice, although a sample is not exact.
fn fitting_ranges(bytes: u64, width: Width) -> usize {
    let limits = Limits {
        memory_bytes: width.task_bytes,
        ..Limits::default()
    };
    count(bytes, limits.slice_bytes(1) as u64 / 4 * 3).min(RANGES_MAX)
}

/// The ranges into which read tasks partition sources of this size.
pub(super) fn read_ranges(source_bytes: u64, width: Width) -> usize {
    fitting_ranges(source_bytes.saturating_mul(DECODED_FACTOR), width)
        .max(RUN_RANGES)
        .max(width.slots.min(SLOTS_MAX))
}

fn merge_tasks(bytes: u64, width: Width) -> usize {
    let (large_bytes, large_per_slot) = LARGE_TASK;
    count(bytes, width.bytes_per_worker)
        .min(width.slots * TASKS_PER_SLOT)
        .max(count(bytes, large_bytes).min(width.slots * large_per_slot))
        .min(partition_spans::tasks_max(
            bytes,
            width.scattered_partitions,
            width.slots,
        ))
        .max(count(bytes, TASK_BYTES_MAX))
        .clamp(1, width.slots.clamp(TASKS_MAX, SLOTS_MAX))
}

/// The merge tasks and the ranges for events of this size in memory.
pub(super) fn merge_counts(bytes: u64, width: Width) -> (usize, usize) {
    let scattered_bytes = RANGE_BYTES_PER_PARTITION.saturating_mul(width.scattered_partitions);
    let ranges = count(bytes, RANGE_BYTES.max(scattered_bytes));
    counts(bytes, width, ranges.min(RUN_RANGES))
}

/// The same for a snapshot that is compared by digests. Few of its events are fetched, so small ranges only add calls.
pub(super) fn comparison_counts(bytes: u64, width: Width) -> (usize, usize) {
    counts(bytes, width, 1)
}

/// The same for one owner's share, given the slots that may run it. Its tasks rarely move, so one for each slot is enough.
pub(super) fn owned_counts(bytes: u64, width: Width) -> (usize, usize) {
    let (large_bytes, _) = LARGE_TASK;
    let tasks = merge_tasks(bytes, width).min(width.slots.max(count(bytes, large_bytes)));
    let ranges = fitting_ranges(bytes, width).max(count(bytes, OWNED_RANGE_BYTES).min(RUN_RANGES));
    (tasks, ranges.max(1).next_multiple_of(tasks))
}

fn counts(bytes: u64, width: Width, ranges_min: usize) -> (usize, usize) {
    let tasks = merge_tasks(bytes, width);
    let ranges = fitting_ranges(bytes, width).max(ranges_min).max(1);
    (
        tasks,
        ranges.div_ceil(tasks).min(RANGES_MAX / tasks) * tasks,
    )
}

/// Into how many parts each of so many planned tasks is divided, now that the job has this width.
pub(super) fn parts_per_task(bytes: u64, width: Width, planned: usize) -> usize {
    let tasks = merge_tasks(bytes, width);
    if tasks > REDIVIDE_FACTOR * planned {
        tasks / planned.max(1)
    } else {
        1
    }
}

/// The fewest slots at which so many planned tasks are divided again; None if the batch is not worth more tasks.
pub(super) fn slots_to_divide(bytes: u64, width: Width, planned: usize) -> Option<usize> {
    let divides = |&slots: &usize| parts_per_task(bytes, Width { slots, ..width }, planned) > 1;
    (width.slots + 1..=SLOTS_MAX).find(divides)
}

/// Divides so many ranges among at most so many tasks.
pub(super) fn shares(ranges: usize, tasks: usize) -> impl Iterator<Item = Range<usize>> {
    let tasks = tasks.min(ranges);
    (0..tasks).map(move |task| task * ranges / tasks..(task + 1) * ranges / tasks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_follow_the_workers_and_ranges_the_input() {
        let counts = |bytes, workers: usize| {
            let width = Width {
                slots: 2 * workers,
                task_bytes: 256 << 20,
                bytes_per_worker: 8 << 20,
                scattered_partitions: 0,
            };
            merge_counts(bytes, width)
        };
        assert_eq!(counts(0, 8), (1, 1));
        assert_eq!(counts(24 << 20, 8), (3, 6));
        assert_eq!(counts(400 << 20, 8), (32, 128));
        assert_eq!(counts(400 << 20, 1), (4, 100));
        assert_eq!(counts(20 << 30, 8), (64, 704));
        assert_eq!(counts(2 << 40, 100), (256, 768));
        assert_eq!(counts(2 << 40, 200), (400, 800));
        assert_eq!(counts(4 << 30, 200), (400, 400));
    }

    #[test]
    fn tasks_are_divided_again_when_the_workers_more_than_double() {
        let width = |slots| Width {
            slots,
            task_bytes: 256 << 20,
            bytes_per_worker: 8 << 20,
            scattered_partitions: 0,
        };
        let parts = |slots| parts_per_task(400 << 20, width(slots), 4);
        assert_eq!([2, 4, 6, 16].map(parts), [1, 1, 3, 8]);
        assert_eq!(slots_to_divide(400 << 20, width(2), 4), Some(5));
        assert_eq!(slots_to_divide(24 << 20, width(2), 3), None);
    }

    #[test]
    fn small_partitions_are_not_divided_even_if_workers_join() {
        let width = Width {
            slots: 8,
            task_bytes: 1 << 30,
            bytes_per_worker: 8 << 20,
            scattered_partitions: 400,
        };
        assert_eq!(merge_counts(500 << 20, width), (1, 10));
        assert_eq!(slots_to_divide(500 << 20, width, 1), None);
        assert_eq!(merge_counts(25 << 30, width).0, 16);
    }

    #[test]
    fn every_range_has_one_task() {
        assert_eq!(Vec::from_iter(shares(7, 3)), [0..2, 2..4, 4..7]);
        assert_eq!(Vec::from_iter(shares(2, 3)), [0..1, 1..2]);
    }
}
