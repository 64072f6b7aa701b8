//! This node's task for one stored pipeline: it runs the pipeline, or measures its lag while it is paused.

use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Code, Error, Kind, Result};
use tidegate_cluster::metadata::{NodeId, PipelineChange, PipelineRecord};
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::{Host, backoff, sleep};
use tidegate_stream::run::{Failure, RunOptions};
use tidegate_stream::status;
use tidegate_stream::status::history;
use tokio::task::JoinHandle;

use crate::commands::run::run;
use crate::commands::{notify, watch};
use crate::spec::PipelineSpec;

/// How long a stopped job may take to finish its batch. Then it is abandoned, and the next claim fences it.
const STOP_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long a trigger may take, in addition to two intervals, before the pipeline is reported as stuck.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The period over which load is measured. It also limits how often load can move a pipeline.
const LOAD_WINDOW: Duration = Duration::from_secs(5 * 60);

/// Dropping it stops the pipeline after its current batch.
pub(super) struct Job {
    options: RunOptions,
    task: JoinHandle<()>,
    /// The record's epoch before the job claimed it.
    epoch: u64,
    stopped_at: Option<Duration>,
    /// None unless it runs the pipeline.
    vitals: Option<Vitals>,
}

impl Drop for Job {
    fn drop(&mut self) {
        self.options.stop.cancel();
    }
}

impl Job {
    pub(super) fn start(
        node: &NodeHandle,
        host: &Host,
        name: &str,
        record: &Arc<PipelineRecord>,
    ) -> Self {
        let options = RunOptions {
            definition: record.digest(),
            ..RunOptions::default()
        };
        let spec = PipelineSpec::from_yaml(record.definition.as_deref().unwrap_or_default());
        let running = spec.as_ref().ok().filter(|_| !record.is_paused);
        let vitals =
            running.map(|spec| Vitals::new(spec.trigger.longest_interval(), host.elapsed()));
        let task = Task {
            host: host.clone(),
            name: name.to_owned(),
            record: Arc::clone(record),
            options: options.clone(),
        };
        Self {
            options,
            task: tokio::spawn(task.execute(node.clone(), spec)),
            epoch: record.epoch,
            stopped_at: None,
            vitals,
        }
    }

    /// Whether the pipeline is still assigned to this node, and nothing else has changed its epoch.
    pub(super) fn is_current(&self, record: &PipelineRecord, own: NodeId) -> bool {
        record.assigned == Some(own) && (record.epoch == self.epoch || record.owner == Some(own))
    }

    pub(super) fn stop(&mut self, now: Duration) {
        self.options.stop.cancel();
        self.stopped_at.get_or_insert(now);
    }

    pub(super) fn has_ended(&self, now: Duration) -> bool {
        self.task.is_finished() || self.stopped_at.is_some_and(|at| now > at + STOP_TIMEOUT)
    }

    pub(super) async fn finish(mut self) {
        if let Err(error) = (&mut self.task).await {
            tracing::warn!(%error, "a pipeline task failed during shutdown");
        }
    }

    /// What the cluster should know about the run: that it is stuck, or that its load has changed.
    pub(super) fn report(
        &mut self,
        host: &Host,
        record: &PipelineRecord,
    ) -> Option<PipelineChange> {
        let vitals = self.vitals.as_mut().filter(|_| self.stopped_at.is_none())?;
        let (activity, now) = (&self.options.activity, host.elapsed());
        if vitals.is_stuck(activity.triggers(), now) && record.failure.is_none() {
            let limit = humantime::format_duration(vitals.limit);
            let error = Error::new(Code::TimedOut, format!("no trigger has finished for {limit}"))
                .with_hint("unless a very large batch or a job is writing its tables, check the source, the lake and the owner's log");
            let event = Box::new(history::error(host.now_ms(), None, &Failure::from(&error)));
            let epoch = record.epoch;
            return Some(PipelineChange::Fail { epoch, event });
        }
        let load = vitals.load(activity.take_busy_ms(), record.load.unwrap_or(0));
        load.map(PipelineChange::SetLoad)
    }
}

struct Task {
    host: Host,
    name: String,
    record: Arc<PipelineRecord>,
    options: RunOptions,
}

