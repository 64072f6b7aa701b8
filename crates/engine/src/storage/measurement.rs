//! What one listing of a table tells about its size and growth, and whether a disk will hold it. Pure.
//!
//! Growth follows from the times of the files. For a table that is older than a day, it is at least what the last day added.
//! A stream that began a moment ago must show too, but a load must not count as if it were repeated all day. So the last
//! hour is cut into five slices, and the median of their retained bytes is extrapolated.

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use tidegate_change::usage::StorageUsage;
use tidegate_change::{TableVersion, Warning, WarningCode};

pub(super) const MINUTE_MS: i64 = 60_000;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
const DAY_MS: i64 = 24 * HOUR_MS;
const SLICES: usize = 5;
/// The growth of a younger table is too uncertain for a warning.
const WARNING_AGE_MS: i64 = 2 * MINUTE_MS;
/// A table that keeps its files forever is judged by this time.
const HORIZON_MS: i64 = 365 * DAY_MS;
/// The pause after a listing for each of its files, which bounds the cost of listing a large table.
const PAUSE_MS_PER_FILE: i64 = 10;
/// Without a commit, only a vacuum and the time change the figures.
const UNCHANGED_PAUSE_MS: i64 = 10 * MINUTE_MS;

/// The result of a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Measurement {
    pub(super) usage: StorageUsage,
    pub(super) version: TableVersion,
    pub(super) time_ms: i64,
    files: i64,
    /// The age of the oldest file.
    age_ms: i64,
    retention_ms: Option<i64>,
}

/// Adds up the files of a listing.
#[derive(Debug)]
pub(super) struct Tally {
    total: Measurement,
    bytes_of_last_day: u64,
    /// The retained bytes of the last hour, by their age in seconds.
    recent: Vec<u64>,
}

impl Tally {
    pub(super) fn new(version: TableVersion, retention_ms: Option<i64>, time_ms: i64) -> Self {
        Self {
            total: Measurement {
                usage: StorageUsage::default(),
                version,
                time_ms,
                files: 0,
                age_ms: 0,
                retention_ms,
            },
            bytes_of_last_day: 0,
            recent: vec![0; (HOUR_MS / 1000) as usize],
        }
    }

    pub(super) fn add(&mut self, bytes: u64, modified_ms: i64, is_live: bool) {
        let total = &mut self.total;
        let age_ms = (total.time_ms - modified_ms).max(0);
        total.files += 1;
        total.age_ms = total.age_ms.max(age_ms);
        if age_ms < DAY_MS {
            self.bytes_of_last_day += bytes;
        }
        if is_live {
            total.usage.live_bytes += bytes;
        } else {
            total.usage.retained_bytes += bytes;
            if let Some(second) = self.recent.get_mut((age_ms / 1000) as usize) {
                *second += bytes;
            }
        }
    }

    pub(super) fn finish(mut self) -> Measurement {
        let slice_seconds = (self.total.age_ms.min(HOUR_MS) as usize / 1000 / SLICES).max(1);
        let slices = self.recent.chunks(slice_seconds).take(SLICES);
        let mut slices = Vec::from_iter(slices.map(|seconds| seconds.iter().sum::<u64>()));
        slices.sort_unstable();
        let sustained = slices[SLICES / 2] * (DAY_MS / 1000) as u64 / slice_seconds as u64;
        let last_day = if self.total.age_ms > DAY_MS {
            self.bytes_of_last_day
        } else {
            0
        };
        self.total.usage.growth_bytes_per_day = sustained.max(last_day);
        self.total
    }
}

impl Measurement {
    /// Whether the table must be listed again, for a caller that accepts figures of this age.
    pub(super) fn is_outdated(
        &self,
        head: Option<TableVersion>,
        accepted_ms: i64,
        now_ms: i64,
    ) -> bool {
        let least_ms = if head == Some(self.version) {
            UNCHANGED_PAUSE_MS
        } else {
            0
        };
        let pause_ms = (self.files * PAUSE_MS_PER_FILE)
            .max(accepted_ms)
            .max(least_ms);
        !(0..pause_ms).contains(&(now_ms - self.time_ms))
    }
}

