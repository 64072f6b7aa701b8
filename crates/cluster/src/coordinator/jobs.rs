//! Submits, claims, cancels and finishes [jobs](crate::metadata::Jobs).

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_apply::job::Activity;
use tidegate_change::{Code, Error, Result};

use super::ClusterAccess;
use crate::Cancellation;
use crate::metadata::{
    Entry, Epoch, Job, JobChange, JobFailure, JobNumber, JobOutage, JobOutcome, JobRequest,
    Outcome, Refusal, State, TableId,
};

/// One owner's run of a job.
#[derive(Clone, Debug)]
pub struct JobRun {
    /// The job.
    pub job: JobNumber,
    /// The owner.
    pub owner: Epoch,
    /// Stops the work early. Only the replicated state decides whether it commits.
    pub cancellation: Cancellation,
    /// What it is doing.
    pub activity: Arc<Activity>,
}

impl JobRun {
    /// A run that has not started.
    #[must_use]
    pub fn new(job: JobNumber, owner: Epoch) -> Self {
        Self {
            job,
            owner,
            cancellation: Cancellation::default(),
            activity: Arc::new(Activity::of_job()),
        }
    }

    /// Whether the job has another owner, or has ended without a commit.
    #[must_use]
    pub fn is_lost(&self, state: &State) -> bool {
        match state.jobs.get(self.job) {
            Some(job) if job.end.is_none() => {
                job.owner != Some(self.owner) || !state.is_current(&self.owner)
            }
            job => !matches!(
                job.and_then(|job| job.outcome()),
                Some(JobOutcome::Committed { .. })
            ),
        }
    }
}

/// Records jobs and their owners in the metadata log.
#[derive(Debug)]
pub struct JobRegistry {
    pub(super) cluster: Arc<ClusterAccess>,
}

impl JobRegistry {
    /// Records a job that this coordinator owns. Returns it, or the earlier job that stands for it.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`, `TABLE_NOT_FOUND`, or a failure of the log.
    pub fn submit_job(&self, request: JobRequest) -> BoxFuture<'_, Result<Arc<Job>>> {
        Box::pin(async move {
            let (table, request) = (request.table_name.clone(), Box::new(request));
            let owner = self.cluster.live_epoch().await?;
            match self
                .change_job(JobChange::Submit { request, owner })
                .await?
            {
                Outcome::Job(number) => self.job(number).await,
                Outcome::Refused(refusal) => Err(refusal.into_error(&table)),
                _ => Err(Error::internal("a job was not recorded")),
            }
        })
    }

    /// A job as the cluster has it now.
    ///
    /// # Errors
    /// `NOT_FOUND` if it is no longer retained, or a failure of the log.
    pub fn job(&self, number: JobNumber) -> BoxFuture<'_, Result<Arc<Job>>> {
        Box::pin(async move {
            let job = self.cluster.state().await?.jobs.get(number).cloned();
            job.ok_or_else(|| Error::new(Code::NotFound, "the job is no longer retained"))
        })
    }

    /// A run of a job that this coordinator owns or can claim; None if it has finished or has another live owner.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn claim_job<'a>(&'a self, job: &'a Job) -> BoxFuture<'a, Result<Option<JobRun>>> {
        Box::pin(async move {
            let owner = self.cluster.live_epoch().await?;
            let claim = JobChange::Claim {
                job: job.number,
                owner,
            };
            let is_own = job.owner == Some(owner) || self.change_job(claim).await? == Outcome::Done;
            Ok(is_own.then(|| JobRun::new(job.number, owner)))
        })
    }

    /// Gives up this coordinator's jobs, so that another takes them at once.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn release_jobs(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let held = *self.cluster.right.0.lock().await;
            match held {
                Some(owner) => self.change_job(JobChange::Release(owner)).await.map(drop),
                None => Ok(()),
            }
        })
    }

    /// Gives up one job that is not running, so that another coordinator takes it.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn hand_over_job<'a>(&'a self, run: &'a JobRun) -> BoxFuture<'a, Result<()>> {
        let change = JobChange::HandOver {
            job: run.job,
            owner: run.owner,
        };
        Box::pin(async move { self.change_job(change).await.map(drop) })
    }

    /// Records what a job waits for, or None if it runs again. A job that has finished or moved is left as it is.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn record_outage<'a>(
        &'a self,
        run: &'a JobRun,
        outage: Option<JobOutage>,
    ) -> BoxFuture<'a, Result<()>> {
        let change = JobChange::Outage {
            job: run.job,
            owner: run.owner,
            outage: outage.map(Box::new),
        };
        Box::pin(async move { self.change_job(change).await.map(drop) })
    }

    /// Makes a job uncancellable before its last step.
    ///
    /// # Errors
    /// `CANCELLED`, `FENCED`, or a failure of the log.
    pub fn seal_job<'a>(&'a self, run: &'a JobRun, table: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            match self
                .change_job(JobChange::Seal {
                    job: run.job,
                    owner: run.owner,
                })
                .await?
            {
                Outcome::Refused(refusal) => Err(refusal.into_error(table)),
                _ => Ok(()),
            }
        })
    }

    /// Cancels a job. False if it cannot be cancelled now, because it is committing; true if it has finished in any way.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn cancel_job(&self, job: JobNumber) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let now_ms = self.cluster.clock.now_ms();
            self.change_job(JobChange::Cancel { job, now_ms })
                .await
                .map(|outcome| has_finished(&outcome))
        })
    }

    /// Records the outcome of a run. False if the job continues, because it has a prepared commit or another owner.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn finish_job<'a>(
        &'a self,
        run: &'a JobRun,
        outcome: JobOutcome,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let now_ms = self.cluster.clock.now_ms();
            let finish = JobChange::Finish {
                job: run.job,
                owner: run.owner,
                outcome,
                now_ms,
            };
            self.change_job(finish)
                .await
                .map(|outcome| has_finished(&outcome))
        })
    }

    /// Records the failure of a batch that has no job.
    ///
    /// # Errors
    /// A failure of the log.
    pub fn note_failed_upload(
        &self,
        table: TableId,
        error: &Error,
        failed_ms: i64,
    ) -> BoxFuture<'_, Result<()>> {
        let failure = Arc::new(JobFailure::of(error));
        let change = JobChange::FailedUpload {
            table,
            failure,
            failed_ms,
        };
        Box::pin(async move { self.change_job(change).await.map(drop) })
    }

    async fn change_job(&self, change: JobChange) -> Result<Outcome> {
        self.cluster.propose_idempotent(Entry::Job(change)).await
    }
}

fn has_finished(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Done | Outcome::Refused(Refusal::JobFinished)
    )
}
