//! Reports, awaits and cancels a job on any node. Only its progress needs the node that runs it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tidegate_apply::BatchProgress;
use tidegate_change::{BatchResult, Code, Error, Result};
use tidegate_cluster::metadata::{Job, JobFailure, JobOutage, JobOutcome, JobType, State};
use tidegate_engine::batches::{BatchStatus, Run};
use tidegate_engine::runtime::{pause, within};
use tidegate_rpc::batch::{error_message, result_message, version_message};
use tidegate_rpc::time::timestamp;
use tidegate_rpc::v1;
use tidegate_rpc::v1::job::Result as Done;
use tidegate_rpc::v1::job_service_client::JobServiceClient;
use tonic::metadata::MetadataMap;

use super::waiting::Wait;
use super::{outage, stored};
use crate::group::{Elsewhere, is_forwarded};
use crate::jobs::messages::{activity_message, progress_message};
use crate::serving::Serving;

/// How long the owner may take to report progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a call that joins a job during an outage waits for its end: as long as a batch waits for a first worker.
const JOINED_OUTAGE_WAIT: Duration = Duration::from_secs(10);
/// The pause between tries to cancel a job that is committing, and their number.
const CANCEL_PAUSE: Duration = Duration::from_millis(100);
const CANCEL_TRIES_MAX: u32 = 20;
/// How long a cancellation waits for a statement to stop, which usually takes a fraction of a second.
const STATEMENT_STOP_WAIT: Duration = Duration::from_secs(5);

pub(crate) async fn named(serving: &Serving, id: &str) -> Result<Arc<Job>> {
    let state = serving.embedded.cluster().state().await?;
    let job = state.jobs.named(id).cloned();
    job.ok_or_else(|| {
        Error::new(
            Code::NotFound,
            format!("job {id}: does not exist, or is no longer retained"),
        )
    })
}

/// A job without its progress and result.
pub(crate) fn summary(state: &State, job: &Job) -> v1::Job {
    let request = &job.request;
    let owner = job
        .owner
        .filter(|owner| job.end.is_some() || state.is_current(owner));
    let mut message = v1::Job {
        job_id: request.id.clone(),
        table: request.table_name.clone(),
        kind: request.kind.as_str().to_owned(),
        statement: job.statement_keywords().unwrap_or_default().to_owned(),
        batch_id: request.batch_id.clone().map(|id| id.0).unwrap_or_default(),
        node_id: owner.map(|owner| owner.node.0),
        takeovers_count: job.takeovers,
        submitted_at: Some(timestamp(request.submitted_ms)),
        finished_at: job.end.as_ref().map(|(_, ms)| timestamp(*ms)),
        ..v1::Job::default()
    };
    let wait = Wait::of(state, job.number).filter(|_| job.end.is_none());
    message.waiting_for = wait.as_ref().map(Wait::describe).unwrap_or_default();
    if let Some(Wait::Outage(outage)) = &wait {
        message.deadline = Some(timestamp(outage.deadline_ms));
    }
    message.outage =
        outage::of_queue(state, job).map(|outage| error_message(&outage_of(job, outage)));
    let status = match job.outcome() {
        None if owner.is_none() || !matches!(wait, None | Some(Wait::Table(..))) => {
            v1::JobState::Queued
        }
        None => v1::JobState::Running,
        Some(JobOutcome::Committed { batch_id, .. }) => {
            message.batch_id = batch_id.clone().map(|id| id.0).unwrap_or_default();
            v1::JobState::Succeeded
        }
        Some(JobOutcome::Succeeded(_)) => v1::JobState::Succeeded,
        Some(JobOutcome::Failed(failure)) => {
            message.error = Some(error_message(&failure.to_error()));
            v1::JobState::Failed
        }
        Some(JobOutcome::Cancelled) => v1::JobState::Cancelled,
    };
    message.set_state(status);
    message
}

