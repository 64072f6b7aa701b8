//! One job on its owner: waits for its turn, runs it, and records the outcome.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tidegate_apply::job::Activity;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::WriterContext;
use tidegate_cluster::metadata::{JobFailure, JobOutcome, JobType, State};
use tidegate_cluster::remote::no_worker;
use tidegate_engine::batches::Run;
use tidegate_engine::monitoring::metrics;
use tidegate_engine::runtime::pause;

use super::{batch, leaves_jobs_to_others, maintenance, outage};
use crate::serving::{Listed, Serving};

/// A job that has lost more coordinators fails, because it may be what kills them.
const TAKEOVERS_MAX: u32 = 5;
/// Times that maintenance starts again because of a concurrent commit.
const LOST_RACES_MAX: u32 = 8;
/// The pause before another try; it doubles.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Works on a job until it has finished, has another owner, or the node stops.
pub(super) async fn drive(serving: &Serving, run: &Run, listed: Option<Listed>) {
    let stop_when_lost = async {
        serving
            .embedded
            .member()
            .when(|state| run.claim.is_lost(state).then_some(()))
            .await;
        run.claim.cancellation.cancel();
        pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = stop_when_lost => {}
        () = Box::pin(Arc::clone(&run.claim.activity).scope(retry(serving, run, listed))) => {}
        () = Box::pin(outage::follow(serving, run)) => {}
    }
}

async fn retry(serving: &Serving, run: &Run, mut listed: Option<Listed>) {
    // A thousand queued jobs must not each hold a listing.
    listed.take_if(|_| {
        serving
            .embedded
            .member()
            .with_state(|state| state.jobs.is_queued(&run.job))
    });
    if !wait_here(serving, run, turn(serving, run)).await {
        return;
    }
    let for_job = serving.with_context(WriterContext::of_job(run.claim.clone()));
    let mut delay = PAUSE_MIN;
    let mut lost_races = 0;
    loop {
        run.claim.activity.set_outage(None);
        Activity::begin_phase(run.job.request.kind.as_str(), 0);
        let work = Box::pin(execute(&for_job, run, listed.take()));
        let result = AssertUnwindSafe(work).catch_unwind().await;
        let error = match result.unwrap_or_else(|_| Err(Error::internal("the job panicked"))) {
            Ok(outcome) => return record_outcome(serving, run, outcome).await,
            Err(error) => error,
        };
        if !is_unfinished(serving, run)
            || run.claim.cancellation.is_asked()
            || (serving.is_stopping() && error.code() == Code::Unavailable)
        {
            return;
        }
        let is_outage = outage::may_end(&error) && outage::is_enabled(serving);
        // An earlier owner that is paused, not dead, still holds the lock of its export.
        let awaits_lock =
            error.code() == Code::DirectoryHeld && run.job.owner != Some(run.claim.owner);
        // These say nothing about the job. A cancellation that the job does not record was another's, or a dropped table's.
        let is_interruption = matches!(
            error.code(),
            Code::NotLeader | Code::OutcomeUnknown | Code::Cancelled
        );
        // Maintenance has steps outside its turn, and continues where it stopped.
        let lost_race = error.code() == Code::CommitConflict
            && !matches!(run.job.request.kind, JobType::Batch | JobType::Alter)
            && lost_races < LOST_RACES_MAX;
        lost_races += u32::from(lost_race);
        if !(is_outage || awaits_lock || is_interruption || lost_race)
            && record_failure(serving, run, &error).await
        {
            return;
        }
        tracing::warn!(job = run.job.request.id, %error, "a job was interrupted; retrying");
        Activity::note_retry(None, &error);
        metrics().count_job_retry(error.code().as_str());
        if is_outage {
            run.claim.activity.set_outage(Some(error));
        } else if !awaits_lock && !lost_race && !error.code().is_interruption() {
            run.stalled.send_replace(Some(Arc::new(error)));
        }
        if !wait_here(serving, run, before_next_try(serving, run, delay)).await {
            return;
        }
        delay = PAUSE_MAX.min(2 * delay);
    }
}

/// Fails the job. Returns false if it continues, for example because it has a prepared commit.
async fn record_failure(serving: &Serving, run: &Run, error: &Error) -> bool {
    let outcome = JobOutcome::Failed(JobFailure::of(error));
    let coordinator = &serving.embedded.coordinator;
    match coordinator.jobs.finish_job(&run.claim, outcome).await {
        Ok(true) => {
            tracing::info!(job = run.job.request.id, code = %error.code(), "a job failed");
            true
        }
        Ok(false) => false,
        Err(error) => {
            tracing::warn!(job = run.job.request.id, %error, "failed to record the failure of a job");
            false
        }
    }
}

