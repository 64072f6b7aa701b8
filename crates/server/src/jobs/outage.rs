//! Outages: errors that say nothing about a job, so that it waits for their end instead of failing.

use std::io;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::Error;
use tidegate_cluster::metadata::{Job, JobFailure, JobOutage, JobOutcome, State};
use tidegate_engine::batches::Run;
use tidegate_engine::runtime::{pause, within};

use crate::serving::Serving;

/// An error after the job has run for this long belongs to a new outage, with a new deadline.
const RECOVERED_MS: i64 = 10 * 60_000;
/// Outages that get a deadline of their own. A job whose every try fails after hours must end too.
const OUTAGES_MAX: u32 = 5;
/// The pause after a failure to write to the log.
const RECORD_PAUSE: Duration = Duration::from_millis(500);
/// The most of an error that the replicated state holds while a job waits.
const MESSAGE_CHARS_MAX: usize = 1_024;

/// Whether a job should wait after this error. A path that cannot exist gives `IO` too, but stays wrong.
pub(super) fn may_end(error: &Error) -> bool {
    let is_bad_path = |cause: &(dyn std::error::Error + 'static)| {
        let kind = cause.downcast_ref::<io::Error>().map(io::Error::kind);
        matches!(
            kind,
            Some(
                io::ErrorKind::NotADirectory
                    | io::ErrorKind::IsADirectory
                    | io::ErrorKind::AlreadyExists
                    | io::ErrorKind::InvalidFilename
            )
        )
    };
    let mut causes = successors(std::error::Error::source(error), |cause| cause.source());
    error.code().is_outage() && !causes.any(is_bad_path)
}

/// Whether a job was queued behind one that failed at its deadline. Its own first error then belongs to the same outage.
fn follows_failed_job(state: &State, job: &Job) -> bool {
    let mut queue = state.jobs.all().filter(|other| other.shares_queue(job));
    match queue.find_map(|other| other.end.as_ref()) {
        Some((JobOutcome::Failed(failure), end_ms)) => {
            *end_ms >= job.request.submitted_ms && failure.to_error().code().is_outage()
        }
        _ => false,
    }
}

/// Whether this node's jobs wait for the end of an outage.
pub(super) fn is_enabled(serving: &Serving) -> bool {
    serving.config.cluster.job_wait_timeout.ms() > 0
}

/// The outage that keeps a job from running: its own, or that of the job at the head of its queue.
pub(super) fn of_queue<'a>(state: &'a State, job: &Job) -> Option<&'a JobOutage> {
    let job = state.jobs.active(job.number)?;
    let head = state.jobs.first_before(job).unwrap_or(job);
    head.outage.as_deref()
}

/// The deadline of a job's current outage.
#[derive(Debug, Default)]
struct Deadline {
    at_ms: i64,
    outages: u32,
    /// Since when the job runs again; None while it waits.
    resumed_ms: Option<i64>,
}

impl Deadline {
    /// Notes an error, and returns the deadline.
    fn note_error(&mut self, now_ms: i64, timeout_ms: i64) -> i64 {
        let resumed_ms = self.resumed_ms.take();
        let had_recovered = resumed_ms.is_some_and(|since_ms| now_ms - since_ms >= RECOVERED_MS);
        if self.outages == 0 || (had_recovered && self.outages < OUTAGES_MAX) {
            self.outages += 1;
            self.at_ms = now_ms.saturating_add(timeout_ms);
        }
        self.at_ms
    }

    fn note_resumed(&mut self, now_ms: i64) {
        self.resumed_ms.get_or_insert(now_ms);
    }
}

