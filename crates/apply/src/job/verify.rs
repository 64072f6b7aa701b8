//! A verification as a job: tasks read shares of the data files, and then shares of the index.

use std::sync::Arc;

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_delta::actions::AddFile;

use super::pool::{Peer, Pool};
use super::scans;
use super::scheduler::{Job, unexpected};
use super::task::{Outcome, Task};
use crate::maintenance::verify::{
    Depth, FilePiece, FilesTask, Findings, IndexShare, TableCheck, VerifyTask, VerifyWork,
    check_listing,
};
use crate::table::context::{COORDINATOR, JobTable};
use crate::work::PhaseMeans;

/// A task, with the worker that should run it.
type OwnedTask = (VerifyTask, Option<Peer>);

/// Checks, in this process, that all files of a version exist and can be read, that deletion vectors match the log, and
/// optionally that the index has exactly one position for every key (invariant 4).
///
/// # Errors
/// Failures of storage. Differences are in the report.
pub fn verify(work: &VerifyWork) -> BoxFuture<'_, Result<TableCheck>> {
    verify_on(work, "", None)
}

/// Like [`verify()`], on the workers of a pool, which find the table at `location`.
///
/// # Errors
/// Failures of storage or of workers.
pub fn verify_on<'a>(
    work: &'a VerifyWork,
    location: &str,
    pool: Option<Arc<dyn Pool>>,
) -> BoxFuture<'a, Result<TableCheck>> {
    let table = work.job_table(location);
    let means = PhaseMeans {
        limits: work.limits.clone(),
        observer: None,
    };
    let job = Job::new(pool, (table.attempt, means), &[], work.bytes()).on(&table);
    Box::pin(async move { run(&job, &table, work).await })
}

async fn run(job: &Job, table: &JobTable, work: &VerifyWork) -> Result<TableCheck> {
    let mut check = TableCheck {
        version: work.snapshot.version,
        ..TableCheck::default()
    };
    let files = check_listing(work, &mut check).await?;
    let depth = if check.differences_count > 0 {
        Depth::Vectors
    } else if work.with_index {
        Depth::Keys
    } else {
        Depth::Rows
    };
    let task_bytes = scans::task_bytes(work.bytes(), job.width()?);
    let mut findings = gather(job, file_tasks(&files, task_bytes, depth)).await?;
    check.deleted_rows = findings.deleted_rows;
    for fault in std::mem::take(&mut findings.faults).into_values() {
        check.differ(fault);
    }
    // The keys of a corrupt file cannot be compared.
    if !work.with_index || check.differences_count > 0 {
        return Ok(check);
    }
    findings.add(gather(job, index_tasks(job, table)?).await?);
    if !findings.has_mismatch && findings.stored == findings.indexed {
        check.rows = Some(findings.stored.live);
        check.tombstones = Some(findings.stored.tombstones);
        return Ok(check);
    }
    tracing::info!(
        table = work.resolved.spec.name,
        "the checksum of the index differs; comparing every key"
    );
    let compared = gather(job, vec![(VerifyTask::Differences, None)])
        .await?
        .compared;
    let compared = compared.ok_or_else(unexpected)?;
    Ok(TableCheck {
        rows: compared.rows,
        tombstones: compared.tombstones,
        differences_count: compared.differences_count,
        differences: compared.differences,
        ..check
    })
}

/// Divides the index among the owners of its ranges, or by hash if some run crosses their shares.
fn index_tasks(job: &Job, table: &JobTable) -> Result<Vec<OwnedTask>> {
    let view = table.view(COORDINATOR)?;
    let owners = job.owners(&view)?.filter(|owners| {
        view.index.manifest().runs.iter().all(|run| {
            let ranges = view.ranges.boundaries().ranges_of(run.keys);
            owners.of(ranges.start) == owners.of(ranges.end - 1)
        })
    });
    if let Some(owners) = owners {
        let shares = owners.shares.into_iter();
        return Ok(shares
            .map(|(share, owner)| (VerifyTask::Ranges(share), Some(owner)))
            .collect());
    }
    // Each share opens every run, so a worker gets only one.
    let count = job.worker_count()?;
    let share = |number| (VerifyTask::Index(IndexShare { number, count }), None);
    Ok((0..count).map(share).collect())
}

fn file_tasks(files: &[Arc<AddFile>], task_bytes: u64, depth: Depth) -> Vec<OwnedTask> {
    let pieces = files
        .iter()
        .flat_map(|file| FilePiece::divide(file, task_bytes))
        .collect();
    scans::shares(pieces, |piece| piece.bytes, task_bytes)
        .into_iter()
        .map(|pieces| (VerifyTask::Files(FilesTask { pieces, depth }), None))
        .collect()
}

async fn gather(job: &Job, tasks: Vec<OwnedTask>) -> Result<Findings> {
    let tasks = tasks
        .into_iter()
        .map(|(task, owner)| (Task::Verify(Arc::new(task)), owner))
        .collect();
    let mut all = Findings::default();
    for outcome in job.run_owned(tasks).await? {
        let Outcome::Verify(findings) = outcome else {
            return Err(unexpected());
        };
        all.add(*findings);
    }
    Ok(all)
}
