//! Chooses files of one partition whose key ranges overlap. A job rewrites them as disjoint ranges.
//!
//! A job holds a bounded number of files, so a large table converges in passes. The widest files are merged first, which
//! divides their width by the job's fan-in in each pass.

use std::cmp::Reverse;

/// Clustering is due once one byte in this many is outside the largest set of disjoint files. A job must meet the same
/// ratio, which bounds write amplification.
const OVERLAP_DUE: u64 = 3;
/// The widest files that are tried as the start of a job.
const SEEDS_MAX: usize = 32;
/// The range of an unsorted file: bounds are hex digits.
const EVERY_KEY: (&str, &str) = ("", "~");

/// A data file as clustering sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span<'a> {
    /// First and last key; None if the file is not sorted.
    pub range: Option<(&'a str, &'a str)>,
    pub bytes: u64,
}

/// How much overlap is tolerated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// As much as [`OVERLAP_DUE`] allows.
    Bounded,
    /// None.
    Disjoint,
}

impl<'a> Span<'a> {
    fn bounds(&self) -> (&'a str, &'a str) {
        self.range.unwrap_or(EVERY_KEY)
    }

    /// Files that only share a bound do not overlap: truncated keys and the versions of one key may span files.
    fn overlaps(&self, other: &Self) -> bool {
        self.bounds().0 < other.bounds().1 && other.bounds().0 < self.bounds().1
    }
}

