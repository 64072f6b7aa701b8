//! An export as a job: each task sorts and encodes a key range, and their files are passed on in key order.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use tidegate_change::{Error, Result};
use tidegate_delta::actions::AddFile;
use tokio::sync::mpsc;

use super::index;
use super::pool::Pool;
use super::scheduler::{Job, unexpected};
use super::task::{Outcome, Task};
use crate::maintenance::export::{ExportShare, ExportStaging, ExportTask, StagedFile};
use crate::maintenance::key_map::{FileRows, KeyMap};
use crate::resources::limits::{Limits, row_bytes};
use crate::resources::stage::RowKind;
use crate::table::context::JobTable;
use crate::table::state_files::clustering_columns;
use crate::work::PhaseMeans;

/// Tasks of an export at most. A task that exceeds its memory sorts on disk.
const TASKS_MAX: u64 = 4_096;
/// Tasks for each slot whose files may wait on this node for an earlier task, or for the caller.
const TASKS_AHEAD: usize = 2;
/// With more slots, each gets a smaller buffer on this node.
const SLOTS_PER_BUDGET: usize = 8;
/// What opening a file costs, in rows.
const FILE_ROWS: u64 = 2_000;
/// All tasks together may read so many times as much as one task would, because files overlap or are not sorted.
const REREAD_FACTOR: u64 = 2;

/// A version to export.
#[derive(Debug)]
pub struct ExportWork {
    /// The version.
    pub table: JobTable,
    /// Memory and temporary space of this node.
    pub limits: Limits,
    /// The memory of the receiver.
    pub caller_bytes: u64,
    /// Set if workers may write the files.
    pub staging: Option<ExportStaging>,
}

/// A part of an export.
#[derive(Debug)]
pub enum ExportPiece {
    /// A row of [`export_schema`](crate::job::export_schema).
    Bytes(RecordBatch),
    /// A whole file that a worker has written.
    Staged(StagedFile),
}

/// Sends the files of a table's version in order, until the receiver is dropped.
///
/// # Errors
/// `EXPIRED` if vacuum has deleted the version's files; failures of storage or of workers.
pub async fn export(
    work: &ExportWork,
    pool: Option<Arc<dyn Pool>>,
    files: &mpsc::Sender<ExportPiece>,
) -> Result<()> {
    let ExportWork { table, limits, .. } = work;
    let staging = work.staging.as_ref().filter(|_| pool.is_some());
    let stored: Vec<Arc<AddFile>> = table.snapshot.files.iter().cloned().collect();
    let bytes = stored.iter().map(|file| file.size.unsigned_abs()).sum();
    let job_on = |pool, memory_bytes| {
        let limits = Limits {
            memory_bytes,
            ..limits.clone()
        };
        let means = PhaseMeans {
            limits,
            observer: None,
        };
        Job::new(pool, (table.attempt, means), &[], bytes).on(table)
    };
    let job = job_on(pool.clone(), limits.memory_bytes);
    let shares = Box::pin(shares(&job, table, &stored)).await?;
    let (is_divided, mut rows) = (shares.len() > 1, 0);
    let job = match job.width()? {
        // This node buffers the result of each running task.
        Some(width) if is_divided || staging.is_some() => job_on(
            pool,
            limits.memory_bytes / width.slots.div_ceil(SLOTS_PER_BUDGET) as u64,
        ),
        // A single task whose files come here anyway has more memory here than in a worker's slot.
        _ => job_on(None, limits.memory_bytes),
    };
    let task = |share| {
        Task::Export(Arc::new(ExportTask {
            share,
            caller_bytes: work.caller_bytes,
            staging: staging.cloned(),
            needs_file: !is_divided,
        }))
    };
    let tasks: Vec<Task> = shares.into_iter().map(task).collect();
    let mut tasks = tasks.into_iter();
    while !tasks.as_slice().is_empty() {
        let count = job.width()?.map_or(1, |width| width.slots * TASKS_AHEAD);
        let Some(sent) = run_wave(&job, tasks.by_ref().take(count).collect(), files).await? else {
            return Ok(());
        };
        rows += sent;
    }
    // A file that is not as sorted as its tag says would have rows that no task read.
    match live_rows(&stored).filter(|live| is_divided && *live != rows) {
        Some(live) => Err(Error::corrupt(format!(
            "expected {live} rows to export, found {rows}"
        ))),
        None => Ok(()),
    }
}

