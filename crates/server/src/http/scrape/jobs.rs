//! The metrics of jobs.

use std::collections::BTreeMap;

use prometheus_client::metrics::counter::ConstCounter;
use tidegate_cluster::metadata::State;

use super::Scrape;
use crate::jobs::waiting::Wait;
use crate::serving::Serving;

/// The most workers that one job can use, because a batch has at most so many merge tasks.
const WORKERS_PER_JOB_MAX: u64 = 256;

impl Scrape {
    /// What a node knows of the work that it coordinates.
    pub(super) fn own_jobs(&mut self, serving: &Serving) {
        let retried_tasks = ConstCounter::new(serving.embedded.options.workers.retried_tasks());
        let help = "Tasks that were repeated because their worker failed or was lost";
        self.registry.register("task_retries", help, retried_tasks);

        let bytes_per_worker = serving.config.cluster.bytes_per_worker.0.max(1);
        let state = serving.embedded.member().state();
        let for_jobs: u64 = serving
            .records()
            .runs()
            .iter()
            .filter(|run| !state.jobs.is_queued(&run.job))
            .map(|run| {
                let listed_bytes = run.source_bytes.get().copied().unwrap_or_default();
                let bytes = listed_bytes.max(run.claim.activity.report().input_bytes);
                bytes
                    .div_ceil(bytes_per_worker)
                    .clamp(1, WORKERS_PER_JOB_MAX)
            })
            .sum();
        // Uploads and pipelines need a first worker too.
        let has_batches = serving.embedded.memory().usage().batches_running > 0;
        let wanted = for_jobs.max(has_batches.into());
        let help = "Workers that this node's jobs and batches could use";
        self.single("workers_wanted", help, wanted as f64);
    }

    /// What the replicated state says of all unfinished jobs.
    pub(super) fn all_jobs(&mut self, state: &State, now_ms: i64) {
        let mut running = 0;
        let mut waiting = BTreeMap::from(Wait::REASONS.map(|reason| (reason, 0)));
        for job in state.jobs.unfinished() {
            match Wait::of(state, job.number) {
                Some(wait) => *waiting.entry(wait.reason()).or_default() += 1,
                None => running += 1,
            }
        }
        self.single("jobs_running", "Jobs that are running", running);
        for (reason, count) in waiting {
            let labels = &[("reason", reason)];
            self.gauge("jobs_waiting", "Jobs that wait", labels, count);
        }
        let turns = state.live_turns();
        let writers = turns
            .filter(|turn| state.turn_before(turn).is_some())
            .count();
        let help = "Jobs, batches and statements that wait for a writer on another node";
        self.single("writers_waiting", help, writers as f64);
        let oldest = state.jobs.unfinished().next();
        let age_ms = oldest.map_or(0, |job| (now_ms - job.request.submitted_ms).max(0));
        let help = "Age of the oldest unfinished job";
        self.single("job_oldest_seconds", help, age_ms as f64 / 1e3);
    }
}
