//! Decides when a running pipeline verifies a table.
//!
//! Providers bill the bytes that leave a database, so the tables share a daily allowance. A table that needs less than
//! an equal share keeps its interval, and the others divide the rest. With 50 MB a day, three tables of 5 MB are each
//! verified every 7.2 hours.

use std::time::Duration;

use tidegate_stream::spec::VerifySpec;

use crate::progress::DatabaseTableProgress;

const DEFAULT_BUDGET: f64 = 0.01;
/// The default interval grows with the work, so that the load on the database, the network and the lake does not.
const INTERVAL_PER_TABLE_MS: u64 = 5_000;
const INTERVAL_PER_ROW_MS: u64 = 10;
const INTERVAL_MIN: Duration = Duration::from_secs(30);
const INTERVAL_MAX: Duration = Duration::from_secs(24 * 3_600);
const DAY_MS: u64 = 24 * 3_600_000;
/// This is 1.5 GB a month, which fits in the 5 GB of common free plans.
const DEFAULT_BYTES_PER_DAY: u64 = 50_000_000;
/// A comparison that failed is repeated after this long, unless the interval is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// These exceed the mirror's interval between two readings of the catalog, which grows with its tables.
const CONFIRMATION_DELAY_MS: u64 = 6_000;
const CONFIRMATION_DELAY_PER_TABLE_MS: u64 = 20;
const CONFIRMATION_DELAY_MAX: Duration = Duration::from_secs(36);

#[derive(Clone, Copy, Debug)]
pub(super) struct Policy {
    /// Whether tables are verified without a request.
    pub(super) is_enabled: bool,
    pub(super) settings: VerifySpec,
    /// Whether the run ends when it has caught up, and verifies only then.
    pub(super) is_single_run: bool,
}

/// How the other tables of a mirror affect a table's interval.
#[derive(Clone, Copy, Debug)]
pub(super) struct MirrorLoad {
    source_tables: usize,
    /// The bytes a day that one table may read; none if no table needs to back off.
    share: Option<u64>,
}

/// The highest share that keeps the sum of the demands within a total; none if they all fit.
fn fair_share(mut demands: Vec<u64>, mut total: u64) -> Option<u64> {
    demands.sort_unstable();
    for (served, demand) in demands.iter().enumerate() {
        let share = total / (demands.len() - served) as u64;
        if *demand > share {
            return Some(share);
        }
        total -= demand;
    }
    None
}

/// Divides a pass's bytes times a day. This turns an interval in milliseconds into bytes a day, and the reverse.
fn per_day(pass_bytes: u64, divisor: u128) -> u64 {
    let quotient = u128::from(pass_bytes) * u128::from(DAY_MS) / divisor.max(1);
    u64::try_from(quotient).unwrap_or(u64::MAX)
}

fn has_status(table: &DatabaseTableProgress, status: &str) -> bool {
    table
        .verification
        .as_ref()
        .is_some_and(|latest| latest.status == status)
}

impl Policy {
    /// The policy of a pipeline that keeps running.
    pub(super) fn new(section: Option<VerifySpec>) -> Self {
        let settings = section.unwrap_or_default();
        Self {
            is_enabled: settings.enabled != Some(false),
            settings,
            is_single_run: false,
        }
    }

    /// Schedules a table that an earlier release mirrored. An upgrade adds no load at first, except to repair a table.
    pub(super) fn take_over(self, table: &mut DatabaseTableProgress, now_ms: i64) {
        let delay = self
            .settings
            .interval
            .map_or(INTERVAL_MAX, |interval| interval.min(INTERVAL_MAX));
        if table.verification.is_none() || has_status(table, "skipped") {
            table.verify.due_ms = Some(now_ms + delay.as_millis() as i64);
        } else if has_status(table, "different") && self.settings.repairs() {
            table.verify.due_ms = Some(now_ms);
        }
        table.verify.may_be_archive = !has_status(table, "equal");
        table.verify.copied_ms = Some(now_ms);
        // That release did not record the ranges that differ.
        table.verify.pass = None;
    }

    /// The fraction of the time that may be spent in the database. A default would break an explicit interval.
    /// A single run never pauses, and ends instead.
    pub(super) fn budget(self) -> Option<f64> {
        let default = self.settings.interval.is_none().then_some(DEFAULT_BUDGET);
        self.settings
            .budget
            .or(default)
            .filter(|_| !self.is_single_run)
    }