/// A job with its progress or result.
pub(crate) async fn describe(
    serving: &Serving,
    job: &Job,
    metadata: &MetadataMap,
) -> Result<v1::Job> {
    let mut message = serving
        .embedded
        .member()
        .with_state(|state| summary(state, job));
    message.result = result(serving, job).await?;
    add_progress(serving, job, &mut message, metadata).await;
    Ok(message)
}

pub(super) async fn result(serving: &Serving, job: &Job) -> Result<Option<Done>> {
    Ok(match job.outcome() {
        _ if job.is_statement() => None,
        Some(JobOutcome::Succeeded(result)) => stored::decode::<v1::Job>(result)?.result,
        Some(JobOutcome::Failed(JobFailure {
            result: Some(result),
            ..
        })) => stored::decode::<v1::Job>(result)?.result,
        Some(JobOutcome::Committed { version, batch_id }) => {
            Some(match (batch_id, batch_result(serving, job).await?) {
                (None, _) => Done::Alter(v1::AlterTableResponse {
                    version: version_message(*version),
                }),
                (_, Some(result)) => Done::Batch(result_message(&result)),
                (_, None) => Done::Batch(v1::BatchResult {
                    version: version_message(*version),
                    watermark: "null".into(),
                    ..v1::BatchResult::default()
                }),
            })
        }
        _ => None,
    })
}

/// The result of a committed batch; None if its table no longer holds it, after a drop, a restore or an emptying.
pub(crate) async fn batch_result(serving: &Serving, job: &Job) -> Result<Option<BatchResult>> {
    let Some(JobOutcome::Committed {
        version,
        batch_id: Some(id),
    }) = job.outcome()
    else {
        return Ok(None);
    };
    if !serving
        .embedded
        .member()
        .with_state(|state| state.tables.contains_key(&job.request.table))
    {
        return Ok(None);
    }
    let result = serving
        .embedded
        .coordinator
        .result_of(&job.request.table_name, id);
    // The batch has committed, so a client must not conclude that nothing was done.
    let result = serving.unless_cut_off(Code::OutcomeUnknown, result).await?;
    let result = result.filter(|result| result.version == *version);
    let repeated = Some(*version) <= job.version_before;
    Ok(result.map(|result| BatchResult { repeated, ..result }))
}

/// Adds what only its owner knows to the summary of a job that has started, unless the owner does not respond.
pub(crate) async fn add_progress(
    serving: &Serving,
    job: &Job,
    summary: &mut v1::Job,
    metadata: &MetadataMap,
) {
    let is_running = summary.state() == v1::JobState::Running;
    if job.is_statement() || (!is_running && summary.deadline.is_none()) {
        return;
    }
    if let Some(run) = serving.records().run(job.number) {
        let report = run.claim.activity.report();
        if summary.waiting_for.is_empty() {
            let describe =
                |state: &State| Wait::describe_reported(state, &job.request.table, &report);
            summary.waiting_for = serving.embedded.member().with_state(describe);
        }
        summary.activity = Some(activity_message(report, &serving.endpoint));
        if is_running && job.request.kind == JobType::Batch {
            summary.progress = batch_progress(&run);
        }
    } else if let Some(reported) = ask_owner(serving, job, metadata).await {
        summary.waiting_for = reported.waiting_for;
        summary.activity = reported.activity;
        summary.progress = reported.progress;
    }
}

fn batch_progress(run: &Run) -> Option<v1::BatchProgress> {
    let record = run.batch.borrow().clone();
    let unread = BatchProgress {
        bytes_total: run.source_bytes.get().copied(),
        ..BatchProgress::default()
    };
    match record.map(|record| record.status()) {
        None => Some(progress_message(&unread)),
        Some(BatchStatus::Queued) => Some(v1::BatchProgress {
            phase: "queue".into(),
            ..progress_message(&unread)
        }),
        Some(BatchStatus::Running(progress)) => Some(progress_message(&BatchProgress {
            bytes_total: unread.bytes_total,
            ..progress
        })),
        Some(_) => None,
    }
}