/// Pauses after a failed try. A batch in a cluster without workers waits for one here, where it does not hold its table.
async fn before_next_try(serving: &Serving, run: &Run, delay: Duration) {
    pause(delay).await;
    let is_waiting = run.claim.activity.outages().borrow().is_some();
    if is_waiting && run.job.request.kind == JobType::Batch && serving.config.is_clustered() {
        let has_worker = |state: &State| {
            let mut workers = state.placement.workers.values();
            workers.any(|worker| !worker.is_draining).then_some(())
        };
        let member = serving.embedded.member();
        if member.with_state(has_worker).is_none() {
            // The error of the last try may have had another cause.
            run.claim.activity.set_outage(Some(no_worker()));
            member.when(has_worker).await;
        }
    }
}

/// Waits while the job is not running. Returns false if the run ends first, or hands the job over because this node is drained.
async fn wait_here(serving: &Serving, run: &Run, wait: impl Future<Output = ()>) -> bool {
    let member = serving.embedded.member();
    // A new owner rejects a whole spec if an earlier job of the queue has changed the table's.
    let may_move = run.job.request.kind != JobType::Alter;
    let is_drained = |state: &State| {
        let hands_over = may_move && leaves_jobs_to_others(state, member.node());
        hands_over.then_some(())
    };
    tokio::select! {
        biased;
        () = member.when(is_drained) => {}
        has_waited = unless_stopped(serving, run, wait) => return has_waited,
    }
    if let Err(error) = serving
        .embedded
        .coordinator
        .jobs
        .hand_over_job(&run.claim)
        .await
    {
        tracing::warn!(job = run.job.request.id, %error, "failed to hand over a job; retrying");
        // The supervisor starts another run as soon as this one ends.
        unless_stopped(serving, run, pause(PAUSE_MIN)).await;
    }
    false
}

/// Waits for earlier jobs of the same queue, including cancelled ones that are still stopping here.
async fn turn(serving: &Serving, run: &Run) {
    // A restarted node takes over jobs before it may open tables, which must not fail them.
    while !serving.embedded.lake().is_confirmed() {
        pause(PAUSE_MIN).await;
    }
    let member = serving.embedded.member();
    member
        .when(|state| (!state.jobs.is_queued(&run.job)).then_some(()))
        .await;
    for other in serving.records().runs() {
        if other.job.number < run.job.number && other.job.shares_queue(&run.job) {
            other.done().await;
        }
    }
}

async fn execute(serving: &Serving, run: &Run, listed: Option<Listed>) -> Result<JobOutcome> {
    let (member, job) = (serving.embedded.member(), &run.job);
    serving
        .embedded
        .coordinator
        .recovery
        .resume_job(job)
        .await?;
    let current = member.with_state(|state| state.jobs.get(job.number).cloned());
    if let Some(outcome) = current.as_ref().and_then(|job| job.outcome()) {
        serving.embedded.after_commit(&job.request.table_name).await;
        return Ok(outcome.clone());
    }
    let takeovers = current.map_or(0, |job| job.takeovers);
    if takeovers > TAKEOVERS_MAX {
        let message = format!(
            "table {}: the job lost its coordinator {takeovers} times",
            job.request.table_name
        );
        let error = Error::new(Code::Unavailable, message)
            .with_hint("check why the nodes stopped, and then submit it again");
        // An outcome, because an error of this code would be taken for an outage.
        return Ok(JobOutcome::Failed(JobFailure::of(&error)));
    }
    match job.request.kind {
        JobType::Batch => Box::pin(batch::run(serving, run, listed)).await,
        _ => Box::pin(maintenance::run(serving, run)).await,
    }
}

/// Retries until the outcome is recorded, because the alternative is to do the work twice.
async fn record_outcome(serving: &Serving, run: &Run, outcome: JobOutcome) {
    while is_unfinished(serving, run) {
        match serving
            .embedded
            .coordinator
            .jobs
            .finish_job(&run.claim, outcome.clone())
            .await
        {
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(job = run.job.request.id, %error, "failed to record the result of a job; retrying");
            }
        }
        if !unless_stopped(serving, run, pause(PAUSE_MIN)).await {
            return;
        }
    }
}

fn is_unfinished(serving: &Serving, run: &Run) -> bool {
    serving
        .embedded
        .member()
        .with_state(|state| state.jobs.active(run.job.number).is_some())
}

/// Waits; false if the run or the node stops first.
async fn unless_stopped(serving: &Serving, run: &Run, wait: impl Future<Output = ()>) -> bool {
    tokio::select! {
        biased;
        () = serving.stopped() => false,
        waited = run.claim.cancellation.guard(wait.map(Ok)) => waited.is_ok(),
    }
}
