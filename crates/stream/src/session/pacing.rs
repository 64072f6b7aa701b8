//! Spaces commits by their cost, or warns of that cost if the pipeline has no `trigger.max_interval`.
//!
//! A commit replaces the whole deletion vector of each file that it touches, however few rows it changes. One that
//! writes 120 MB of vectors and log in 4 objects is followed by an interval of 31 seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::outcome::CommitOverhead;
use tidegate_change::{BatchResult, Result, Warning, WarningCode};
use tidegate_cluster::metadata::{CommitRequests, PipelineChange};

use super::Session;
use crate::host::FLOW_PREFIX;
use crate::spec::Trigger;

/// The warning needs a wait of more than this many intervals, so that pacing saves most of the cost.
const WARNING_INTERVALS: u32 = 5;
/// A measurement spans at least this time and this many commits, so that a burst is not extrapolated to a day.
const WINDOW_MIN: Duration = Duration::from_secs(60);
const WINDOW_COMMITS_MIN: u32 = 10;
/// How often a waiting pipeline looks for requests to commit.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The recent costs of a pipeline's tables.
#[derive(Default)]
pub(super) struct Pacer {
    /// The wait after each table's latest commit, if it exceeds the interval.
    waits: BTreeMap<String, Wait>,
    windows: BTreeMap<String, CostWindow>,
    /// The requests to commit, as of the start of the current batch.
    pub(super) requests: Option<CommitRequests>,
    /// Tells the engine that the pipeline runs.
    run: Arc<()>,
}

struct Wait {
    length: Duration,
    /// A table that misses two triggers is quiet, and no longer delays the others.
    expires: Duration,
}

/// The sums of a table's commits after `start`.
#[derive(Default)]
struct CostWindow {
    start: Duration,
    commits: u32,
    bytes: u64,
    wait: Duration,
}

impl Pacer {
    fn interval(&self, trigger: Trigger, now: Duration) -> Duration {
        let current = self.waits.values().filter(|wait| now < wait.expires);
        let longest = current.map(|wait| wait.length).max().unwrap_or_default();
        longest.max(trigger.interval)
    }

    fn note_commit(
        &mut self,
        table: &str,
        overhead: CommitOverhead,
        trigger: Trigger,
        now: Duration,
    ) {
        let length = CommitOverhead::paced_interval(overhead).min(trigger.longest_interval());
        if length > trigger.interval {
            let expires = now + 2 * length;
            self.waits
                .insert(table.to_owned(), Wait { length, expires });
        } else {
            self.waits.remove(table);
        }
    }

    /// Adds a commit to its table's window. Returns a warning if that completes an expensive one.
    fn measure(
        &mut self,
        table: &str,
        overhead: CommitOverhead,
        trigger: Trigger,
        now: Duration,
    ) -> Option<Warning> {
        let empty = CostWindow {
            start: now,
            ..CostWindow::default()
        };
        let Some(window) = self.windows.get_mut(table) else {
            self.windows.insert(table.to_owned(), empty);
            return None;
        };
        window.commits += 1;
        window.bytes += overhead.bytes;
        window.wait += CommitOverhead::paced_interval(overhead);
        let elapsed = now.saturating_sub(window.start);
        if elapsed < WINDOW_MIN || window.commits < WINDOW_COMMITS_MIN {
            return None;
        }
        std::mem::replace(window, empty).warning(table, trigger.interval, elapsed)
    }
}

impl CostWindow {
    fn warning(&self, table: &str, interval: Duration, elapsed: Duration) -> Option<Warning> {
        let mean_wait = self.wait / self.commits;
        // The cost of a small table is its requests, which are the expected price of its interval.
        let is_small = self.bytes / u64::from(self.commits) < CommitOverhead::BYTES_PER_OBJECT;
        let commits_rarely = self.wait <= elapsed;
        if is_small || commits_rarely || mean_wait <= WARNING_INTERVALS * interval {
            return None;
        }
        let daily_gb = self.bytes as f64 / elapsed.as_secs_f64() * 86_400.0 / 1e9;
        let seconds = mean_wait.as_secs_f64().ceil();
        let message = format!(
            "table {table}: its commits write {daily_gb:.0} GB of deletion vectors and log a day; to commit less often, set \
             trigger.max_interval (--max-interval for `tidegate mirror`) to {seconds}s or more"
        );
        Some(Warning::new(WarningCode::CostlyCommits, message))
    }
}

impl Session {
    /// The current time between two triggers: `trigger.interval`, or more after an expensive commit unless
    /// something waits for the next one.
    pub fn interval(&self) -> Duration {
        let trigger = self.spec.trigger;
        if trigger.is_paced()
            && self
                .host
                .sink
                .tables()
                .is_commit_requested(self.spec.name())
        {
            return trigger.shortest_interval();
        }
        self.pacer.interval(trigger, self.host.elapsed())
    }

    /// Reports that the batch of the last refresh has ended, to those who requested its commit.
    pub async fn answer_requests(&mut self) -> Result<()> {
        let requests = self.pacer.requests;
        if requests.is_some_and(|requests| !requests.is_open(requests.made)) {
            return Ok(());
        }
        self.set_pacing(Some(requests.unwrap_or_default().made))
            .await
    }

    pub(super) async fn set_pacing(&mut self, answered: Option<u64>) -> Result<()> {
        let sink = &self.host.sink;
        if self.spec.trigger.is_paced() && !self.options.once {
            sink.tables()
                .note_paced_run(self.spec.name(), &self.pacer.run);
            let change = PipelineChange::SetPacing {
                epoch: self.epoch,
                answered,
            };
            sink.change(self.spec.name(), change).await?;
        }
        Ok(())
    }

