//! Durable jobs on a metadata node. The replicated state says which jobs exist and who owns them; this runs those that the
//! node owns, and claims those that have no owner.
//!
//! - `batch`, `maintenance`: what is checked at submission, and what a run does.
//! - `run`: one job from its turn to its outcome.
//! - `outage`: a job that waits for workers or the store.
//! - `status`: report, wait and cancel, on any node; `waiting`: what a job waits for.
//! - `submitted`: a batch as its clients follow it, with or without a job.
//! - `audit` records the results in the audit log, and `messages` converts them for clients.

pub(crate) mod audit;
pub(crate) mod batch;
pub(crate) mod digests;
pub(crate) mod maintenance;
pub(crate) mod messages;
pub(crate) mod outage;
mod run;
pub(crate) mod status;
mod stored;
pub(crate) mod submitted;
pub(crate) mod waiting;

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use tidegate_change::Result;
use tidegate_cluster::JobRun;
use tidegate_cluster::metadata::{Job, JobOutcome, JobRequest, JobType, NodeId, State};
use tidegate_engine::batches::Run;
use tidegate_engine::runtime::pause;
use tidegate_rpc::job::RETRY_HEADER;
use tonic::metadata::MetadataMap;

use crate::serving::{Listed, Serving};

/// The pause after a failed claim.
const CLAIM_PAUSE: Duration = Duration::from_millis(250);

/// An id for a job whose client gave none.
fn new_id(serving: &Serving) -> String {
    format!("job-{:016x}", serving.embedded.options.random.next_u64())
}

/// When the first attempt of a call began, if the call is a retry.
pub(crate) fn retried_since(serving: &Serving, metadata: &MetadataMap) -> Option<i64> {
    let elapsed_ms = metadata.get(RETRY_HEADER)?.to_str().ok()?.parse().ok()?;
    Some(
        serving
            .embedded
            .options
            .clock
            .now_ms()
            .saturating_sub(elapsed_ms),
    )
}

/// Records a job and starts it, or returns the earlier job that stands for it. For a retry, that includes one which
/// was cancelled since the first attempt: a client that lost its node must not undo the cancellation.
async fn submit(
    serving: &Serving,
    request: JobRequest,
    listed: Option<Listed>,
    retried_since: Option<i64>,
) -> Result<Arc<Job>> {
    serving.embedded.entrance.require_open()?;
    let is_retried = |job: &&Arc<Job>| {
        job.request.fingerprint == request.fingerprint
            && retried_since.is_some_and(|since| match &job.end {
                None => job.request.submitted_ms >= since || job.request.kind == JobType::Batch,
                Some((outcome, ms)) => *outcome == JobOutcome::Cancelled && *ms >= since,
            })
    };
    if let Some(job) = serving
        .embedded
        .member()
        .with_state(|state| state.jobs.all().find(is_retried).cloned())
    {
        return Ok(job);
    }
    let id = request.id.clone();
    listings(serving).extend(listed.map(|listed| (id.clone(), listed)));
    let submitted = serving.embedded.coordinator.jobs.submit_job(request).await;
    // A batch starts here, while its listing exists. The supervisor starts all other jobs.
    if let Ok(job) = &submitted
        && let (None, Some(owner)) = (&job.end, job.owner)
        && job.request.id == id
        && owner.node == serving.embedded.member().node()
        && job.request.kind == JobType::Batch
    {
        start(serving, Arc::clone(job), JobRun::new(job.number, owner));
    }
    listings(serving).remove(&id);
    submitted
}

fn listings(serving: &Serving) -> MutexGuard<'_, BTreeMap<String, Listed>> {
    let listings = serving.listings.lock();
    listings.unwrap_or_else(PoisonError::into_inner)
}

/// Starts a job's run, unless it has one.
fn start(serving: &Serving, job: Arc<Job>, claim: JobRun) {
    // Locked first, so that the submission cannot discard the listing after it has seen the run.
    let mut listings = listings(serving);
    let Some(run) = serving.records().begin_run(job, claim) else {
        return;
    };
    let listed = listings.remove(&run.job.request.id);
    let node = serving.clone();
    drop(serving.threads.spawn(async move {
        Box::pin(run::drive(&node, &run, listed)).await;
        node.records().end_run(&run);
        Box::pin(maintenance::release_after_run(&node, &run.job)).await;
        Box::pin(digests::key_after_run(&node, &run.job)).await
    }));
}

/// Whether a node should run a job: it is the node's own, or has no live owner. A drained node leaves those to others.
/// So does a compute node, which may lack the settings with which a metadata node accepted the job. A statement with a live
/// owner runs with its call.
fn is_for(state: &State, job: &Job, node: NodeId) -> bool {
    match job.owner.filter(|owner| state.is_current(owner)) {
        Some(owner) => owner.node == node && !job.is_statement(),
        None => !state.compute.contains(&node) && !leaves_jobs_to_others(state, node),
    }
}

/// Whether a metadata node is drained or otherwise absent, and another is not.
fn leaves_jobs_to_others(state: &State, node: NodeId) -> bool {
    let is_absent = |node: &NodeId| state.absent.contains_key(node);
    is_absent(&node)
        && !state.compute.contains(&node)
        && !state.metadata_nodes().iter().all(is_absent)
}

/// Starts this node's jobs and claims orphans, until the node stops.
pub(crate) async fn supervise(serving: Serving) -> Result<()> {
    drop(
        serving
            .threads
            .spawn(digests::key_leftovers(serving.clone())),
    );
    let member = serving.embedded.member();
    let records = serving.records();
    let next = |state: &State| {
        let mut jobs = state.jobs.unfinished();
        jobs.find(|job| is_for(state, job, member.node()) && records.run(job.number).is_none())
            .cloned()
    };
    loop {
        let job = tokio::select! {
            biased;
            () = serving.stopped() => return Ok(()),
            job = member.when(next) => job,
            () = records.run_ended() => continue,
        };
        let registry = &serving.embedded.coordinator.jobs;
        // No node can continue a statement, so this records its loss.
        let claimed = if job.is_statement() {
            registry.cancel_job(job.number).await.map(|_| None)
        } else {
            registry.claim_job(&job).await
        };
        match claimed {
            Ok(Some(claim)) => {
                if job.owner != Some(claim.owner) {
                    tracing::info!(
                        job = job.request.id,
                        table = job.request.table_name,
                        "taking over a job"
                    );
                }
                start(&serving, job, claim);
            }
            Ok(None) => {}
            Err(error) => {
                tracing::debug!(job = job.request.id, %error, "failed to claim a job");
                pause(CLAIM_PAUSE).await;
            }
        }
    }
}

/// Hands the unfinished jobs of a node that has stopped working to the other nodes.
pub(crate) async fn release(serving: &Serving) -> Result<()> {
    let member = serving.embedded.member();
    let is_own = |job: &Arc<Job>| job.owner.is_some_and(|owner| owner.node == member.node());
    match member.with_state(|state| state.jobs.unfinished().any(is_own)) {
        true => serving.embedded.coordinator.jobs.release_jobs().await,
        false => Ok(()),
    }
}