/// The files of the next job, by position. `fit` returns how many of the given files, from the first, one job can hold.
pub(super) fn choose(
    files: &[Span<'_>],
    goal: Goal,
    fit: impl Fn(&[usize]) -> usize,
) -> Vec<usize> {
    if !is_due(files, goal) {
        return Vec::new();
    }
    let order = widest_first(files);
    let overlapping = |seed: usize| {
        let others = order
            .iter()
            .copied()
            .filter(|other| *other != seed && files[seed].overlaps(&files[*other]));
        let job: Vec<usize> = std::iter::once(seed).chain(others).collect();
        (job.len() > 1 || files[seed].range.is_none()).then_some(job)
    };
    for mut job in order
        .iter()
        .copied()
        .filter_map(overlapping)
        .take(SEEDS_MAX)
    {
        job.truncate(fit(&job));
        if is_due(
            &job.iter().map(|file| files[*file]).collect::<Vec<_>>(),
            goal,
        ) {
            return job;
        }
    }
    Vec::new()
}

fn is_due(files: &[Span<'_>], goal: Goal) -> bool {
    let total: u64 = files.iter().map(|file| file.bytes).sum();
    let overlap = total - disjoint_bytes(files);
    overlap > 0 && (goal == Goal::Disjoint || overlap >= total / OVERLAP_DUE)
}

/// The size of the largest set of sorted, disjoint files (weighted interval scheduling).
fn disjoint_bytes(files: &[Span<'_>]) -> u64 {
    let mut sorted: Vec<_> = files
        .iter()
        .filter_map(|file| Some((file.range?, file.bytes)))
        .collect();
    sorted.sort_unstable_by_key(|((first, last), _)| (*last, *first));
    let mut best = vec![0];
    for (at, ((first, _), bytes)) in sorted.iter().enumerate() {
        let before = sorted[..at].partition_point(|((_, last), _)| last <= first);
        best.push(best[at].max(best[before] + bytes));
    }
    best[sorted.len()]
}

/// Orders files by the number of files they overlap, in powers of two, then by key, so that a job takes neighbours.
fn widest_first(files: &[Span<'_>]) -> Vec<usize> {
    let (mut firsts, mut lasts): (Vec<_>, Vec<_>) = files.iter().map(Span::bounds).unzip();
    firsts.sort_unstable();
    lasts.sort_unstable();
    let mut order: Vec<usize> = (0..files.len()).collect();
    order.sort_by_cached_key(|file| {
        let (first, last) = files[*file].bounds();
        let started = firsts.partition_point(|other| *other < last);
        let ended = lasts.partition_point(|other| *other <= first);
        (
            Reverse(started.saturating_sub(ended).checked_ilog2()),
            first,
        )
    });
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE_KEYS: usize = 500;
    const FAN_IN: usize = 8;

    /// A sorted file of pseudo-random keys from the whole key space.
    fn wide_file(number: usize) -> Vec<u64> {
        let keys = number * FILE_KEYS..(number + 1) * FILE_KEYS;
        let mut keys: Vec<u64> = keys
            .map(|n| (n as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
            .collect();
        keys.sort_unstable();
        keys
    }

    /// Runs jobs until none is due; returns the number of files rewritten.
    fn converge(files: &mut Vec<Vec<u64>>, goal: Goal) -> usize {
        let mut rewritten = 0;
        loop {
            let bounds =
                |keys: &Vec<u64>| [keys[0], keys[keys.len() - 1]].map(|key| format!("{key:016x}"));
            let bounds: Vec<_> = files.iter().map(bounds).collect();
            let spans: Vec<_> = bounds
                .iter()
                .map(|[first, last]| Span {
                    range: Some((first, last)),
                    bytes: 100,
                })
                .collect();
            let job = choose(&spans, goal, |job| job.len().min(FAN_IN));
            if job.is_empty() {
                return rewritten;
            }
            rewritten += job.len();
            assert!(rewritten < 100 * files.len(), "does not converge");
            let mut keys: Vec<u64> = job
                .iter()
                .flat_map(|file| std::mem::take(&mut files[*file]))
                .collect();
            keys.sort_unstable();
            files.retain(|keys| !keys.is_empty());
            files.extend(keys.chunks(FILE_KEYS).map(<[u64]>::to_vec));
        }
    }

    /// The most files whose range admits one key.
    fn depth(files: &[Vec<u64>]) -> usize {
        let admitting = |key: u64| {
            files
                .iter()
                .filter(|keys| (keys[0]..=keys[keys.len() - 1]).contains(&key))
                .count()
        };
        files.iter().map(|keys| admitting(keys[0])).max().unwrap()
    }

    #[test]
    fn a_table_larger_than_a_job_becomes_disjoint_in_a_few_passes() {
        for (count, passes) in [(8, 1), (30, 5), (200, 8)] {
            let mut files: Vec<_> = (0..count).map(wide_file).collect();
            let rewritten = converge(&mut files, Goal::Disjoint);
            assert_eq!(depth(&files), 1);
            assert!(rewritten <= passes * count, "{rewritten} of {count}");
        }
    }

    #[test]
    fn a_growing_table_stays_clustered_at_bounded_write_amplification() {
        let (mut files, mut rewritten) = (Vec::new(), 0);
        for number in 0..200 {
            files.push(wide_file(number));
            rewritten += converge(&mut files, Goal::Bounded);
            assert!(depth(&files) <= 1 + files.len() / 3);
        }
        assert!(rewritten <= 12 * 200, "{rewritten}");
    }

    #[test]
    fn unsorted_files_are_due_and_shared_bounds_are_not() {
        let chosen = |files: &[Span<'_>], goal| choose(files, goal, <[usize]>::len);
        let sorted = |first, last| Span {
            range: Some((first, last)),
            bytes: 100,
        };
        let unsorted = |bytes| Span { range: None, bytes };
        assert_eq!(chosen(&[unsorted(100)], Goal::Bounded), [0]);
        assert!(chosen(&[sorted("1", "5"), unsorted(40)], Goal::Bounded).is_empty());
        assert_eq!(
            chosen(&[sorted("1", "5"), unsorted(50)], Goal::Bounded),
            [1, 0]
        );
        let touching = [
            sorted("1", "5"),
            sorted("5", "5"),
            sorted("5", "5"),
            sorted("5", "9"),
        ];
        assert!(chosen(&touching, Goal::Disjoint).is_empty());
    }
}
