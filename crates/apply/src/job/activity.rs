//! What a durable job is doing, for operators. No decision about rows reads it.
//!
//! The code that runs a job is many layers deep, and also runs without a job. It therefore reports to the activity of
//! its task, if that has one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::Error;
use tokio::sync::watch;

/// The retries whose causes are kept.
const RECENT_RETRIES_MAX: usize = 16;

tokio::task_local! {
    static CURRENT: Arc<Activity>;
}

/// The activity of one job on its coordinator.
#[derive(Debug, Default)]
pub struct Activity {
    report: Mutex<ActivityReport>,
    outage: watch::Sender<Option<Arc<Error>>>,
    is_of_job: bool,
}

/// A job's activity at one moment.
#[derive(Clone, Debug, Default)]
pub struct ActivityReport {
    /// The name of the current phase.
    pub phase: &'static str,
    /// The tasks of that phase.
    pub tasks: usize,
    /// Those that have a result.
    pub finished_tasks: usize,
    /// The endpoints of the workers that are running its tasks.
    pub workers: BTreeSet<String>,
    /// What it waits for on its coordinator.
    pub waits_for: Option<WaitCause>,
    /// The number of the job that must finish first, if it waits for its table.
    pub job_ahead: Option<u64>,
    /// The largest input of any step so far.
    pub input_bytes: u64,
    /// Times that the work started again.
    pub restarts: u32,
    /// Times that a task was repeated because of an error.
    pub retried_tasks: u32,
    /// The latest restarts and repeated tasks, oldest first.
    pub recent_retries: VecDeque<Retry>,
}

/// What work can wait for on its coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCause {
    /// Another writer of its table.
    Table,
    /// A share of the node's memory, or one of its turns to run a batch.
    Memory,
    /// The compaction of a backlog of small files.
    Compaction,
}

/// Why a task or the whole work was repeated.
#[derive(Clone, Debug)]
pub struct Retry {
    /// The endpoint of the task's worker; None if the whole work started again.
    pub worker: Option<String>,
    /// The cause.
    pub error: Arc<Error>,
}

impl Activity {
    /// Creates the activity of a recorded job, which waits for the end of an outage instead of failing.
    #[must_use]
    pub fn of_job() -> Self {
        Self {
            is_of_job: true,
            ..Self::default()
        }
    }

    /// Creates the activity of a step that reports its outages to this one, but not its progress.
    #[must_use]
    pub fn for_step(&self) -> Self {
        Self {
            report: Mutex::default(),
            outage: self.outage.clone(),
            is_of_job: self.is_of_job,
        }
    }

    /// Whether the work belongs to a recorded job.
    #[must_use]
    pub fn is_of_job(&self) -> bool {
        self.is_of_job
    }

    /// Runs work that reports to this activity.
    pub fn scope<F: Future>(self: Arc<Self>, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    /// The activity of the calling task.
    #[must_use]
    pub fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// What the job is doing now.
    #[must_use]
    pub fn report(&self) -> ActivityReport {
        self.locked().clone()
    }

    /// Sets the error whose end the job waits for, or None once it continues.
    pub fn set_outage(&self, error: Option<Error>) {
        self.outage.send_if_modified(|outage| {
            let is_changed = outage.is_some() || error.is_some();
            *outage = error.map(Arc::new);
            is_changed
        });
    }

    /// Follows [`Self::set_outage`].
    #[must_use]
    pub fn outages(&self) -> watch::Receiver<Option<Arc<Error>>> {
        self.outage.subscribe()
    }

    /// Reports that the calling task's job starts a phase.
    pub fn begin_phase(phase: &'static str, tasks: usize) {
        Self::update(|report| {
            report.phase = phase;
            report.tasks = tasks;
            report.finished_tasks = 0;
            report.workers.clear();
        });
    }

    /// Reports that the calling task's job waits, until `wait` completes or is dropped.
    pub async fn wait_for<T>(cause: WaitCause, wait: impl Future<Output = T>) -> T {
        struct Waiting(Arc<Activity>);

        impl Drop for Waiting {
            fn drop(&mut self) {
                let mut report = self.0.locked();
                report.waits_for = None;
                report.job_ahead = None;
            }
        }

        Self::update(|report| report.waits_for = Some(cause));
        let _waiting = Self::current().map(Waiting);
        wait.await
    }

    /// Reports the job that the current [`Self::wait_for`] waits for.
    pub fn note_job_ahead(job: u64) {
        Self::update(|report| report.job_ahead = Some(job));
    }

    /// Reports the size of a step's input.
    pub fn note_input(bytes: u64) {
        Self::update(|report| report.input_bytes = report.input_bytes.max(bytes));
    }

    /// Reports that a worker's task is repeated, or without a worker that the whole work is.
    pub fn note_retry(worker: Option<&str>, error: &Error) {
        Self::update(|report| {
            if worker.is_some() {
                report.retried_tasks += 1;
            } else {
                report.restarts += 1;
            }
            if report.recent_retries.len() == RECENT_RETRIES_MAX {
                report.recent_retries.pop_front();
            }
            report.recent_retries.push_back(Retry {
                worker: worker.map(str::to_owned),
                error: Arc::new(error.duplicate()),
            });
        });
    }

    pub(super) fn note_finished_task() {
        Self::update(|report| report.finished_tasks += 1);
    }

    pub(super) fn note_workers<'a>(endpoints: impl Iterator<Item = &'a String>) {
        Self::update(|report| report.workers = endpoints.cloned().collect());
    }

    fn update(change: impl FnOnce(&mut ActivityReport)) {
        if let Some(activity) = Self::current() {
            change(&mut activity.locked());
        }
    }

    fn locked(&self) -> MutexGuard<'_, ActivityReport> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_change::Code;

    use super::*;

    #[tokio::test]
    async fn all_retries_are_counted_and_only_the_latest_are_kept() {
        let activity = Arc::new(Activity::default());
        let work = async {
            for number in 0..20 {
                let error = Error::new(Code::Io, number.to_string());
                Activity::note_retry(Some("http://a:1"), &error);
            }
            Activity::note_retry(None, &Error::new(Code::Unavailable, "last"));
        };
        Arc::clone(&activity).scope(work).await;
        Activity::note_retry(None, &Error::internal("outside the job"));

        let report = activity.report();
        assert_eq!((report.retried_tasks, report.restarts), (20, 1));
        assert_eq!(report.recent_retries.len(), RECENT_RETRIES_MAX);
        assert_eq!(report.recent_retries[0].error.to_string(), "5");
    }
}