    /// Ends a batch that began at some time, and waits for the next trigger.
    pub async fn wait_for_trigger(&mut self, began: Duration) -> Result<()> {
        self.answer_requests().await?;
        loop {
            let left = (began + self.interval()).saturating_sub(self.host.elapsed());
            if left <= CHECK_INTERVAL || !self.spec.trigger.is_paced() {
                return self.wait(left).await;
            }
            self.wait(CHECK_INTERVAL).await?;
        }
    }

    /// Takes the cost of a batch into account.
    pub(super) fn pace(&mut self, results: &[BatchResult]) {
        if self.options.once {
            return;
        }
        let trigger = self.spec.trigger;
        let now = self.host.elapsed();
        // A flow has no trigger settings, so it could not follow the advice.
        let is_flow = self.spec.name().starts_with(FLOW_PREFIX);
        if trigger.is_paced() {
            // Kafka's next batch is already being read, under this interval.
            let earlier = self.pacer.interval(trigger, now);
            self.pacer.waits.retain(|_, wait| now < wait.expires);
            for result in results {
                self.pacer
                    .note_commit(&result.table, result.overhead, trigger, now);
            }
            let interval = earlier.max(self.pacer.interval(trigger, now));
            self.checkpoint.paced_interval_ms = Some(interval.as_millis() as u64);
        } else if trigger.max_interval.is_none() && !is_flow {
            for result in results {
                if let Some(warning) =
                    self.pacer
                        .measure(&result.table, result.overhead, trigger, now)
                {
                    self.warn_of_cost(&warning);
                }
            }
        }
    }

    /// One warning is enough, because the setting applies to all tables.
    fn warn_of_cost(&mut self, warning: &Warning) {
        let known = self.checkpoint.warnings.clone().into_vec();
        if !known
            .iter()
            .any(|lasting| lasting.warning.is(WarningCode::CostlyCommits))
        {
            self.record(warning);
        }
    }

    /// Forgets the costs that were measured under other trigger settings.
    pub(super) fn restart_pacing(&mut self) {
        self.pacer = Pacer::default();
        self.clear_obsolete_pacing();
    }

    /// Removes what a run with other trigger settings left in the checkpoint.
    pub(super) fn clear_obsolete_pacing(&mut self) {
        if !self.spec.trigger.is_paced() {
            self.checkpoint.paced_interval_ms = None;
        }
        if self.spec.trigger.max_interval.is_some() {
            self.checkpoint
                .warnings
                .withdraw_if(|warning| warning.is(WarningCode::CostlyCommits));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    #[test]
    fn the_costliest_active_table_sets_the_interval_within_its_bounds() {
        let trigger = Trigger {
            max_interval: Some(Duration::from_secs(60)),
            ..Trigger::default()
        };
        let mut pacer = Pacer::default();
        for (second, table, bytes, expected) in [
            (0, "small", 0, 1),
            (1, "large", 120 * MB, 31),
            (32, "small", 0, 31),
            (63, "small", 0, 1),
            (64, "large", 1_000 * MB, 60),
            (124, "large", 0, 1),
        ] {
            let now = Duration::from_secs(second);
            pacer.note_commit(table, CommitOverhead::new(bytes, 4), trigger, now);
            assert_eq!(
                pacer.interval(trigger, now),
                Duration::from_secs(expected),
                "at {second} s"
            );
        }
    }

    /// The first warning during ten minutes of equal commits.
    fn first_warning(
        overhead: CommitOverhead,
        interval_ms: u64,
        period_ms: usize,
    ) -> Option<Warning> {
        let trigger = Trigger {
            interval: Duration::from_millis(interval_ms),
            ..Trigger::default()
        };
        let mut pacer = Pacer::default();
        let mut times = (0..=600_000).step_by(period_ms).map(Duration::from_millis);
        times.find_map(|now| pacer.measure("orders", overhead, trigger, now))
    }

    #[test]
    fn downloads_lengthen_the_wait() {
        let mut overhead = CommitOverhead::new(0, 4);
        overhead.downloaded_bytes = 200 * MB;
        assert_eq!(
            CommitOverhead::paced_interval(overhead),
            Duration::from_secs(6)
        );
    }

    #[test]
    fn the_warning_has_the_measured_rate_and_the_setting() {
        // 43,200 commits a day.
        let message = first_warning(CommitOverhead::new(125 * MB, 4), 1_000, 2_000)
            .unwrap()
            .message;
        assert!(message.contains("write 5400 GB"), "{message}");
        assert!(
            message.contains("trigger.max_interval") && message.contains("33s"),
            "{message}"
        );
    }

    #[test]
    fn small_tables_and_rare_commits_get_no_warning() {
        for (bytes, objects, interval_ms, period_ms) in [
            (20_000, 4, 1_000, 1_000),
            (20_000, 4, 10, 20),
            (90_000, 100, 1_000, 1_000),
            (2 * MB, 4, 1_000, 1_000),
            (125 * MB, 4, 10_000, 10_000),
            (125 * MB, 4, 1_000, 40_000),
        ] {
            let overhead = CommitOverhead::new(bytes, objects);
            assert_eq!(
                first_warning(overhead, interval_ms, period_ms),
                None,
                "{overhead:?}"
            );
        }
    }
}
