//! Records the end of a change that outlives its call.

use std::sync::Arc;

use tidegate_change::{Code, Error};
use tidegate_cluster::metadata::{Job, JobOutcome};
use tidegate_engine::access::Caller;
use tidegate_engine::batches::{BatchRecord, BatchStatus};

use super::status::finished;
use crate::serving::Serving;

/// Records the result of a job when it finishes, or `UNAVAILABLE` if this node stops first.
pub(crate) fn conclude_with_job(caller: &Caller, serving: &Serving, job: &Arc<Job>) {
    let (detached, serving, job) = (caller.detach(), serving.clone(), Arc::clone(job));
    tokio::spawn(async move {
        let error = match finished(&serving, &job).await.outcome() {
            None => Some(Serving::stopping()),
            Some(JobOutcome::Failed(failure)) => Some(failure.to_error()),
            Some(JobOutcome::Cancelled) => Some(Error::new(Code::Cancelled, "cancelled")),
            Some(_) => None,
        };
        detached.conclude(error.as_ref());
    });
}

/// Records the result of a batch when it ends. A client may hang up as soon as its batch is accepted, so the
/// status of the call does not show whether the batch committed.
///
/// The cluster also remembers a failure, which would otherwise be lost when this node restarts.
pub(crate) fn conclude_with_batch(caller: &Caller, serving: &Serving, record: &Arc<BatchRecord>) {
    let (detached, record) = (caller.detach(), Arc::clone(record));
    let tables = Arc::clone(&serving.embedded);
    tokio::spawn(async move {
        match record.ended().await {
            BatchStatus::Succeeded(_) => detached.conclude(None),
            BatchStatus::Failed(error, failed_ms) => {
                detached.conclude(Some(&error));
                let (jobs, table) = (&tables.coordinator.jobs, record.table_id.clone());
                if let Err(error) = jobs.note_failed_upload(table, &error, failed_ms).await {
                    tracing::warn!(table = record.table, %error, "failed to record the failure of a batch");
                }
            }
            _ => detached.conclude(Some(&Error::new(Code::Cancelled, "cancelled"))),
        }
    });
}
