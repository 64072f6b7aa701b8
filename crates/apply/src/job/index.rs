//! Builds and maintains a table's index. Each key range is a task on its owner.

use std::ops::Range;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_index::{
    IndexJob, IndexManifest, KeySpan, MergedRuns, RangeSplit, RunDescriptor, RunGroup,
};

use super::pool::Peer;
use super::scheduler::{Job, unexpected};
use super::task::{Outcome, SampleTask, Task};
use crate::events::ranges::key::KeyRange;
use crate::maintenance::index_rebuild::IndexTask;
use crate::maintenance::key_map::{FileRows, KeyMap, RankMap, sort_columns};
use crate::maintenance::verify::VerifyTask;
use crate::resources::spill::batched;
use crate::table::TableView;
use crate::table::context::{COORDINATOR, JobTable};
use crate::table::progress::index_of;
use crate::table::ranges::{RangeChange, live_rows};

/// Samples for each key range. A task reads about one interval too many at each end of its share of a file.
const SAMPLES_PER_RANGE: usize = 32;
/// Samples for each part of a split range. Parts then differ by about a tenth, even if all files overlap.
const SAMPLES_PER_PART: u64 = 128;
/// An interval that exceeds every file, so that little more than its first and last key is read.
const ENDS_INTERVAL: usize = u32::MAX as usize;
/// Samples of one task, and what opening a file costs in that unit.
const TASK_SAMPLES: (usize, usize) = (256, 8);
/// Tasks that sample at most.
const SAMPLE_TASKS_MAX: usize = 256;
/// Without boundaries, every shard reads all unsorted files and tombstones. That may cost this many times the keys.
const REREAD_FACTOR: u64 = 4;

/// The result of an index job.
#[derive(Debug, Default)]
pub(crate) struct IndexUpkeep {
    pub merged: Vec<MergedRuns>,
    pub ranges: Option<RangeChange>,
}

/// Carries out the maintenance that is due on a version.
///
/// # Errors
/// `CORRUPT` for a damaged run or file; failures of storage or of workers.
pub(super) async fn maintain(job: &Job, table: &JobTable, due: &IndexJob) -> Result<IndexUpkeep> {
    let view = table.view(COORDINATOR)?;
    let mut upkeep = IndexUpkeep::default();
    match due {
        IndexJob::Merge(groups) => upkeep.merged = Box::pin(merge(job, &view, groups)).await?,
        IndexJob::Rebuild(group) => {
            let manifest = view.index.manifest();
            let ranges = due.ranges(manifest, view.ranges.boundaries());
            let first = ranges.first().copied().unwrap_or(0);
            upkeep.merged.push(MergedRuns {
                replaced: group.runs(manifest),
                runs: Box::pin(build_ranges(job, &view, first..first + ranges.len())).await?,
            });
        }
        IndexJob::Divide(target) => upkeep.ranges = Some(RangeChange::Free(*target)),
        IndexJob::Split(due) => upkeep.ranges = Some(Box::pin(split(job, &view, due)).await?),
    }
    Ok(upkeep)
}

async fn merge(job: &Job, table: &TableView, groups: &[RunGroup]) -> Result<Vec<MergedRuns>> {
    let owners = job.owners(table)?;
    let mut tasks = Vec::new();
    for group in groups {
        let span = group
            .runs(table.index.manifest())
            .pop()
            .and_then(|run| run.keys);
        let range = table.ranges.boundaries().ranges_of(span).start;
        let owner = owners.as_ref().map(|owners| owners.of(range));
        tasks.push((Task::MergeRuns(group.clone()), owner));
    }
    let outcomes = job.run_owned(tasks).await?.into_iter();
    outcomes
        .map(|outcome| match outcome {
            Outcome::MergeRuns(merged) => Ok(merged),
            _ => Err(unexpected()),
        })
        .collect()
}

async fn split(job: &Job, table: &TableView, split: &RangeSplit) -> Result<RangeChange> {
    let rows = split.keys.min(live_rows(&table.snapshot));
    let span = table.ranges.boundaries().span_of(split.range);
    let interval = rows / (split.parts as u64 * SAMPLES_PER_PART);
    let map = rank_map(job, table, span, interval).await?;
    Ok(RangeChange::Sampled {
        version: Arc::clone(&table.snapshot),
        ranges: table
            .ranges
            .after_split(split, map.quantiles(&span, split.parts)),
    })
}