/// Records the outages of a run, so that every node can report them, and fails the job at their deadline. Never returns.
pub(super) async fn follow(serving: &Serving, run: &Run) {
    let clock = &serving.embedded.options.clock;
    let member = serving.embedded.member();
    let timeout_ms = serving.config.cluster.job_wait_timeout.ms();
    let timeout_ms = i64::try_from(timeout_ms).unwrap_or(i64::MAX);
    let mut errors = run.claim.activity.outages();
    let mut deadline = Deadline::default();
    loop {
        let error: Option<Arc<Error>> = errors.borrow_and_update().clone();
        let now_ms = clock.now_ms();
        // Otherwise each job of a queue would wait for the whole timeout in turn, and the queue could grow without limit.
        if error.is_some()
            && deadline.outages == 0
            && member.with_state(|state| follows_failed_job(state, &run.job))
        {
            deadline.note_error(run.job.request.submitted_ms, timeout_ms);
        }
        let outage = error
            .filter(|_| is_enabled(serving))
            .map(|error| JobOutage {
                failure: failure_on(&serving.endpoint, &error),
                failed_ms: now_ms,
                deadline_ms: deadline.note_error(now_ms, timeout_ms),
            });
        let remaining = match &outage {
            Some(outage) => Some(u64::try_from(outage.deadline_ms - now_ms).unwrap_or(0)),
            None => {
                deadline.note_resumed(now_ms);
                None
            }
        };
        // The sender lives as long as the run, so waiting for a change cannot fail.
        match (record(serving, run, outage).await, remaining) {
            (false, _) => pause(RECORD_PAUSE).await,
            (true, None) => drop(errors.changed().await),
            (true, Some(ms)) => {
                let limit = Duration::from_millis(ms).max(RECORD_PAUSE);
                within(limit, errors.changed()).await;
            }
        }
    }
}

/// Records an outage or its end, or the failure of the job if the deadline has passed. Returns false if the log failed.
async fn record(serving: &Serving, run: &Run, outage: Option<JobOutage>) -> bool {
    let coordinator = &serving.embedded.coordinator;
    let is_recorded = serving.embedded.member().with_state(|state| {
        let job = state.jobs.active(run.job.number);
        job.is_some_and(|job| job.outage.is_some())
    });
    let recorded = match outage {
        None if !is_recorded => Ok(()),
        Some(outage) if outage.failed_ms >= outage.deadline_ms => {
            let failure = JobFailure {
                hint: "the job waited for cluster.job_wait_timeout; submit it again".to_owned(),
                ..outage.failure
            };
            let finished = coordinator
                .jobs
                .finish_job(&run.claim, JobOutcome::Failed(failure));
            finished.await.map(drop)
        }
        outage => coordinator.jobs.record_outage(&run.claim, outage).await,
    };
    if let Err(error) = &recorded {
        tracing::debug!(job = run.job.request.id, %error, "failed to record an outage");
    }
    recorded.is_ok()
}

/// The stored form of an error, with the node that met it.
fn failure_on(endpoint: &str, error: &Error) -> JobFailure {
    let mut failure = JobFailure::of(error);
    let message: String = failure.message.chars().take(MESSAGE_CHARS_MAX).collect();
    failure.message = format!("{message} (coordinator {endpoint})");
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn tries_that_fail_soon_share_one_deadline() {
        let mut deadline = Deadline::default();
        assert_eq!(deadline.note_error(0, HOUR_MS), HOUR_MS);
        deadline.note_resumed(RECOVERED_MS);
        assert_eq!(deadline.note_error(RECOVERED_MS + 1, HOUR_MS), HOUR_MS);
        assert_eq!(deadline.note_error(2 * HOUR_MS, HOUR_MS), HOUR_MS);
    }

    #[test]
    fn a_job_that_ran_for_long_gets_a_new_deadline_but_not_for_ever() {
        let mut deadline = Deadline::default();
        let hours: Vec<_> = (1..=7)
            .map(|hour| {
                deadline.note_resumed((hour - 1) * HOUR_MS);
                deadline.note_error(hour * HOUR_MS, HOUR_MS) / HOUR_MS
            })
            .collect();
        assert_eq!(hours, [2, 3, 4, 5, 6, 6, 6]);
    }
}
