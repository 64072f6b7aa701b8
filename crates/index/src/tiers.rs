//! Which runs of an index are merged, by a commit and by maintenance: functions of their sizes.

use std::ops::Range;

/// Most runs of a key range that maintenance looks after: small ones, and large ones that wait for it. Those newer than a
/// [`Mark`](crate::Mark) are counted on their own. Without maintenance some eight are added each time the index doubles.
pub const RUNS_MAX: usize = SMALL_RUNS_MAX + LARGE_RUNS_MAX;
/// Most small runs; a commit that would have more merges some.
const SMALL_RUNS_MAX: usize = 8;
/// Large runs, with the small ones that are older than one of them, up to which commits leave them to maintenance: a job
/// leaves some below its own.
const LARGE_RUNS_MAX: usize = 32;
/// Entries that a commit merges at most when large runs are just too many: about a second. A commit that took much longer
/// would never end on a node that is killed again and again, nor would any that come after it.
const OVERDUE_ENTRIES: u64 = 1 << 20;
/// Large runs that are worth merging by a commit; with as many more beyond [`LARGE_RUNS_MAX`] it merges twice as many
/// entries, so that their number grows with the logarithm of the index.
const OVERDUE_RUNS: usize = 8;
/// Entries of a run that is large for every commit that does not have as many itself: such commits leave it alone.
pub const LARGE_ENTRIES: u64 = 128 * 1024;

/// The oldest run holds most keys: newer ones must reach this fraction of it before it is rewritten.
const OLDEST_RATIO: u64 = 2;
/// How much cheaper merging a few neighbours must be than merging all that is due.
const NEIGHBOURS_RATIO: u64 = 4;

/// Whether a commit may add several large runs, so that maintenance merges them long before another commit has to.
pub(crate) fn has_room(runs: usize) -> bool {
    runs <= SMALL_RUNS_MAX + LARGE_RUNS_MAX / 4
}

/// The first of the runs that a commit merges with its changes, given the sizes of all from the oldest to the
/// one that it adds; None while they are few.
///
/// Runs much larger than the commit are left alone, so that its cost does not grow with the table: they count
/// on their own, and maintenance merges them. Only when nobody does, and they are too many, the commit merges some of
/// them. The first `kept` runs are not merged.
pub(crate) fn runs_to_merge(sizes: &[u64], kept: usize) -> Option<usize> {
    let own = sizes.last().copied().unwrap_or(0);
    let is_large = |size: &u64| *size > own.max(LARGE_ENTRIES);
    let large = sizes.iter().rposition(is_large).map_or(0, |last| last + 1);
    let large = large.max(kept);
    if large - kept > LARGE_RUNS_MAX
        && let Some(first) = overdue(sizes, kept..large, is_large)
    {
        return Some(first);
    }
    let is_due = sizes.len() - large > SMALL_RUNS_MAX;
    is_due.then(|| newest_tiers(sizes, large, large + SMALL_RUNS_MAX))
}

/// The first of the runs that a commit merges although some of them are large; None where it would take too long.
fn overdue(sizes: &[u64], older: Range<usize>, is_large: impl Fn(&u64) -> bool) -> Option<usize> {
    // Small ones that jobs left between them are no reason for a long merge.
    let large = sizes.get(older.clone())?.iter();
    let large_count = large.filter(|size| is_large(size)).count();
    let doublings = large_count.saturating_sub(LARGE_RUNS_MAX) / OVERDUE_RUNS;
    let doublings = u32::try_from(doublings).unwrap_or(u32::MAX);
    let entries_max = OVERDUE_ENTRIES.saturating_mul(2_u64.saturating_pow(doublings));
    let mut sum = 0_u64;
    let newest = sizes.iter().enumerate().skip(older.start).rev();
    let (from, _) = newest
        .take_while(|(_, size)| {
            sum = sum.saturating_add(**size);
            sum <= entries_max
        })
        .last()?;
    let is_worth_it = from + OVERDUE_RUNS <= older.end;
    is_worth_it.then(|| newest_tiers(sizes, from, from + OVERDUE_RUNS - 1))
}

/// The runs that maintenance merges; None while large ones are few.
///
/// Those that leave the fewest, or neighbours that cost much less: what a node that is killed again and again cannot end
/// would else keep it from merging anything.
pub(crate) fn runs_due(sizes: &[u64]) -> Option<Range<usize>> {
    let last = sizes.iter().rposition(|size| *size > LARGE_ENTRIES)?;
    let large = sizes.get(..=last)?;
    if large.len() <= SMALL_RUNS_MAX {
        return None;
    }
    let first = newest_tiers(large, 0, SMALL_RUNS_MAX);
    let all: u64 = large.iter().skip(first).sum();
    let neighbours = large.windows(SMALL_RUNS_MAX).enumerate();
    let neighbours = neighbours.map(|(first, sizes)| (sizes.iter().sum::<u64>(), first));
    match neighbours.min() {
        Some((sum, first)) if sum.saturating_mul(NEIGHBOURS_RATIO) <= all => {
            Some(first..first + SMALL_RUNS_MAX)
        }
        _ => Some(first..large.len()),
    }
}

/// The newest small runs, if commits have left too many. They do while one job after another marks all runs.
pub(crate) fn small_runs_due(sizes: &[u64]) -> Option<Range<usize>> {
    let last_large = sizes.iter().rposition(|size| *size > LARGE_ENTRIES);
    let small = last_large.map_or(0, |last| last + 1)..sizes.len();
    (small.len() > LARGE_RUNS_MAX).then_some(small)
}

/// The first of the newest runs that are merged so that at most `left` remain, none older than `from`.
///
/// Always the newest ones, so that age stays the order of the list, and as few as leave an older neighbour that is
/// at least as large as their sum. With k runs an entry is rewritten about (k! · n)^(1/k) times in n commits of one
/// size.
fn newest_tiers(sizes: &[u64], from: usize, left: usize) -> usize {
    let mut sum = 0;
    for (position, size) in sizes.iter().enumerate().skip(from).rev() {
        sum += size;
        let Some(before) = position.checked_sub(1).filter(|before| *before >= from) else {
            break;
        };
        let older = sizes.get(before).copied().unwrap_or(0);
        let enough = if before == 0 {
            sum.saturating_mul(OLDEST_RATIO)
        } else {
            sum
        };
        if position < left && position + 1 < sizes.len() && older >= enough {
            return position;
        }
    }
    from
}

#[cfg(test)]
#[path = "tiers_tests.rs"]
mod tests;