/// Builds one run for each of some ranges. Unless these are all ranges, no run of the index may cross their ends.
async fn build_ranges(
    job: &Job,
    table: &TableView,
    ranges: Range<usize>,
) -> Result<Vec<RunDescriptor>> {
    let owners = job.owners(table)?;
    let owner = |range: usize| owners.as_ref().map(|owners| owners.of(range));
    let rows = live_rows(&table.snapshot);
    let samples = table.ranges.count() * SAMPLES_PER_RANGE;
    let boundaries = table.ranges.boundaries();
    let last = boundaries.span_of(ranges.end.saturating_sub(1));
    let covered = boundaries.span_of(ranges.start).union(last);
    let map = rank_map(job, table, covered, rows / samples as u64).await?;
    let expected = if ranges.len() == table.ranges.count() {
        rows
    } else {
        indexed_rows(job, ranges.clone(), owner(ranges.start)).await?
    };
    let tasks = |map: Option<&RankMap>| {
        let mut tasks = Vec::new();
        for range in ranges.clone() {
            let span = boundaries.span_of(range);
            let mut task = IndexTask::of_span(table, span);
            if let Some(map) = map {
                let parts = map.rows_in(&span).into_iter();
                task.files = parts.map(|part| (part.file, Some(part.rows))).collect();
            }
            tasks.push((task, owner(range)));
        }
        tasks
    };
    let runs = run(job, tasks(Some(&map))).await?;
    // Ranks can contradict key order, so only the count proves that the tasks have seen every row.
    if runs.iter().map(|run| run.live).sum::<u64>() == expected {
        return Ok(runs);
    }
    tracing::warn!(
        table = table.resolved.spec.name,
        "key ranges of the index lack rows; building them from whole files"
    );
    for unused in runs {
        table.root.delete(&unused.path).await?;
    }
    run(job, tasks(None)).await
}

/// The live rows that the index has in some ranges, or none if their runs are damaged.
async fn indexed_rows(job: &Job, ranges: Range<usize>, owner: Option<Peer>) -> Result<u64> {
    let task = Task::Verify(Arc::new(VerifyTask::Ranges(ranges)));
    match job.run_owned(vec![(task, owner)]).await?.pop() {
        Some(Outcome::Verify(findings)) => Ok(findings.indexed.live),
        _ => Err(unexpected()),
    }
}

/// Samples the files that may have keys of a span.
async fn rank_map(job: &Job, table: &TableView, span: KeySpan, interval: u64) -> Result<RankMap> {
    let interval = usize::try_from(interval).unwrap_or(usize::MAX).max(1);
    let mut files: Vec<Arc<AddFile>> = table.snapshot.files.iter().cloned().collect();
    if span != KeySpan::ALL {
        // A file's tag has its ends too, but in the key types from before any widening.
        let ends = Box::pin(sample(job, &files, ENDS_INTERVAL)).await?;
        let near = RankMap::new(ends, &sort_columns(table), ENDS_INTERVAL)?.rows_in(&span);
        files = near.into_iter().map(|part| part.file).collect();
    }
    let samples = Box::pin(sample(job, &files, interval)).await?;
    RankMap::new(samples, &sort_columns(table), interval)
}

/// Samples files for a job with so many key ranges.
///
/// # Errors
/// Failures of storage or of workers.
pub(super) async fn key_map(job: &Job, files: &[Arc<AddFile>], ranges: usize) -> Result<KeyMap> {
    let mut rows = 0;
    for file in files {
        rows += FileRows::whole(file)?.rows.len();
    }
    let interval = usize::div_ceil(rows, ranges.max(1) * SAMPLES_PER_RANGE).max(1);
    sample(job, files, interval).await
}

async fn sample(job: &Job, files: &[Arc<AddFile>], interval: usize) -> Result<KeyMap> {
    let whole = files
        .iter()
        .map(FileRows::whole)
        .collect::<Result<Vec<_>>>()?;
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

/// The index of a version. It is cut at the boundaries, or else sharded if that divides the work among workers.
///
/// # Errors
/// `CORRUPT` when two live rows have one key or a file is damaged; failures of storage or of workers.
pub(super) async fn build(job: &Job, table: &JobTable) -> Result<IndexManifest> {
    let mut manifest = index_of(&table.snapshot).cleared();
    if table.resolved.columns.is_empty() {
        return Ok(manifest);
    }
    let view = Box::new(table.view(COORDINATOR)?);
    if view.ranges.is_divided() {
        manifest.runs = Box::pin(build_ranges(job, &view, 0..view.ranges.count())).await?;
        return Ok(manifest);
    }
    let whole = IndexTask::whole(&view);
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
            ranks: None,
        };
        let tasks = Vec::from_iter(map.ranges(count).into_iter().map(|keys| (task(keys), None)));
        manifest.runs = run(job, tasks).await?;
        // A file that is not as sorted as its tag says would have rows that no task looked at.
        if manifest.runs.iter().map(|run| run.live).sum::<u64>() == live {
            return Ok(manifest);
        }
        tracing::warn!(
            table = table.resolved.spec.name,
            "shards of the index lack rows; building it as one run"
        );
    }
    manifest.runs = run(job, vec![(whole, None)]).await?;
    Ok(manifest)
}

async fn run(job: &Job, tasks: Vec<(IndexTask, Option<Peer>)>) -> Result<Vec<RunDescriptor>> {
    let tasks = tasks
        .into_iter()
        .map(|(task, owner)| (Task::Index(Arc::new(task)), owner));
    let mut runs = Vec::new();
    for outcome in job.run_owned(tasks.collect()).await? {
        let Outcome::Index(run) = outcome else {
            return Err(unexpected());
        };
        runs.extend(run.map(|run| *run));
    }
    Ok(runs)
}
