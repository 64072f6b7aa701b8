//! Keys the record of a batch job that was accepted before its table hid a column, and that finished afterwards.

use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{BatchId, Code, Result};
use tidegate_cluster::metadata::{Job, JobOutcome, JobType, Scrub, State, TableId};
use tidegate_engine::input::DigestKeys;
use tidegate_engine::runtime::pause;
use tidegate_rpc::v1;

use super::stored;
use crate::serving::Serving;

const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The finished batch jobs that were submitted during an erasure of their table. Hiding a column is such a job.
fn overlapping_jobs(state: &State) -> Vec<Arc<Job>> {
    let erasures = Vec::from_iter(
        state
            .jobs
            .all()
            .filter(|job| job.request.kind == JobType::Erase),
    );
    let overlaps = |job: &Job| {
        erasures.iter().any(|erasure| {
            erasure.request.table == job.request.table
                && erasure.number < job.number
                && erasure
                    .end
                    .as_ref()
                    .is_none_or(|(_, end_ms)| job.request.submitted_ms <= *end_ms)
        })
    };
    let jobs = state.jobs.all();
    jobs.filter(|job| job.request.kind == JobType::Batch && job.end.is_some() && overlaps(job))
        .cloned()
        .collect()
}

/// Whether a job has an id that is derived from its content, and was not committed under that id.
fn has_unused_id(job: &Job) -> bool {
    let id = &job.request.batch_id;
    id.as_ref().is_some_and(|id| id.0.starts_with("content-"))
        && !matches!(job.outcome(), Some(JobOutcome::Committed { batch_id, .. }) if batch_id == id)
}

async fn try_key(serving: &Serving, job: &Arc<Job>, may_have_tags: bool) -> Result<()> {
    let embedded = &serving.embedded;
    let has_plain_tags = may_have_tags && DigestKeys::is_plain(job.request.fingerprint);
    if !has_plain_tags && !has_unused_id(job) {
        return Ok(());
    }
    let keys = embedded.input_keys(&job.request.table_name).await?;
    let has_plain_id = job
        .request
        .batch_id
        .as_ref()
        .is_some_and(|id| keys.keyed_id(id).is_some());
    if (has_plain_tags || has_plain_id)
        && embedded.key_jobs(std::slice::from_ref(job), &keys).await?
    {
        // The metadata file still has the submission.
        embedded.coordinator.privacy.scrub(Scrub::Request).await?;
    }
    Ok(())
}

/// Retries during an outage. `may_have_tags` if the fingerprint may cover entity tags, which are digests of objects.
async fn key(serving: &Serving, job: &Arc<Job>, may_have_tags: bool) {
    while let Err(error) = Box::pin(try_key(serving, job, may_have_tags)).await {
        if error.code() == Code::TableNotFound {
            return;
        }
        tracing::warn!(job = job.request.id, %error, "failed to key the digests of a finished job");
        if !error.code().is_io_failure() && !error.code().is_unconfirmed() {
            return;
        }
        pause(RETRY_PAUSE).await;
    }
}

/// Runs after this node has worked on a job. Only the `submitted` record still names the sources.
pub(super) async fn key_after_run(serving: &Serving, submitted: &Job) -> Result<()> {
    let current = serving
        .embedded
        .member()
        .with_state(|state| state.jobs.get(submitted.number).cloned());
    let Some(job) = current.filter(|job| job.request.kind == JobType::Batch && job.end.is_some())
    else {
        return Ok(());
    };
    let asked: v1::SubmitBatchRequest = stored::decode(&submitted.request.work)?;
    let has_objects = asked
        .sources
        .iter()
        .any(|source| source.url.contains("://") && !source.url.starts_with("file:"));
    tokio::select! {
        () = key(serving, &job, has_objects) => {}
        () = serving.stopped() => {}
    }
    Ok(())
}

/// Runs when a node starts, because it may have stopped between finishing a job and keying it.
pub(super) async fn key_leftovers(serving: Serving) -> Result<()> {
    let work = async {
        while !serving.embedded.lake().is_confirmed() {
            pause(RETRY_PAUSE).await;
        }
        let jobs = serving.embedded.member().with_state(overlapping_jobs);
        for job in jobs {
            key(&serving, &job, true).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = serving.stopped() => {}
    }
    Ok(())
}

/// Finds such a job by the plain id that its client was given. Finding other batches this way would confirm guesses.
pub(crate) async fn job_with_former_id(
    serving: &Serving,
    table: &TableId,
    id: &BatchId,
) -> Result<Option<Arc<Job>>> {
    let mut jobs = serving.embedded.member().with_state(overlapping_jobs);
    jobs.retain(|job| {
        job.request.table == *table && !DigestKeys::is_plain(job.request.fingerprint)
    });
    let Some(first) = jobs.first() else {
        return Ok(None);
    };
    let keyed = serving
        .embedded
        .input_keys(&first.request.table_name)
        .await?
        .keyed_id(id);
    Ok(jobs
        .into_iter()
        .find(|job| keyed.is_some() && job.request.batch_id == keyed))
}