/// Runs tasks and sends their files in order. Returns their rows; None if the receiver was dropped.
async fn run_wave(
    job: &Job,
    tasks: Vec<Task>,
    files: &mpsc::Sender<ExportPiece>,
) -> Result<Option<u64>> {
    let mut phase = job.start(tasks, None)?;
    let mut waiting = BTreeMap::new();
    let mut next = 0;
    let mut total = 0;
    while let Some(mut done) = phase.next().await? {
        let (rows, staged) = match done.outcome {
            Outcome::Export(rows) => (rows, Vec::new()),
            Outcome::StagedExport(rows, staged) => (rows, staged),
            _ => return Err(unexpected()),
        };
        total += rows;
        if done.task != next {
            done.rows.spill()?;
        }
        waiting.insert(done.task, (staged, done.rows));
        while let Some((staged, mut stage)) = waiting.remove(&next) {
            let sent = stage
                .take(RowKind::Exported)
                .map(|piece| piece.map(ExportPiece::Bytes));
            for piece in staged
                .into_iter()
                .map(ExportPiece::Staged)
                .map(Ok)
                .chain(sent)
            {
                if files.send(piece?).await.is_err() {
                    return Ok(None);
                }
            }
            next += 1;
        }
    }
    Ok(Some(total))
}

/// None if a file has no statistics.
fn live_rows(files: &[Arc<AddFile>]) -> Option<u64> {
    let live = |file: &Arc<AddFile>| {
        Some(
            file.num_records()
                .ok()?
                .saturating_sub(file.deleted_count()),
        )
    };
    files.iter().map(live).sum()
}

/// The share of each task.
async fn shares(
    job: &Job,
    table: &JobTable,
    files: &[Arc<AddFile>],
) -> Result<Vec<Option<ExportShare>>> {
    let (spec, width) = (&table.resolved.spec, job.width()?);
    let memory = width.map_or(job.means.limits.memory_bytes, |width| width.task_bytes / 2);
    let bytes: u64 = files.iter().map(|file| file.size.unsigned_abs()).sum();
    let decoded: u64 = files.iter().map(|file| row_bytes(file.size, 1)).sum();
    let worth = width.map_or(1, |width| {
        (bytes / width.bytes_per_worker).min(width.slots as u64)
    });
    let count = decoded.div_ceil((memory / 4).max(1)).max(worth);
    let count = count
        .min(TASKS_MAX)
        .min(live_rows(files).unwrap_or_default());
    if count < 2 || !clustering_columns(spec, table.snapshot.schema()).is_empty() {
        return Ok(vec![None]);
    }
    let mut count = usize::try_from(count).unwrap_or(usize::MAX);
    let map = index::key_map(job, files, count).await?;
    let whole = files
        .iter()
        .map(FileRows::whole)
        .collect::<Result<Vec<_>>>()?;
    while count > 1 {
        if let Some(shares) = divided(&map, count, REREAD_FACTOR * cost(&whole)) {
            return Ok(shares);
        }
        count /= 2;
    }
    Ok(vec![None])
}

fn cost(inputs: &[FileRows]) -> u64 {
    inputs
        .iter()
        .map(|own| own.rows.len() as u64 + FILE_ROWS)
        .sum()
}

/// At most so many shares; None if reading them costs more than `budget`, apart from one file for each.
fn divided(map: &KeyMap, count: usize, mut budget: u64) -> Option<Vec<Option<ExportShare>>> {
    let share = |keys| {
        let inputs = map.rows_in(&keys);
        budget = (budget + FILE_ROWS).checked_sub(cost(&inputs))?;
        let files = inputs
            .into_iter()
            .map(|own| (own.file.path.as_str().into(), own.rows));
        Some(Some(ExportShare {
            keys,
            files: files.collect(),
        }))
    };
    map.ranges(count).into_iter().map(share).collect()
}
