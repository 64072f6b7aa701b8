//! What follows when a try of a task fails: another try elsewhere, or the end of the job.

use std::collections::BTreeSet;

use tidegate_change::{Code, Error, Result};

use crate::job::activity::Activity;
use crate::job::pool::{CallError, Peer, Pool};

/// A task that has failed on so many workers would fail on all.
const FAILED_WORKERS_MAX: usize = 3;
/// A task that has lost its worker so often may be what kills them.
const LOSSES_MAX: u32 = 64;

/// The failed tries of one task.
#[derive(Debug, Default)]
pub(super) struct FailedTries {
    failed_on: BTreeSet<Peer>,
    losses: u32,
}

impl FailedTries {
    /// Takes the worker of a failed try out of the pool, so that the task can run on another.
    ///
    /// # Errors
    /// The error of the try, if the task must not be repeated.
    pub(super) fn allow_retry(
        &mut self,
        pool: &dyn Pool,
        worker: &Peer,
        failure: CallError,
    ) -> Result<()> {
        let is_lost = !matches!(failure, CallError::Failed(_));
        let error = failure.into_error();
        if !is_lost && !may_come_from_worker(&error) {
            return Err(error);
        }
        let cause = error.duplicate();
        let error = error.context(format!("worker {}", worker.endpoint));
        if is_lost {
            self.losses += 1;
            if self.losses > LOSSES_MAX {
                return Err(error.context("a task lost too many workers"));
            }
            pool.lose(worker, error)?;
        } else {
            self.failed_on.insert(worker.clone());
            if self.failed_on.len() >= FAILED_WORKERS_MAX {
                return Err(error);
            }
            pool.avoid(worker, error)?;
        }
        Activity::note_retry(Some(&worker.endpoint), &cause);
        Ok(())
    }

    /// Reports the workers on which the task failed, now that its success on another shows that they were the cause.
    pub(super) fn succeed_on(self, pool: &dyn Pool, worker: &Peer) {
        for failed in self.failed_on.iter().filter(|failed| *failed != worker) {
            pool.blame(failed);
        }
    }
}

/// Leaves out a worker whose task was overdue, and then finished quickly on another.
pub(super) fn report_hang(pool: &dyn Pool, worker: &Peer) {
    let cause = Error::new(Code::TimedOut, "a task exceeded cluster.task_timeout");
    Activity::note_retry(Some(&worker.endpoint), &cause);
    // If no other worker is left, this one must continue to get tasks.
    let error = cause.context(format!("worker {}", worker.endpoint));
    if pool.avoid(worker, error).is_ok() {
        pool.blame(worker);
    }
}

/// Whether a worker's disk, mounts, credentials or memory can cause an error. The others come from the input or the table.
fn may_come_from_worker(error: &Error) -> bool {
    matches!(
        error.code(),
        Code::Io
            | Code::StorageFull
            | Code::NotFound
            | Code::PermissionDenied
            | Code::ResourceExhausted
            | Code::TimedOut
    )
}