/// The warning for a disk with so much free space, if these tables will fill it before vacuum keeps up with them.
pub(super) fn disk_warning(
    tables: &[Measurement],
    free_bytes: u64,
    now_ms: i64,
) -> Option<Warning> {
    // A table that is still written is measured again after an hour, unless it has very many files.
    let is_reliable = |table: &&Measurement| {
        table.age_ms >= WARNING_AGE_MS
            && now_ms - table.time_ms < 2 * HOUR_MS.max(table.files * PAUSE_MS_PER_FILE)
    };
    let mut growth = 0;
    let mut needed = 0_u64;
    for table in tables.iter().filter(is_reliable) {
        let days = table.retention_ms.unwrap_or(HORIZON_MS) as f64 / DAY_MS as f64;
        let peak = (table.usage.growth_bytes_per_day as f64 * days) as u64;
        needed = needed.saturating_add(peak.saturating_sub(table.usage.retained_bytes));
        growth += table.usage.growth_bytes_per_day;
    }
    if needed <= free_bytes {
        return None;
    }
    let hours = (24 * free_bytes).div_ceil(growth);
    let [growth, needed, free] = [growth, needed, free_bytes].map(ByteSize);
    let message = format!(
        "the lake's disk will be full within {hours} h: its tables grow by {growth} a day and need {needed} more until their \
         retention ends, but {free} is free; shorten deleted_file_retention, raise trigger.interval, or use a larger disk"
    );
    Some(Warning::new(WarningCode::DiskFilling, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Measures a table with a week of retention. Each file has a size, an age in seconds, and whether it is live.
    fn measure(files: impl IntoIterator<Item = (u64, i64, bool)>) -> Measurement {
        let mut tally = Tally::new(TableVersion(9), Some(7 * DAY_MS), 0);
        for (bytes, age, is_live) in files {
            tally.add(bytes, -age * 1000, is_live);
        }
        tally.finish()
    }

    #[test]
    fn four_minutes_of_a_stream_predict_a_full_disk() {
        let replaced = (0..240).map(|age| (2 * MB, age, false));
        let table = measure(replaced.chain([(140 * MB, 240, true)]));
        let expected = StorageUsage {
            live_bytes: 140 * MB,
            retained_bytes: 480 * MB,
            growth_bytes_per_day: 86_400 * 2 * MB,
        };
        assert_eq!(table.usage, expected);
        let warning = disk_warning(&[table], 100_000 * MB, 0).unwrap();
        assert!(warning.message.contains("within 14 h"), "{warning}");
        assert_eq!(disk_warning(&[table], 1_300_000 * MB, 0), None);
        assert_eq!(disk_warning(&[table], 100_000 * MB, DAY_MS), None);
    }

    #[test]
    fn a_load_is_no_growth_but_a_daily_batch_is() {
        let compacted_load = [(900 * MB, 200, false), (900 * MB, 150, true)];
        assert_eq!(measure(compacted_load).usage.growth_bytes_per_day, 0);
        let daily = (0..5).map(|day| (30 * MB, 600 + day * 86_400, true));
        assert_eq!(measure(daily).usage.growth_bytes_per_day, 30 * MB);
    }

    #[test]
    fn a_table_that_retains_a_whole_period_needs_no_more_space() {
        let table = measure((0..7 * 24).map(|hour| (100 * MB, hour * 3600, false)));
        assert_eq!(disk_warning(&[table], MB, 0), None);
    }

    #[test]
    fn many_files_and_no_commit_postpone_a_listing() {
        let table = measure(std::iter::repeat_n((1, 0, true), 100_000));
        let is_outdated = |version, minutes| {
            table.is_outdated(Some(TableVersion(version)), 0, minutes * MINUTE_MS)
        };
        assert!(!is_outdated(10, 16) && is_outdated(10, 17));
        let small = measure([(1, 0, true)]);
        assert!(small.is_outdated(Some(TableVersion(10)), 0, 1000));
        assert!(!small.is_outdated(Some(TableVersion(9)), 0, 1000));
    }
}
