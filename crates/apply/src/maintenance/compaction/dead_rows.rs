//! The fraction of dead rows from which a file is rewritten.
//!
//! A commit scatters `M` changes over `N` rows, and replaces the deletion vector of each file that it touches. Moving a
//! row costs `R` bytes, including its new index entry. If files are rewritten at the fraction `x`, a change costs about
//! `R / x + x N / M` bytes, which is least at `x = sqrt(R M / N)`. That holds until the vectors stop growing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{TableSnapshot, path};
use tidegate_index::IndexManifest;

/// No file is rewritten below this fraction.
const FRACTION_MIN: f64 = 0.02;
/// Every file is rewritten from this fraction, which bounds the rows that readers skip.
pub(super) const FRACTION_MAX: f64 = 0.30;
/// The limit for a quiet table. One that gets a daily batch then moves at most nine rows for each change.
pub(super) const QUIET_FRACTION_MAX: f64 = 0.10;
/// The limit for `optimize`.
pub(super) const REQUESTED_FRACTION_MAX: f64 = 0.05;
/// The fraction from which a deletion vector has a bit for each row, and stops growing.
const DENSE_FRACTION: f64 = 1.0 / 16.0;
/// The part of the fraction over which the ranges of a share are spread. The cost is nearly flat there.
const STAGGER: f64 = 0.25;
/// Overdue rows that are a backlog: more than a few seconds of work, and more than the hot part of a table.
const BACKLOG_ROWS_MIN: u64 = 16 << 20;
const BACKLOG_ONE_IN: u64 = 16;

/// Whether compaction has fallen behind, so that much of the table has more dead rows than it should ever have.
///
/// # Errors
/// `CORRUPT` for a file without statistics.
pub fn has_backlog(snapshot: &TableSnapshot) -> Result<bool> {
    let mut total = 0;
    let mut overdue = 0;
    for file in snapshot.files.iter() {
        let rows = file.num_records()?;
        total += rows;
        if ratio(file.deleted_count(), rows) >= FRACTION_MAX {
            overdue += rows;
        }
    }
    Ok(overdue >= BACKLOG_ROWS_MIN.max(total / BACKLOG_ONE_IN))
}

/// The threshold of one of a share's ranges. They fall due one after another, and together with those of other shares.
pub(super) fn staggered(fraction: f64, position: usize, ranges: usize) -> f64 {
    let earlier = STAGGER * ratio((ranges - position) as u64, ranges as u64);
    (fraction * (1.0 - earlier)).max(FRACTION_MIN)
}

/// The fraction at which the recent stream writes the fewest bytes. Each file comes with the part of it that counts.
pub(super) fn cheapest_fraction<'a>(
    files: impl IntoIterator<Item = (&'a Arc<AddFile>, f64)>,
    index: Option<&IndexManifest>,
) -> Result<f64> {
    let mut rows = 0.0_f64;
    let mut bytes = 0.0_f64;
    let mut commits: BTreeMap<u64, f64> = BTreeMap::new();
    for (file, part) in files {
        let file_rows = part * ratio(file.num_records()?, 1);
        rows += file_rows;
        bytes += part * ratio(file.size.unsigned_abs(), 1);
        let path = path::decode(&file.path)?;
        if FileLevel::of(&path) == Some(FileLevel::Fresh)
            && let Some(attempt) = names::attempt_of(&path)
        {
            *commits.entry(attempt.index).or_default() += file_rows;
        }
    }
    // The median ignores the first load.
    let mut commits: Vec<f64> = commits.into_values().collect();
    commits.sort_unstable_by(f64::total_cmp);
    let Some(per_commit) = commits.get(commits.len() / 2) else {
        return Ok(FRACTION_MAX);
    };
    let entry_bytes = index.map_or(0.0, |index| ratio(index.bytes(), index.entries()));
    let fraction = ((bytes / rows + entry_bytes) * per_commit / rows).sqrt();
    // If vectors become dense first, a rewrite saves commits nothing, and only helps readers.
    Ok(if fraction < DENSE_FRACTION {
        fraction.max(FRACTION_MIN)
    } else {
        FRACTION_MAX
    })
}

#[expect(clippy::cast_precision_loss, reason = "an estimate needs few digits")]
pub(super) fn ratio(part: u64, whole: u64) -> f64 {
    match whole {
        0 => 0.0,
        _ => part as f64 / whole as f64,
    }
}