impl Task {
    async fn execute(self, node: NodeHandle, spec: Result<PipelineSpec>) {
        let (host, options) = (self.host.clone(), self.options.clone());
        let is_paused = self.record.is_paused;
        let work = async move {
            let spec = spec?;
            if !is_paused {
                return run(&host, &spec, options).await.map(drop);
            }
            let watched_host = host.clone();
            let watched_spec = spec.clone();
            let deliveries = options.deliveries.clone();
            let stop = options.stop.clone();
            let watching = async move {
                Box::pin(watch::watch(&watched_host, &watched_spec, &deliveries)).await;
                Ok(())
            };
            // The lag and the retained WAL of a paused pipeline keep growing.
            let guarded = Box::pin(async move { stop.guard(watching).await });
            notify::during(&host, &spec, options, guarded).await
        };
        let Err(error) = node.run(work).await else {
            return;
        };
        if error.code().is_interruption() {
            tracing::debug!(pipeline = self.name, %error, "pipeline stopped");
            return;
        }
        tracing::warn!(pipeline = self.name, %error, "pipeline stopped; restarting it");
        let backing_off = async {
            // An election is no failure of the pipeline, which stays `starting`.
            if let Some(epoch) = self.epoch().filter(|_| error.kind() != Kind::Unavailable) {
                status::report_failure(&self.host, &self.name, epoch, &error).await;
            }
            sleep(backoff(2)).await;
            Ok(())
        };
        // Being stopped only cuts the wait short.
        let _ = self.options.stop.guard(backing_off).await;
    }

    /// The epoch under which this task failed, unless it was fenced since.
    fn epoch(&self) -> Option<u64> {
        let state = self.host.sink.local_state();
        let record = state.pipelines.get(&self.name)?;
        let is_owner = record.owner == Some(self.host.sink.node_id());
        (is_owner || record.epoch == self.record.epoch).then_some(record.epoch)
    }
}

/// Derives a run's health and load from its counters.
struct Vitals {
    limit: Duration,
    /// The number of triggers, and when it last changed.
    progress: (u64, Duration),
    /// The time of the batches in the current window, and when it began.
    window: (u64, Duration),
}

impl Vitals {
    fn new(interval: Duration, now: Duration) -> Self {
        Self {
            limit: TRIGGER_TIMEOUT + Duration::from_secs(2 * interval.as_secs()),
            progress: (0, now),
            window: (0, now),
        }
    }

    fn is_stuck(&mut self, triggers: u64, now: Duration) -> bool {
        if triggers != self.progress.0 {
            self.progress = (triggers, now);
        }
        now > self.progress.1 + self.limit
    }

    /// At the end of a window, the load as a percentage, if it differs clearly from the `known` one.
    fn load(&mut self, busy_ms: u64, known: u32) -> Option<u32> {
        self.window.0 += busy_ms;
        let (busy_ms, start) = self.window;
        // A batch counts when it ends, so a window extends until a trigger has finished.
        let length = self.progress.1.saturating_sub(start);
        if length < LOAD_WINDOW {
            return None;
        }
        self.window = (0, self.progress.1);
        let load = u32::try_from(u128::from(busy_ms) * 100 / length.as_millis()).ok()?;
        (load.abs_diff(known) >= (known / 4).max(10)).then_some(load)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes(count: u64) -> Duration {
        Duration::from_secs(60 * count)
    }

    #[test]
    fn a_slow_schedule_is_not_stuck_until_it_misses_two_triggers() {
        let mut vitals = Vitals::new(minutes(60), minutes(0));
        assert!(!vitals.is_stuck(1, minutes(1)));
        assert!(!vitals.is_stuck(1, minutes(130)));
        assert!(vitals.is_stuck(1, minutes(140)));
        assert!(!vitals.is_stuck(2, minutes(141)));
    }

    #[test]
    fn load_spans_whole_batches_and_is_reported_only_when_it_changes() {
        let mut vitals = Vitals::new(Duration::from_secs(1), minutes(0));
        let mut step = |triggers, busy_minutes: u64, at, known| {
            vitals.is_stuck(triggers, minutes(at));
            vitals.load(busy_minutes * 60_000, known)
        };
        assert_eq!(step(0, 0, 6, 50), None);
        assert_eq!(step(1, 10, 10, 50), Some(100));
        assert_eq!(step(2, 9, 20, 100), None);
        assert_eq!(step(3, 0, 25, 100), Some(0));
    }
}
