//! Gives the maintenance of a divided table its turns among large batches that arrive without pause.
//!
//! A batch job works on a branch, beside which no long compaction starts or commits. Such a compaction therefore queues
//! with the batch jobs. Its tasks also yield the processor to batches, so batches pause once it has fallen behind.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, join, select};
use tidegate_apply::compaction;
use tidegate_change::Result;
use tokio::sync::OwnedMutexGuard;

use super::Compactor;
use crate::coordinator::access::locks::TableLocks;
use crate::coordinator::writers::writer::Writer;
use crate::metadata::TableId;

/// How often a running compaction checks whether it is behind. Shorter jobs never delay a batch.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause of a batch, so that a hanging task cannot stop the stream.
const PAUSE_MAX: Duration = Duration::from_secs(60);

impl Compactor {
    /// Waits until this node's batch job has ended, and keeps the next one from starting.
    pub(crate) async fn between_batch_jobs(&self, id: &TableId) -> Option<OwnedMutexGuard<()>> {
        // A drop holds this lock while it waits for the caller.
        if self.writers.background.turns(id).is_stopping() {
            return None;
        }
        Some(self.writers.job_locks.of(id).lock_owned().await)
    }

    /// The same, but only if a job works on a branch. The writer holds the table's lock before and after.
    pub(crate) async fn follow_batch_job(
        &self,
        id: &TableId,
        writer: &mut Writer<'_>,
    ) -> Result<Option<OwnedMutexGuard<()>>> {
        if self.cluster.known_state().open_branch(id).is_none() {
            return Ok(None);
        }
        writer.pause().await;
        let between_jobs = self.between_batch_jobs(id).await;
        writer.relock().await?;
        Ok(between_jobs)
    }

    /// Whether batches have passed an unfinished job, which will replay them on an earlier version.
    pub(crate) fn has_passed_job(&self, id: &TableId) -> bool {
        let state = self.cluster.known_state();
        let mut jobs = state.writing_jobs(id);
        jobs.any(|job| job.order.first_passed.is_some())
    }

    /// Runs the tasks of a compaction. While the table has a backlog, they get up to half of the time to themselves.
    pub(crate) async fn with_back_pressure<T>(
        &self,
        id: &TableId,
        tasks: impl Future<Output = T>,
    ) -> T {
        let pausing = pin!(join(
            self.pause_holders(id, &self.writers.job_locks),
            self.pause_holders(id, &self.writers.locks),
        ));
        let tasks = pin!(tasks);
        match select(tasks, pausing).await {
            Either::Left((result, _)) => result,
            Either::Right(((never, _), _)) => match never {},
        }
    }

    /// Holds a lock for as long as it had to wait for it, so that small batches hardly notice.
    async fn pause_holders(&self, id: &TableId, locks: &TableLocks) -> Infallible {
        loop {
            pause(CHECK_INTERVAL).await;
            match Box::pin(self.has_backlog(id)).await {
                Ok(true) => {
                    let asked_ns = self.cluster.clock.monotonic_ns();
                    let _held = locks.of(id).lock_owned().await;
                    let waited_ns = self.cluster.clock.monotonic_ns().saturating_sub(asked_ns);
                    pause(Duration::from_nanos(waited_ns).min(PAUSE_MAX)).await;
                }
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(table = %id, %error, "failed to measure the compaction backlog");
                }
            }
        }
    }

    async fn has_backlog(&self, id: &TableId) -> Result<bool> {
        let table = self.cluster.known_table(id).await?;
        let snapshot = self.cluster.head_snapshot(id, &table).await?;
        compaction::has_backlog(&snapshot)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "pacing decides nothing about a job's result"
)]
async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}
