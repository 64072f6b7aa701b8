//! Jobs as `BatchService` reports them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tidegate_change::{Error, Result};
use tidegate_cluster::metadata::Job;
use tidegate_engine::runtime::within;
use tidegate_rpc::batch::error_message;
use tidegate_rpc::status::status_of;
use tidegate_rpc::v1;
use tonic::metadata::MetadataMap;

use super::Answers;
use crate::jobs::status;
use crate::serving::Serving;

/// Time between two reports of progress.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn batch_of(job: v1::Job) -> v1::Batch {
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
    }
}

pub(super) async fn describe(
    serving: &Serving,
    job: &Job,
    metadata: &MetadataMap,
) -> Result<v1::Batch> {
    status::describe(serving, job, metadata).await.map(batch_of)
}

/// A batch as it is reported to a caller that stops waiting for it. Its job continues.
pub(super) fn interrupted(batch: v1::Batch, error: Error) -> v1::Batch {
    v1::Batch {
        state: v1::BatchState::Failed.into(),
        error: Some(error_message(&Arc::new(error))),
        progress: None,
        ..batch
    }
}

/// The batch at once and whenever it changes, until it finishes or the node stops. With `ends_at_outage`, the last message
/// has the error of an outage that holds it up.
pub(super) fn watch(
    serving: Serving,
    job: Arc<Job>,
    ends_at_outage: bool,
) -> Answers<v1::WatchBatchResponse> {
    let changes = changes(serving.clone(), Arc::clone(&job));
    if !ends_at_outage {
        return changes;
    }
    let outage = async move {
        let error = status::outage_error(&serving, &job).await;
        let member = serving.embedded.member();
        let summary = member.with_state(|state| status::summary(state, &job));
        interrupted(batch_of(summary), error)
    };
    let waiting = Some((changes, Box::pin(outage)));
    let messages = futures::stream::unfold(waiting, |waiting| async move {
        let (mut changes, mut outage) = waiting?;
        tokio::select! {
            biased;
            change = changes.next() => Some((change?, Some((changes, outage)))),
            batch = &mut outage => Some((Ok(v1::WatchBatchResponse { batch: Some(batch) }), None)),
        }
    });
    messages.boxed()
}

fn changes(serving: Serving, job: Arc<Job>) -> Answers<v1::WatchBatchResponse> {
    let next = move |state: Option<(Arc<Job>, Option<v1::Batch>)>| {
        let serving = serving.clone();
        async move {
            let (mut job, sent) = state?;
            loop {
                if sent.is_some() {
                    let finished = within(WATCH_INTERVAL, status::finished(&serving, &job)).await;
                    if serving.is_stopping()
                        && finished.as_ref().is_none_or(|job| job.end.is_none())
                    {
                        return Some((Err(status_of(&Serving::stopping())), None));
                    }
                    let current = || {
                        serving
                            .embedded
                            .member()
                            .with_state(|state| state.jobs.get(job.number).cloned())
                    };
                    job = finished.or_else(current).unwrap_or(job);
                }
                let batch = match describe(&serving, &job, &MetadataMap::new()).await {
                    Ok(batch) => Some(batch),
                    Err(error) => return Some((Err(status_of(&error)), None)),
                };
                if batch != sent {
                    let rest = job.end.is_none().then(|| (job, batch.clone()));
                    return Some((Ok(v1::WatchBatchResponse { batch }), rest));
                }
            }
        }
    };
    futures::stream::unfold(Some((job, None)), next).boxed()
}