async fn ask_owner(serving: &Serving, job: &Job, metadata: &MetadataMap) -> Option<v1::Job> {
    let owner = job.owner.filter(|_| !is_forwarded(metadata))?;
    let mut client = JobServiceClient::new(serving.elsewhere.node(owner.node).ok()??);
    let asked = v1::GetJobRequest {
        job_id: job.request.id.clone(),
        wait: false,
    };
    let response = within(
        PROGRESS_TIMEOUT,
        client.get_job(Elsewhere::passed_on(metadata, asked)),
    )
    .await?;
    response.ok()?.into_inner().job
}

/// Completes with the error of an outage that holds up a job, on any node.
pub(crate) async fn outage_error(serving: &Serving, job: &Job) -> Error {
    let member = serving.embedded.member();
    let current = |state: &State| outage::of_queue(state, job).cloned();
    // An error from before the call may be over by now, for example because a worker has just started.
    let earlier = member.with_state(current);
    let later = |state: &State| current(state).filter(|outage| Some(outage) != earlier.as_ref());
    let outage = match within(JOINED_OUTAGE_WAIT, member.when(later)).await {
        Some(outage) => outage,
        None => member.when(current).await,
    };
    outage_of(job, &outage)
}

fn outage_of(job: &Job, outage: &JobOutage) -> Error {
    let id = &job.request.id;
    let hint = format!(
        "the job waits and then continues; repeat the call, or use `tidegate job wait {id}` or `tidegate job cancel {id}`"
    );
    outage.failure.to_error().with_hint(hint)
}

/// Waits until a job has finished, or until this node stops and is not running it.
pub(crate) async fn finished(serving: &Serving, job: &Arc<Job>) -> Arc<Job> {
    let member = serving.embedded.member();
    let local_run = async || {
        if let Some(run) = serving.records().run(job.number) {
            run.done().await;
        }
    };
    tokio::select! {
        () = member.when(|state| state.jobs.active(job.number).is_none().then_some(())) => {}
        () = async { serving.stopped().await; local_run().await } => {}
    }
    let job = member.with_state(|state| Arc::clone(state.jobs.get(job.number).unwrap_or(job)));
    // The run publishes the commit for other readers, and deletes the files of a failed attempt.
    if matches!(
        job.outcome(),
        Some(JobOutcome::Committed { .. } | JobOutcome::Failed(_))
    ) {
        local_run().await;
    }
    job
}

/// Like [`finished`], for a caller that must hear of an outage.
///
/// # Errors
/// That of an outage, or the error that interrupted this node's run. The job continues.
pub(crate) async fn wait(serving: &Serving, job: &Arc<Job>) -> Result<Arc<Job>> {
    let stalled = async {
        let run = loop {
            match serving.records().run(job.number) {
                Some(run) => break run,
                None => pause(CANCEL_PAUSE).await,
            }
        };
        let mut errors = run.stalled.subscribe();
        let error = errors
            .changed()
            .await
            .ok()
            .and_then(|()| errors.borrow().clone());
        match error {
            Some(error) => JobFailure::of(&error).to_error(),
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        job = finished(serving, job) => Ok(job),
        error = stalled => Err(error),
        error = Box::pin(outage_error(serving, job)) => Err(error),
    }
}

/// Cancels a job, and returns it as it is then. It is unfinished if it has been committing all the while.
pub(crate) async fn cancel(serving: &Serving, job: &Arc<Job>) -> Result<Arc<Job>> {
    let coordinator = &serving.embedded.coordinator;
    if job.end.is_some() {
        return Ok(Arc::clone(job));
    }
    for _ in 0..CANCEL_TRIES_MAX {
        if coordinator.jobs.cancel_job(job.number).await? {
            break;
        }
        pause(CANCEL_PAUSE).await;
    }
    if job.is_statement() {
        within(STATEMENT_STOP_WAIT, finished(serving, job)).await;
    }
    coordinator.jobs.job(job.number).await
}
