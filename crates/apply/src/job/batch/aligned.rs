//! Aligns merge tasks with read tasks that hold disjoint key ranges, such as those of a database copy. Pure.
//!
//! Each range is then merged on the worker that read it, into files of its own. Only the events of the other reads are
//! sent between workers.

use std::ops::Range;

use crate::events::ranges::key::{Key, KeyRange};

/// At most one byte in this many may be outside the disjoint reads.
const SHUFFLED_FRACTION: u64 = 8;

/// The events of one read task.
#[derive(Clone, Debug, Default)]
pub(super) struct Extent {
    /// Their size in memory.
    pub bytes: u64,
    /// Their least and greatest key, if known.
    pub span: Option<(Key, Key)>,
}

impl Extent {
    pub(super) fn may_overlap(&self, keys: &KeyRange) -> bool {
        self.span
            .as_ref()
            .is_none_or(|(first, last)| keys.overlaps(first, last))
    }
}

/// The ascending bounds between one merge task for each large read. None if the reads overlap, are more than
/// `tasks_max`, or would leave most of the workers idle.
pub(super) fn task_bounds(reads: &[Extent], workers: usize, tasks_max: usize) -> Option<Vec<Key>> {
    let total: u64 = reads.iter().map(|read| read.bytes).sum();
    let large_from = total / SHUFFLED_FRACTION / reads.len().max(1) as u64;
    let large = reads.iter().filter(|read| read.bytes > large_from);
    let mut spans: Vec<_> = large
        .map(|read| read.span.as_ref())
        .collect::<Option<_>>()?;
    spans.sort_unstable();
    let is_disjoint = spans.windows(2).all(|pair| pair[0].1 < pair[1].0);
    let is_balanced = reads
        .iter()
        .all(|read| read.bytes * workers as u64 <= 2 * total);
    let starts = spans.iter().skip(1).map(|(first, _)| first.clone());
    (is_disjoint && is_balanced && (2..=tasks_max).contains(&spans.len())).then(|| starts.collect())
}

/// Adds the bounds of the tasks to those of the steps, and returns the steps of each task.
pub(super) fn shares(step_bounds: &mut Vec<Key>, task_bounds: &[Key]) -> Vec<Range<usize>> {
    step_bounds.extend_from_slice(task_bounds);
    step_bounds.sort_unstable();
    step_bounds.dedup();
    let mut cuts = vec![0];
    for bound in task_bounds {
        cuts.push(step_bounds.partition_point(|step| step <= bound));
    }
    cuts.push(step_bounds.len() + 1);
    cuts.windows(2).map(|pair| pair[0]..pair[1]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Key {
        Key::from_iter([byte])
    }

    fn read(bytes: u64, first: u8, last: u8) -> Extent {
        Extent {
            bytes,
            span: Some((key(first), key(last))),
        }
    }

    #[test]
    fn a_small_read_of_any_keys_does_not_prevent_alignment() {
        let reads = [read(1, 0, 99), read(100, 50, 90), read(100, 10, 49)];
        assert_eq!(task_bounds(&reads, 2, 8), Some(vec![key(50)]));
        assert_eq!(task_bounds(&reads, 8, 8), None);
        assert_eq!(task_bounds(&reads, 2, 1), None);
    }

    #[test]
    fn reads_that_may_share_a_key_are_not_aligned() {
        let unknown = Extent {
            bytes: 9,
            span: None,
        };
        assert_eq!(task_bounds(&[read(9, 0, 5), read(9, 5, 9)], 2, 8), None);
        assert_eq!(task_bounds(&[read(9, 0, 5), unknown], 2, 8), None);
    }

    #[test]
    fn a_task_starts_with_the_step_of_its_bound() {
        let mut bounds = vec![key(2), key(5), key(9)];
        assert_eq!(shares(&mut bounds, &[key(5), key(7)]), [0..2, 2..3, 3..5]);
        assert_eq!(bounds, [2, 5, 7, 9].map(key));
    }
}
