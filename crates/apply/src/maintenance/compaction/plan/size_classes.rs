//! Groups files by size, and finds the class that has enough files to be merged.

use std::collections::BTreeMap;

use tidegate_change::AttemptId;

use super::CompactionScope;

/// How many times larger the files of one size class may be than those of the next.
const CLASS_RATIO: u64 = 8;
/// Size classes; the last holds everything smaller.
const CLASSES: u32 = 5;
/// How many files of one attempt count at least: no key is in two of them, so that nobody looks into all for one.
const SAME_ATTEMPT_MAX: usize = 4;
/// How many files count as one where nearly all are of one attempt: too many are a burden to every commit.
const APART_PER_CROWDED: usize = 4;

/// The size class of a file: 0 for those that need no company, greater for smaller ones.
pub(super) fn class_of(bytes: u64, target_bytes: u64) -> u32 {
    let mut bound = target_bytes / CLASS_RATIO;
    let mut class = 0;
    while bytes < bound && class + 1 < CLASSES {
        class += 1;
        bound /= CLASS_RATIO;
    }
    class
}

/// The class of the largest files that are many, or of the smallest for a short job; all smaller ones are merged with them.
pub(super) fn crowded_class(
    classes: &[u32],
    attempts: impl Iterator<Item = Option<AttemptId>>,
    files_due: usize,
    scope: CompactionScope,
) -> Option<u32> {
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

/// How many files it is to a reader that looks for a key.
fn crowd(by_attempt: &BTreeMap<Option<AttemptId>, usize>) -> usize {
    let all: usize = by_attempt.values().sum();
    let apart = by_attempt.iter().map(|(attempt, files)| match attempt {
        Some(_) => (*files).min(SAME_ATTEMPT_MAX),
        None => *files,
    });
    apart.sum::<usize>().max(all / APART_PER_CROWDED)
}
