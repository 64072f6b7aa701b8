//! Groups data files by size, and finds the size class that has enough files to be merged.
//!
//! Every batch adds small files, which slow down readers. Merging them into a large file after each batch would rewrite
//! the large file's rows again and again. Compaction therefore waits until one size class is *crowded*, which means
//! that it has `files_due` files (16 by default). It then merges that class and all classes of smaller files.
//!
//! The files of one attempt count as fewer (see `crowd`), and `data_files::joined_attempts` treats large files with
//! disjoint keys as one attempt. For example, with a target size of 512 MiB, and with overlapping files from different
//! batches:
//!
//! ```text
//! class   file size           files
//! 0       64 MiB or more      2       large enough, so never crowded
//! 1       8 to 64 MiB         3
//! 2       1 to 8 MiB          16      crowded
//! 3       128 KiB to 1 MiB    5
//! 4       below 128 KiB       20      crowded
//! ```
//!
//! A regular job (`Due`) merges the 41 files of classes 2 to 4. A short job (`Young`) merges only the 20 files of class
//! 4. A requested job, such as `optimize`, merges classes 1 to 4 as soon as they have two files together.
//!
//! Invariant: this rule selects a file for an automatic job only if its class, or a class of larger files, is crowded. A
//! row is therefore rewritten only a few times on its way into a large file. In a partitioned table, `small_files`
//! runs first and merges sooner.

use std::collections::BTreeMap;

use tidegate_change::AttemptId;

use super::CompactionScope;

/// The factor between the size limits of two neighbouring classes.
const CLASS_RATIO: u64 = 8;
/// The number of size classes. The last class has no lower size limit.
const CLASSES: u32 = 5;
/// The most files that one attempt counts as. Its files have disjoint keys, so a lookup does not read all of them.
const SAME_ATTEMPT_MAX: usize = 4;
/// Every this many files count as at least one, even within one attempt, because each file adds to the cost of a
/// commit.
const APART_PER_CROWDED: usize = 4;

/// Returns the size class of a file. Class 0 is large enough to be left alone, and higher classes hold smaller files.
pub(super) fn class_of(bytes: u64, target_bytes: u64) -> u32 {
    let mut bound = target_bytes / CLASS_RATIO;
    let mut class = 0;
    while bytes < bound && class + 1 < CLASSES {
        class += 1;
        bound /= CLASS_RATIO;
    }
    class
}

/// Returns the class whose files should be merged, together with those of all higher classes, or `None` if none is
/// crowded.
///
/// `classes` and `attempts` have one item for each file. If several classes are crowded, a regular job takes the one
/// with the largest files, and a short job the one with the smallest.
pub(super) fn crowded_class(
    classes: &[u32],
    attempts: impl Iterator<Item = Option<AttemptId>>,
    files_due: usize,
    scope: CompactionScope,
) -> Option<u32> {
    // A requested job treats all files outside class 0 as one class.
    if !matches!(scope, CompactionScope::Due | CompactionScope::Young) {
        let small = classes.iter().filter(|class| **class > 0).count();
        return (small >= files_due).then_some(1);
    }

    let mut by_class: BTreeMap<u32, BTreeMap<Option<AttemptId>, usize>> = BTreeMap::new();
    for (class, attempt) in classes.iter().zip(attempts) {
        *by_class
            .entry(*class)
            .or_default()
            .entry(attempt)
            .or_default() += 1;
    }

    let is_crowded = |class: &u32| {
        let own = by_class.get(class);
        own.is_some_and(|own| crowd(own) >= files_due)
    };
    match scope {
        CompactionScope::Young => (1..CLASSES).rev().find(is_crowded),
        _ => (1..CLASSES).find(is_crowded),
    }
}

/// Estimates how many files a lookup of one key must consider, given the number of files of each attempt.
///
/// The files of one attempt have disjoint keys, so they count as at most `SAME_ATTEMPT_MAX`. Files of an unknown
/// attempt count individually.
fn crowd(by_attempt: &BTreeMap<Option<AttemptId>, usize>) -> usize {
    let all: usize = by_attempt.values().sum();
    let apart = by_attempt.iter().map(|(attempt, files)| match attempt {
        Some(_) => (*files).min(SAME_ATTEMPT_MAX),
        None => *files,
    });
    apart.sum::<usize>().max(all / APART_PER_CROWDED)
}
