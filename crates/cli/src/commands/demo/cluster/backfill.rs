//! The demo's backfill job, during which a worker is killed.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use tidegate_change::clock::SystemRandom;
use tidegate_change::{Code, Error, Result};
use tidegate_client::{Client, SubmitOptions};

use super::nodes::Cluster;
use super::stream::Stream;
use super::{TABLE, pause};
use crate::context::Context;

const BUSY_WORKER_POLL: Duration = Duration::from_millis(10);
const PROGRESS_POLL: Duration = Duration::from_millis(200);
const ATTEMPTS_MAX: u32 = 10;

pub(super) struct Outcome {
    pub(super) rows: u32,
    pub(super) killed_worker: String,
}

/// Loads an export of `rows` rows while the stream continues. If that finishes before a worker is killed, it loads
/// further rows, so that the verification always depends on the job that lost a worker.
pub(super) async fn run(
    context: &Context,
    cluster: &mut Cluster,
    stream: &mut Stream<'_>,
    landing: &Path,
    mut export: String,
    rows: u32,
) -> Result<Outcome> {
    let client = stream.client;
    for attempt in 1..=ATTEMPTS_MAX {
        let file = landing.join(format!("export-{attempt}.csv"));
        std::fs::write(&file, export).map_err(|e| Error::io(file.display(), e))?;
        let urls = [format!("file://{}", file.display())];
        let options = SubmitOptions {
            batch_id: Some(format!("backfill-{attempt}")),
            ..SubmitOptions::default()
        };
        let job_id = client.submit(TABLE, &urls, &options).await?.job_id;
        let is_running = Cell::new(true);
        let job = Box::pin(async {
            let killed = kill_busy_worker(context, client, cluster, &job_id).await?;
            follow(context, client, &job_id).await?;
            is_running.set(false);
            Ok::<_, Error>(killed)
        });
        let (killed, batches) = tokio::try_join!(job, stream.run_while(|_| is_running.get()))?;
        context.say(&format!(
            "   The backfill committed. Batches streamed meanwhile: {batches}."
        ));
        if let Some(killed_worker) = killed {
            return Ok(Outcome {
                rows: rows * attempt,
                killed_worker,
            });
        }
        context.say("   It finished before a worker could be killed, so more rows follow.");
        export = stream.source.add_old_rows(rows.into(), &SystemRandom);
    }
    let message = "the backfill is too short to kill a worker during it";
    Err(Error::new(Code::InvalidArgument, message).with_hint("increase --rows"))
}

/// Kills a worker that is running a task of the job. Returns None if the job finishes first.
async fn kill_busy_worker(
    context: &Context,
    client: &Client,
    cluster: &mut Cluster,
    job_id: &str,
) -> Result<Option<String>> {
    loop {
        let job = client.job(job_id).await?;
        if job.finished_at.is_some() {
            return Ok(None);
        }
        // Hashing and splitting the input are short steps before the real work.
        if let Some(activity) = job
            .activity
            .filter(|activity| !["hash", "split"].contains(&activity.phase.as_str()))
            && let Some(worker) = cluster.worker_among(&activity.workers)
        {
            worker.kill()?;
            context.say(&format!(
                "   Killed {} with SIGKILL during its {} task.",
                worker.name, activity.phase
            ));
            return Ok(Some(worker.name.clone()));
        }
        pause(BUSY_WORKER_POLL).await;
    }
}

/// Waits until the job has succeeded, and reports its retries.
async fn follow(context: &Context, client: &Client, job_id: &str) -> Result<()> {
    loop {
        let job = client.job(job_id).await?;
        if job.finished_at.is_some() {
            break;
        }
        if job
            .activity
            .is_some_and(|activity| activity.retried_tasks_count > 0)
        {
            context.say("   The coordinator gave the lost tasks to the other workers.");
            break;
        }
        pause(PROGRESS_POLL).await;
    }
    client.wait_for_job(job_id, None).await.map(drop)
}
