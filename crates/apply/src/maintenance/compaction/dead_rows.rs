//! The fraction of dead rows from which a file is rewritten.
//!
//! A commit scatters `M` changes over `N` rows, and replaces the deletion vector of each file that it touches. Moving a
//! row costs `R` bytes, including its new index entry. If files are rewritten at the fraction `x`, a change costs about
//! `R / x + x N / M` bytes, which is least at `x = sqrt(R M / N)`. That holds until the vectors stop growing.

use std::collections::BTreeMap;

use tidegate_change::Result;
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

/// The fraction at which the table's recent stream writes the fewest bytes.
pub(super) fn cheapest_fraction(
    snapshot: &TableSnapshot,
    index: Option<&IndexManifest>,
) -> Result<f64> {
    let (mut rows, mut bytes) = (0, 0);
    let mut commits: BTreeMap<u64, u64> = BTreeMap::new();
    for file in snapshot.files.iter() {
        let file_rows = file.num_records()?;
        rows += file_rows;
        bytes += u64::try_from(file.size).unwrap_or_default();
        let path = path::decode(&file.path)?;
        if FileLevel::of(&path) == Some(FileLevel::Fresh)
            && let Some(attempt) = names::attempt_of(&path)
        {
            *commits.entry(attempt.index).or_default() += file_rows;
        }
    }
    // The median ignores the first load.
    let mut commits: Vec<u64> = commits.into_values().collect();
    commits.sort_unstable();
    let Some(per_commit) = commits.get(commits.len() / 2) else {
        return Ok(FRACTION_MAX);
    };
    let entry_bytes = index.map_or(0.0, |index| ratio(index.bytes(), index.entries()));
    let fraction = ((ratio(bytes, rows) + entry_bytes) * ratio(*per_commit, rows)).sqrt();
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
