//! Runs the sweep of a snapshot or a truncate as tasks, on as many workers as the swept files are worth.

use std::sync::Arc;

use tidegate_change::Result;

use super::feeds::{HeldFeeds, take_change_files};
use crate::compose::Composer;
use crate::compose::sweep::{Sweep, SweepTask};
use crate::job::pool::ScanPools;
use crate::job::scans;
use crate::job::scheduler::{Job, unexpected};
use crate::job::task::{Outcome, Task};
use crate::merge::snapshot::missing::Tally;
use crate::merge::writing::feed_decision::decide_feed;
use crate::table::context::JobTable;

/// Meets the rows that only a truncate reaches or that a snapshot lacks, once the composer has the results of all merges.
///
/// # Errors
/// `TOO_MANY_DELETES` and the other faults of a snapshot; failures of storage or of workers.
pub(super) async fn sweep(
    job: &Job,
    table: &JobTable,
    pools: Option<&dyn ScanPools>,
    composer: &mut Composer,
) -> Result<()> {
    let Some(sweep) = composer.plan_sweep()? else {
        return Ok(());
    };
    let bytes = sweep.tallied.bytes().max(sweep.swept.bytes());
    let pool = match pools {
        Some(pools) => pools.pool(bytes).await?,
        None => None,
    };
    let job = job.part(pool, table, bytes);
    let result = Box::pin(run(&job, &sweep, composer)).await;
    job.end().await;
    result
}

async fn run(job: &Job, sweep: &Sweep, composer: &mut Composer) -> Result<()> {
    let tasks = divide(job, &sweep.tallied)?
        .into_iter()
        .map(Task::Tally)
        .collect();
    let mut tally = Tally::default();
    for outcome in job.run_all(tasks).await? {
        let Outcome::Tally(part) = outcome else {
            return Err(unexpected());
        };
        tally.add(part);
    }
    composer.take_tally(tally)?;

    let tasks = divide(job, &sweep.swept)?;
    let mut feeds = HeldFeeds::new();
    let mut phase = job.start(tasks.iter().cloned().map(Task::Sweep).collect(), None)?;
    while let Some(done) = phase.next().await? {
        feeds
            .accept(tasks[done.task].clone(), done, composer)
            .await?;
    }

    // No rows change after the sweep, so this decision is final.
    let decision = decide_feed(&[composer.outline()]);
    let mut lost = feeds.write(job, decision, composer).await?;
    for task in &mut lost {
        task.is_for_feed = true;
    }
    let mut phase = job.start(lost.into_iter().map(Task::Sweep).collect(), None)?;
    while let Some(done) = phase.next().await? {
        take_change_files(done, composer)?;
    }
    Ok(())
}

fn divide(job: &Job, whole: &SweepTask) -> Result<Vec<SweepTask>> {
    let task_bytes = scans::task_bytes(whole.bytes(), job.width()?);
    let shares = scans::shares(whole.files.to_vec(), |file| file.bytes, task_bytes);
    let tasks = u32::try_from(shares.len()).unwrap_or(u32::MAX);
    let task = |files| SweepTask {
        files: Arc::new(files),
        tasks,
        ..whole.clone()
    };
    Ok(shares.into_iter().map(task).collect())
}
