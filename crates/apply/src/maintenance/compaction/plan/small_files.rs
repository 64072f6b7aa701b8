//! Bounds the small files of a partitioned table. Pure.
//!
//! A batch writes a file to each partition that it touches, and so does each owner of key ranges. Size classes would leave
//! dozens in each partition, and every commit and every reader pays for each. So from its sixth small file, a partition's
//! smallest are merged, whichever attempt or share they belong to. Files of 5, 5, 6, 6, 7 and 350 KB become two, because a
//! much larger file is not rewritten to absorb the others.

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;

use super::data_files::{Budget, Size, group};
use super::{CompactionBounds, CompactionScope, FileGroup};

/// A file is small below this fraction of the target size, which is 1 MiB by default.
const SMALL_FRACTION: u64 = 512;
/// The small files of a partition from which they are merged, if at least [`GROUP_MIN`] have similar sizes.
const FILES_DUE: usize = 6;
/// The small files from which they are merged whatever their sizes.
const FILES_MAX: usize = 8;
const GROUP_MIN: usize = 3;
/// A file joins the smaller ones if it has at most this many times their total size.
const SIZE_RATIO: u64 = 2;
/// A job costs a commit, so it waits until it can merge this many files, and one in so many of the table's.
const JOB_FILES_MIN: usize = 32;
const JOB_ONE_IN: usize = 8;
/// Compaction has fallen behind if it could merge this many files, and three in so many of the table's.
const BACKLOG_FILES_MIN: usize = 256;
const BACKLOG_JOBS: usize = 3;

type Files<'a> = Vec<&'a Arc<AddFile>>;

/// Removes from each partition the small files that are due, and returns as many of their groups as one job holds.
pub(super) fn take_groups(
    partitions: &mut [Files<'_>],
    bounds: CompactionBounds,
) -> Result<Vec<FileGroup>> {
    if mergeable_count(partitions, bounds) < JOB_FILES_MIN.max(file_count(partitions) / JOB_ONE_IN)
    {
        return Ok(Vec::new());
    }
    let mut due = Vec::new();
    for files in partitions {
        let count = sort_mergeable_first(files, bounds);
        due.extend((count > 0).then(|| files.drain(..count).collect::<Files<'_>>()));
    }
    // If the job cannot hold all, it takes the partitions with the most files.
    due.sort_by_key(|files| std::cmp::Reverse(files.len()));
    let mut budget = Budget::of(bounds);
    let mut groups = Vec::new();
    for files in due {
        let sizes = files.into_iter().map(Size::of).collect::<Result<_>>()?;
        let taken = budget.cut(sizes, CompactionScope::Young);
        groups.extend(group(&taken, CompactionScope::Young, bounds));
    }
    Ok(groups)
}

/// Whether far more small files are due than a job needs. Files that no job would merge do not count.
pub(super) fn has_backlog(partitions: &mut [Files<'_>], bounds: CompactionBounds) -> bool {
    let limit = BACKLOG_FILES_MIN.max(file_count(partitions) * BACKLOG_JOBS / JOB_ONE_IN);
    mergeable_count(partitions, bounds) >= limit
}

fn file_count(partitions: &[Files<'_>]) -> usize {
    partitions.iter().map(Vec::len).sum()
}

fn mergeable_count(partitions: &mut [Files<'_>], bounds: CompactionBounds) -> usize {
    let counts = partitions.iter_mut();
    counts
        .map(|files| sort_mergeable_first(files, bounds))
        .sum()
}

/// Returns how many of a partition's files are due, and moves those to the front.
fn sort_mergeable_first(files: &mut Files<'_>, bounds: CompactionBounds) -> usize {
    if files.len() < FILES_DUE {
        return 0;
    }
    files.sort_by(|a, b| (a.size, &a.path).cmp(&(b.size, &b.path)));
    let sizes = files.iter().map(|file| file.size.unsigned_abs());
    let small = sizes.take_while(|bytes| *bytes < bounds.target_bytes / SMALL_FRACTION);
    mergeable(&small.collect::<Vec<_>>())
}

/// How many of a partition's small files are merged, given their ascending sizes.
fn mergeable(sizes: &[u64]) -> usize {
    let forced = if sizes.len() >= FILES_MAX {
        GROUP_MIN
    } else {
        1
    };
    let mut total = 0;
    let similar = sizes.iter().enumerate().take_while(|(position, bytes)| {
        let joins = *position < forced || **bytes <= SIZE_RATIO * total;
        total += **bytes;
        joins
    });
    let count = similar.count();
    if sizes.len() >= FILES_DUE && count >= GROUP_MIN {
        count
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_much_larger_file_does_not_absorb_the_others() {
        assert_eq!(mergeable(&[5, 5, 6, 6, 350]), 0);
        assert_eq!(mergeable(&[5, 5, 6, 6, 7, 350]), 5);
        assert_eq!(mergeable(&[5, 5, 800, 800, 800, 800]), 0);
        assert_eq!(mergeable(&[5, 5, 5, 800, 800, 800, 800]), 3);
        assert_eq!(mergeable(&[700; 6]), 6);
    }

    #[test]
    fn no_sizes_keep_eight_small_files() {
        assert_eq!(mergeable(&[1, 4, 16, 64, 256, 1_000, 4_000]), 0);
        assert_eq!(mergeable(&[1, 4, 16, 64, 256, 1_000, 4_000, 16_000]), 3);
    }
}