    /// The wait before a difference or failure is checked again. The mirror may not have noticed DDL yet,
    /// unless it is a single run, which reads the catalog whenever it catches up.
    pub(super) fn confirmation_delay(self, tables: usize) -> Duration {
        if self.is_single_run {
            return Duration::ZERO;
        }
        let delay = Duration::from_millis(
            CONFIRMATION_DELAY_MS + CONFIRMATION_DELAY_PER_TABLE_MS * tables as u64,
        );
        delay
            .min(CONFIRMATION_DELAY_MAX)
            .min(self.settings.interval.unwrap_or(Duration::MAX))
    }

    /// Divides the daily bytes among the tables that can be verified.
    pub(super) fn load(
        self,
        tables: &[&DatabaseTableProgress],
        source_tables: usize,
    ) -> MirrorLoad {
        let settings = self.settings;
        let is_tuned = settings.interval.is_some() || settings.budget.is_some();
        // A new mirror keeps its short intervals until it has used one day's bytes.
        let used: u64 = tables.iter().map(|table| table.verify.total_bytes).sum();
        let default = (!is_tuned && used > DEFAULT_BYTES_PER_DAY).then_some(DEFAULT_BYTES_PER_DAY);
        let limit = settings.max_bytes_per_day.map(|bytes| bytes.0).or(default);
        let demands = tables.iter().map(|table| {
            let interval = self.shortest_interval(table, source_tables);
            per_day(table.verify.pass_bytes, interval.as_millis())
        });
        MirrorLoad {
            source_tables,
            share: limit.and_then(|limit| fair_share(demands.collect(), limit)),
        }
    }

    /// Whether a table that has read so much in the last day is still within an equal share of the daily bytes.
    pub(super) fn affords_extra_pass(self, daily_bytes: u64, tables: usize) -> bool {
        let limit = self.settings.max_bytes_per_day;
        daily_bytes < limit.map_or(DEFAULT_BYTES_PER_DAY, |bytes| bytes.0) / tables.max(1) as u64
    }

    fn shortest_interval(self, table: &DatabaseTableProgress, source_tables: usize) -> Duration {
        let work_ms =
            INTERVAL_PER_TABLE_MS * source_tables as u64 + INTERVAL_PER_ROW_MS * table.verify.rows;
        let default = Duration::from_millis(work_ms).clamp(INTERVAL_MIN, INTERVAL_MAX);
        let interval = self.settings.interval.unwrap_or(default);
        if table.verify.has_long_read && self.settings.interval.is_none() {
            INTERVAL_MAX
        } else if has_status(table, "failed") {
            interval.min(RETRY_INTERVAL)
        } else {
            interval
        }
    }

    fn interval(self, table: &DatabaseTableProgress, load: MirrorLoad) -> Duration {
        let shortest = self.shortest_interval(table, load.source_tables);
        let Some(share) = load.share else {
            return shortest;
        };
        let affordable = Duration::from_millis(per_day(table.verify.pass_bytes, share.into()));
        if self.settings.max_bytes_per_day.is_some() {
            shortest.max(affordable)
        } else if has_status(table, "failed")
            || (has_status(table, "different") && !self.settings.repairs())
        {
            shortest
        } else {
            shortest.max(affordable.min(INTERVAL_MAX))
        }
    }

