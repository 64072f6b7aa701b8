//! Builds a table's index from its rows, as shards if the job has workers.

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_index::{IndexManifest, RunDescriptor};

use super::scheduler::{Job, unexpected};
use super::task::{Outcome, SampleTask, Task};
use crate::events::ranges::key::KeyRange;
use crate::maintenance::index_rebuild::IndexTask;
use crate::maintenance::key_map::{FileRows, KeyMap};
use crate::resources::spill::batched;
use crate::table::context::{COORDINATOR, JobTable};
use crate::table::progress::index_of;

/// Samples for each key range. A task reads about one interval too many at each end of its share of a file.
const SAMPLES_PER_RANGE: usize = 32;
/// Samples of one task, and what opening a file costs in that unit.
const TASK_SAMPLES: (usize, usize) = (256, 8);
/// Tasks that sample at most.
const SAMPLE_TASKS_MAX: usize = 256;
/// Every shard reads all unsorted files and tombstones. That may cost this many times the table's keys.
const REREAD_FACTOR: u64 = 4;

/// Samples files for a job with so many key ranges.
///
/// # Errors
/// Failures of storage or of workers.
pub(super) async fn key_map(job: &Job, files: &[Arc<AddFile>], ranges: usize) -> Result<KeyMap> {
    let whole = files
        .iter()
        .map(FileRows::whole)
        .collect::<Result<Vec<_>>>()?;
    let rows: usize = whole.iter().map(|own| own.rows.len()).sum();
    let interval = rows.div_ceil(ranges.max(1) * SAMPLES_PER_RANGE).max(1);
    let (task_samples, file_samples) = TASK_SAMPLES;
    let cost = |own: &FileRows| own.rows.len() / interval + file_samples;
    let task_samples = task_samples.max(whole.iter().map(cost).sum::<usize>() / SAMPLE_TASKS_MAX);
    let task = |files: Vec<FileRows>| {
        let files = files.into_iter().map(|own| own.file).collect();
        Task::Sample(SampleTask { files, interval })
    };
    let tasks = batched(whole, cost, task_samples)
        .into_iter()
        .map(task)
        .collect();
    let (mut map, mut files) = (KeyMap::default(), files.iter());
    for outcome in job.run_all(tasks).await? {
        let Outcome::Sample(samples) = outcome else {
            return Err(unexpected());
        };
        for sample in samples {
            map.add(files.next().ok_or_else(unexpected)?, sample)?;
        }
    }
    Ok(map)
}

/// The index of a version. It is sharded if `must_shard`, or if that divides the work among workers.
///
/// # Errors
/// `CORRUPT` when two live rows have one key or a file is damaged; failures of storage or of workers.
pub(super) async fn build(job: &Job, table: &JobTable, must_shard: bool) -> Result<IndexManifest> {
    let mut manifest = index_of(&table.snapshot).cleared();
    if table.resolved.columns.is_empty() {
        return Ok(manifest);
    }
    let mut whole = IndexTask::whole(&table.view(COORDINATOR)?);
    let files: Vec<Arc<AddFile>> = whole
        .files
        .iter()
        .map(|(file, _)| Arc::clone(file))
        .collect();
    let (mut live, mut unsorted) = (0, whole.states.iter().map(|file| file.rows).sum::<u64>());
    for file in &files {
        let rows = file.num_records().unwrap_or_default();
        live += rows.saturating_sub(file.deleted_count());
        unsorted += if file.key_range().is_some() { 0 } else { rows };
    }
    let bytes: u64 = files.iter().map(|file| file.size.unsigned_abs()).sum();
    let width = job
        .width()?
        .filter(|_| !table.resolved.spec.keys.is_empty());
    let count = width.map_or(1, |width| {
        let worth = usize::try_from(bytes / width.bytes_per_worker).unwrap_or(usize::MAX);
        let affordable =
            usize::try_from(REREAD_FACTOR * live / unsorted.max(1)).unwrap_or(usize::MAX);
        IndexManifest::shards_for(live)
            .max(worth.min(width.slots))
            .min(affordable)
    });
    if count > 1 {
        let map = key_map(job, &files, count).await?;
        let task = |keys: KeyRange| IndexTask {
            files: map
                .rows_in(&keys)
                .into_iter()
                .map(|own| (own.file, Some(own.rows)))
                .collect(),
            states: whole.states.clone(),
            shard: Some(keys),
        };
        manifest.runs = run(job, map.ranges(count).into_iter().map(task).collect()).await?;
        // A file that is not as sorted as its tag says would have rows that no task looked at.
        if manifest.runs.iter().map(|run| run.live).sum::<u64>() == live {
            return Ok(manifest);
        }
        tracing::warn!(
            table = table.resolved.spec.name,
            "shards of the index lack rows; building it as one run"
        );
    }
    whole.shard = must_shard.then(KeyRange::default);
    manifest.runs = run(job, vec![whole]).await?;
    Ok(manifest)
}

async fn run(job: &Job, tasks: Vec<IndexTask>) -> Result<Vec<RunDescriptor>> {
    let tasks = tasks.into_iter().map(|task| Task::Index(Arc::new(task)));
    let mut runs = Vec::new();
    for outcome in job.run_all(tasks.collect()).await? {
        let Outcome::Index(run) = outcome else {
            return Err(unexpected());
        };
        runs.extend(run.map(|run| *run));
    }
    Ok(runs)
}
