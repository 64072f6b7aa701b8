//! A batch as its clients follow it, whether or not it is durable.

use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{BatchResult, Result};
use tidegate_cluster::metadata::{Job, JobType, State};
use tidegate_engine::access::Caller;
use tidegate_engine::batches::{BatchRecord, BatchStatus};
use tidegate_engine::runtime::within;
use tidegate_rpc::batch::{error_message, result_message};
use tidegate_rpc::job::batch_job_id;
use tidegate_rpc::v1;
use tonic::metadata::MetadataMap;

use super::messages::progress_message;
use super::waiting::Wait;
use super::{audit, status};
use crate::serving::Serving;

/// Where the status of a batch is.
#[derive(Clone)]
pub(crate) enum Submitted {
    /// In the replicated state.
    Job(Arc<Job>),
    /// In this node's registry only, as that of an upload.
    Local(Arc<BatchRecord>),
    /// It is final: the table holds the batch, it was a dry run, or it ended on another node.
    Ended(Box<v1::Batch>),
}

impl Submitted {
    pub(crate) fn succeeded(result: &BatchResult) -> Self {
        Self::ended(result, batch_job_id(&result.table, &result.batch_id.0))
    }

    pub(crate) fn dry_run(result: &BatchResult) -> Self {
        Self::ended(result, String::new())
    }

    fn ended(result: &BatchResult, job_id: String) -> Self {
        Self::Ended(Box::new(v1::Batch {
            job_id,
            table: result.table.clone(),
            batch_id: result.batch_id.0.clone(),
            state: v1::BatchState::Succeeded.into(),
            result: Some(result_message(result)),
            ..v1::Batch::default()
        }))
    }

    /// Audits the outcome, which may come after the call has ended.
    pub(crate) fn audit(&self, caller: &Caller, serving: &Serving) {
        match self {
            Self::Job(job) => audit::conclude_with_job(caller, serving, job),
            Self::Local(record) => audit::conclude_with_batch(caller, serving, record),
            Self::Ended(_) => {}
        }
    }

    /// Waits for the outcome.
    ///
    /// # Errors
    /// Those of [`status::wait`].
    pub(crate) async fn wait(&mut self, serving: &Serving) -> Result<()> {
        match self {
            Self::Job(job) => *job = status::wait(serving, job).await?,
            Self::Local(record) => drop(record.ended().await),
            Self::Ended(_) => {}
        }
        Ok(())
    }

    /// Waits for the outcome for some time, also during an outage. Returns whether the batch has ended.
    pub(crate) async fn ends_within(&mut self, serving: &Serving, timeout: Duration) -> bool {
        let Self::Job(job) = self else {
            return within(timeout, self.wait(serving)).await.is_some();
        };
        let finished = within(timeout, status::finished(serving, job)).await;
        let current = |state: &State| state.jobs.get(job.number).cloned();
        if let Some(latest) = finished.or_else(|| serving.embedded.member().with_state(current)) {
            *job = latest;
        }
        job.end.is_some()
    }

    pub(crate) async fn describe(
        &self,
        serving: &Serving,
        metadata: &MetadataMap,
    ) -> Result<v1::Batch> {
        Ok(match self {
            Self::Job(job) => batch_of(status::describe(serving, job, metadata).await?),
            Self::Local(record) => {
                let mut batch = batch_message(record, &record.status());
                let report = record.activity.report();
                let describe =
                    |state: &State| Wait::describe_reported(state, &record.table_id, &report);
                batch.waiting_for = serving.embedded.member().with_state(describe);
                batch
            }
            Self::Ended(batch) => v1::Batch::clone(batch),
        })
    }
}

/// A job as `BatchService` reports it.
pub(crate) fn batch_of(job: v1::Job) -> v1::Batch {
    let state = match job.state() {
        v1::JobState::Succeeded => v1::BatchState::Succeeded,
        v1::JobState::Failed => v1::BatchState::Failed,
        v1::JobState::Cancelled => v1::BatchState::Cancelled,
        _ => v1::BatchState::Running,
    };
    let phase = if job.state() == v1::JobState::Queued {
        "queue"
    } else {
        ""
    };
    let unknown = || v1::BatchProgress {
        phase: phase.into(),
        ..v1::BatchProgress::default()
    };
    v1::Batch {
        table: job.table,
        batch_id: job.batch_id,
        state: state.into(),
        result: match job.result {
            Some(v1::job::Result::Batch(result)) => Some(result),
            _ => None,
        },
        error: job.error,
        progress: (state == v1::BatchState::Running).then(|| job.progress.unwrap_or_else(unknown)),
        job_id: job.job_id,
        waiting_for: job.waiting_for,
    }
}

/// A batch without a job as `JobService` reports it.
pub(crate) fn job_of(batch: v1::Batch) -> v1::Job {
    let state = match batch.state() {
        v1::BatchState::Succeeded => v1::JobState::Succeeded,
        v1::BatchState::Failed => v1::JobState::Failed,
        v1::BatchState::Cancelled => v1::JobState::Cancelled,
        _ => v1::JobState::Running,
    };
    v1::Job {
        job_id: batch.job_id,
        table: batch.table,
        kind: JobType::Batch.as_str().to_owned(),
        state: state.into(),
        batch_id: batch.batch_id,
        progress: batch.progress,
        error: batch.error,
        result: batch.result.map(v1::job::Result::Batch),
        waiting_for: batch.waiting_for,
        ..v1::Job::default()
    }
}

/// A batch without a job as `BatchService` reports it.
pub(crate) fn batch_message(record: &BatchRecord, status: &BatchStatus) -> v1::Batch {
    let mut batch = v1::Batch {
        table: record.table.clone(),
        batch_id: record.batch_id.0.clone(),
        job_id: batch_job_id(&record.table, &record.batch_id.0),
        ..v1::Batch::default()
    };
    match status {
        BatchStatus::Queued => {
            batch.set_state(v1::BatchState::Running);
            batch.progress = Some(v1::BatchProgress {
                phase: "queue".to_owned(),
                ..v1::BatchProgress::default()
            });
        }
        BatchStatus::Running(progress) => {
            batch.set_state(v1::BatchState::Running);
            batch.progress = Some(progress_message(progress));
        }
        BatchStatus::Succeeded(result) => {
            batch.set_state(v1::BatchState::Succeeded);
            batch.result = Some(result_message(result));
        }
        BatchStatus::Failed(error, _) => {
            batch.set_state(v1::BatchState::Failed);
            batch.error = Some(error_message(error));
        }
        BatchStatus::Cancelled(_) => batch.set_state(v1::BatchState::Cancelled),
    }
    batch
}