    /// Whether a table is due without a request. An unfinished pass always is, and so is the first of a running mirror.
    pub(super) fn is_due(
        self,
        table: &DatabaseTableProgress,
        load: MirrorLoad,
        now_ms: i64,
    ) -> bool {
        let state = &table.verify;
        if !self.is_enabled || state.pass.is_some() {
            return self.is_enabled;
        }
        if let Some(due_ms) = state.due_ms {
            return due_ms <= now_ms;
        }
        let verified_ms = table.verification.as_ref().map(|latest| latest.time_ms);
        let copied_ms = state.copied_ms.filter(|_| self.is_single_run);
        verified_ms.max(copied_ms).is_none_or(|latest_ms| {
            Duration::from_millis(now_ms.abs_diff(latest_ms)) >= self.interval(table, load)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::Verification;

    #[test]
    fn an_explicit_interval_has_no_default_budget() {
        let hourly = VerifySpec {
            interval: Some(Duration::from_secs(3_600)),
            ..VerifySpec::default()
        };
        assert_eq!(Policy::new(None).budget(), Some(0.01));
        assert_eq!(Policy::new(Some(hourly)).budget(), None);
    }

    #[test]
    fn extra_passes_stay_within_the_daily_bytes() {
        assert!(Policy::new(None).affords_extra_pass(4_000_000, 10));
        assert!(!Policy::new(None).affords_extra_pass(5_000_000, 10));
    }

    /// The second in which a table is first due.
    fn first_due(policy: Policy, table: &DatabaseTableProgress) -> Option<i64> {
        let load = policy.load(&[table], 1);
        (0..100_000).find(|seconds| policy.is_due(table, load, seconds * 1_000))
    }

    #[test]
    fn only_a_single_run_counts_a_copy_as_a_pass() {
        let mut table = DatabaseTableProgress::default();
        table.verify.note_copy(None, 100_000, 0);
        let single_run = Policy {
            is_single_run: true,
            ..Policy::new(None)
        };
        assert_eq!(first_due(single_run, &table), Some(1_005));
        assert_eq!(first_due(Policy::new(None), &table), Some(0));
    }

    #[test]
    fn an_upgrade_waits_a_day_unless_the_table_was_compared() {
        for (status, seconds, may_be_archive) in [
            (None, 86_400, true),
            (Some("skipped"), 86_400, true),
            (Some("different"), 0, true),
            (Some("equal"), 30, false),
        ] {
            let mut table = DatabaseTableProgress {
                verification: status.map(|status| Verification {
                    status: status.to_owned(),
                    ..Verification::default()
                }),
                ..DatabaseTableProgress::default()
            };
            Policy::new(None).take_over(&mut table, 0);
            assert_eq!(first_due(Policy::new(None), &table), Some(seconds));
            assert_eq!(table.verify.may_be_archive, may_be_archive);
        }
    }

    #[test]
    fn a_large_table_without_ranges_has_the_longest_interval() {
        let mut table = DatabaseTableProgress {
            verification: Some(Verification::default()),
            ..DatabaseTableProgress::default()
        };
        table.verify.has_long_read = true;
        assert_eq!(first_due(Policy::new(None), &table), Some(86_400));
    }

    #[test]
    fn the_default_interval_grows_with_rows_and_tables_up_to_a_day() {
        let seconds = |status: &str, tables, rows| {
            let mut table = DatabaseTableProgress::default();
            table.verify.rows = rows;
            table.verification = Some(Verification {
                status: status.to_owned(),
                ..Verification::default()
            });
            let policy = Policy::new(None);
            let load = policy.load(&[&table], tables);
            (0..100_000).find(|seconds| policy.is_due(&table, load, seconds * 1_000))
        };
        assert_eq!(seconds("equal", 1, 10), Some(30));
        assert_eq!(seconds("equal", 100, 100_000), Some(1_500));
        assert_eq!(seconds("equal", 1, 1_000_000_000), Some(86_400));
        assert_eq!(seconds("failed", 1, 1_000_000_000), Some(900));
    }

    /// The intervals in seconds of tables with these sizes, after ten passes.
    fn intervals(settings: &str, status: &str, sizes: &[u64]) -> Vec<u64> {
        let policy = Policy::new(Some(serde_json::from_str(settings).unwrap()));
        let tables = Vec::from_iter(sizes.iter().map(|bytes| {
            let mut table = DatabaseTableProgress::default();
            table.verify.pass_bytes = *bytes;
            table.verify.total_bytes = 10 * bytes;
            table.verification = Some(Verification {
                status: status.to_owned(),
                ..Verification::default()
            });
            table
        }));
        let load = policy.load(&Vec::from_iter(&tables), tables.len());
        assert!(policy.is_due(&DatabaseTableProgress::default(), load, 0));
        Vec::from_iter(
            tables
                .iter()
                .map(|table| policy.interval(table, load).as_secs()),
        )
    }

    #[test]
    fn tables_back_off_beyond_50_mb_a_day() {
        assert_eq!(intervals("{}", "equal", &[4_000_000]), [30]);
        assert_eq!(intervals("{}", "equal", &[5_000_000; 3]), [25_920; 3]);
        assert_eq!(intervals("{}", "equal", &[1 << 40, 3_000]), [86_400, 30]);
        assert_eq!(intervals("{}", "different", &[1 << 30]), [86_400]);
        assert_eq!(
            intervals(r#"{"repair": true}"#, "equal", &[1 << 30]),
            [86_400]
        );
        assert_eq!(
            intervals(r#"{"repair": false}"#, "different", &[1 << 30]),
            [30]
        );
        for settings in [r#"{"interval": "30s"}"#, r#"{"budget": 0.01}"#] {
            assert_eq!(intervals(settings, "equal", &[1 << 30]), [30]);
        }
    }

    #[test]
    fn an_explicit_limit_overrides_the_interval_and_the_maximum() {
        let settings = r#"{"max_bytes_per_day": "1MB", "interval": "1m"}"#;
        for status in ["equal", "different"] {
            assert_eq!(intervals(settings, status, &[3_000_000]), [3 * 86_400]);
        }
        assert_eq!(intervals(settings, "equal", &[100]), [60]);
    }
}
