//! A compaction as a job. A large partition is divided by key range, so that the files of its tasks do not overlap.
//!
//! In a divided table, each task runs on the owner of its keys, however small it is. Only a tail of ascending keys
//! moves among the workers, because one owner would otherwise do all maintenance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_index::Mark;

use super::index;
use super::pool::{Peer, Pool};
use super::scheduler::{Job, Width, log_phase, unexpected};
use super::task::{Outcome, Task};
use crate::events::ranges::key::KeyRange;
use crate::maintenance::compaction::homes::{FileHomes, middle};
use crate::maintenance::compaction::rewrite::{RewriteGroup, RewriteTask};
use crate::maintenance::compaction::tails::{tail_ranges, tail_start};
use crate::maintenance::compaction::{CompactionPlan, FileGroup, Rewritten};
use crate::maintenance::key_map::FileRows;
use crate::resources::limits::Limits;
use crate::resources::spill::batched;
use crate::table::TableView;
use crate::table::context::{COORDINATOR, JobTable};
use crate::table::progress::index_of;
use crate::work::PhaseMeans;

/// Tasks whose index runs overlap, at most: each makes lookups slower until the runs are merged.
const OVERLAPPING_TASKS_MAX: u64 = 8;
/// Tasks of a job at most.
const TASKS_MAX: u64 = 256;
/// A tail is divided into parts of at least this fraction of the target size.
const TAIL_PART_FRACTION: u64 = 32;
/// Opening a file takes as long as merging this many bytes.
const OPEN_FILE_BYTES: u64 = 16 << 10;

/// A plan, and the attempt that carries it out.
#[derive(Clone, Debug)]
pub struct CompactionWork {
    /// The version that the plan is of.
    pub table: JobTable,
    /// What is rewritten.
    pub plan: CompactionPlan,
    /// Keeps a place in the index for the moved rows.
    pub mark: Option<Arc<Mark>>,
    /// Bytes of a new file, about.
    pub target_bytes: u64,
    /// Whether the job may write smaller files in order to use all workers. Otherwise they would be due again.
    pub prefers_speed: bool,
    /// Memory and temporary space of this node.
    pub limits: Limits,
}

impl CompactionWork {
    /// Marks the index for a plan. No batch may be running, because its tasks would not know the mark.
    #[must_use]
    pub fn mark(table: &JobTable, plan: &CompactionPlan) -> Option<Arc<Mark>> {
        let mark = table.indexes.mark(&index_of(&table.snapshot))?;
        if plan.index.is_some() || plan.may_merge_runs {
            mark.reserve();
        }
        Some(Arc::new(mark))
    }

    /// The bytes that it reads, with an allowance for opening each data file.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let files = self.plan.groups.iter().flat_map(|group| &group.files);
        let states: u64 = self
            .plan
            .states
            .iter()
            .flatten()
            .map(|file| file.bytes)
            .sum();
        let index = index_of(&self.table.snapshot);
        let runs = self.plan.index.as_ref().map_or(0, |job| job.bytes(&index));
        let cost = |file: &Arc<AddFile>| file.size.unsigned_abs() + OPEN_FILE_BYTES;
        files.map(cost).sum::<u64>() + states + runs
    }
}

/// Rewrites the files of a plan, on the workers of a pool or in this process.
///
/// # Errors
/// Failures of storage or of workers; `CORRUPT` when a file contradicts the version. What was written carries the
/// attempt's name.
pub async fn compact(work: &CompactionWork, pool: Option<Arc<dyn Pool>>) -> Result<Rewritten> {
    let (table, is_local) = (&work.table, pool.is_none());
    let means = PhaseMeans {
        limits: work.limits.clone(),
        observer: None,
    };
    let job = Job::new(pool, (table.attempt, means), &[], work.bytes()).on(table);
    let view = table.view(COORDINATOR)?;
    let files: Vec<_> = work
        .plan
        .groups
        .iter()
        .flat_map(|group| &group.files)
        .cloned()
        .collect();
    let mut rewritten = Rewritten::begin(
        &view,
        &files,
        &work.limits,
        &table.indexes,
        work.mark.clone(),
    )
    .await?;
    // First, since damage in the index ends the job.
    if let Some(due) = &work.plan.index {
        let upkeep = Box::pin(index::maintain(&job, table, due)).await?;
        rewritten.merged_runs = upkeep.merged;
        rewritten.range_change = upkeep.ranges;
    }
    let mut tasks = Vec::new();
    let mut orders = Vec::new();
    for (task, owner) in Box::pin(owned_tasks(&job, work, &view)).await? {
        let task = Arc::new(RewriteTask {
            accepts_ranges: true,
            ..task
        });
        orders.push((Task::Rewrite(Arc::clone(&task)), owner));
        tasks.push(task);
    }
    let mut phase = job.start_owned(orders, None)?;
    while let Some(done) = phase.next().await? {
        let Outcome::Rewrite(outcome) = done.outcome else {
            return Err(unexpected());
        };
        rewritten.take(&tasks[done.task], *outcome, done.rows)?;
    }
    log_phase("compose", 1);
    rewritten.complete()?;
    if is_local {
        rewritten.open_runs(&view).await?;
    }
    Ok(rewritten)
}

/// The tasks of a plan, each with the owner of its keys if it has one.
async fn owned_tasks(
    job: &Job,
    work: &CompactionWork,
    view: &TableView,
) -> Result<Vec<(RewriteTask, Option<Peer>)>> {
    let owners = job.owners(view)?;
    let owner_of = |range: usize| owners.as_ref().map(|owners| owners.of(range));
    let homes = FileHomes::new(&view.ranges)?;
    let mut shares: BTreeMap<Option<Peer>, Vec<&FileGroup>> = BTreeMap::new();
    let mut tasks = Vec::new();
    let mut tails = Vec::new();
    for (task, range) in interval_tasks(job, work, view, &homes).await? {
        tasks.push((task, owner_of(range)));
    }
    let groups = work.plan.groups.iter();
    for group in groups.filter(|group| group.interval_bytes.is_none()) {
        // The groups of a full rewrite span all shares.
        let file = group.files.first().filter(|_| !work.prefers_speed);
        let owner = file.and_then(|file| owner_of(homes.home(file)));
        let Some((older, tail)) = tail_tasks(job, work, group).await? else {
            shares.entry(owner).or_default().push(group);
            continue;
        };
        tasks.extend(older.map(|task| (task, owner)));
        tails.extend(tail);
    }
    for (owner, groups) in shares {
        for task in file_tasks(job, work, &groups).await? {
            tasks.push((task, owner.clone()));
        }
    }
    if work.plan.may_merge_runs {
        permit_merges(&mut tasks, &work.plan, view, &homes);
    }

    // A tail merges no runs, so its worker needs little of the index. Each job starts with another worker.
    for (turn, task) in (work.table.snapshot.version.0..).zip(tails) {
        tasks.push((task, owners.as_ref().map(|owners| owners.in_turn(turn))));
    }

    let is_one_task = job.width()?.is_none() && !view.ranges.is_divided();
    for states in &work.plan.states {
        if is_one_task && let Some((only, _)) = tasks.first_mut() {
            only.states.clone_from(states);
            continue;
        }
        let span = states.first().and_then(|file| file.keys);
        let range = middle(&view.ranges.boundaries().ranges_of(span));
        let task = RewriteTask {
            states: states.clone(),
            ..RewriteTask::default()
        };
        tasks.push((task, owner_of(range)));
    }
    Ok(tasks)
}

/// Divides a group that mostly has new, ascending keys: into a task for the older keys if it has any, and those of its tail.
async fn tail_tasks(
    job: &Job,
    work: &CompactionWork,
    group: &FileGroup,
) -> Result<Option<(Option<RewriteTask>, Vec<RewriteTask>)>> {
    if !work.plan.may_cut_tails || work.table.resolved.spec.keys.is_empty() {
        return Ok(None);
    }
    let Some(start) = tail_start(work.table.snapshot.files.iter(), group, work.target_bytes) else {
        return Ok(None);
    };
    let bytes: u64 = group.files.iter().map(live_bytes).sum();
    let parts = bytes / (work.target_bytes / TAIL_PART_FRACTION).max(1);
    let parts = usize::try_from(parts)
        .unwrap_or(usize::MAX)
        .clamp(1, job.worker_count()?);
    let map = index::key_map(job, &group.files, parts).await?;
    let Some(ranges) = tail_ranges(&map.live_keys(), start, parts) else {
        return Ok(None);
    };

    let mut tasks = ranges.into_iter().map(|keys| {
        let inputs = map.rows_in(&keys);
        (!inputs.is_empty()).then(|| RewriteTask {
            groups: vec![part(group, inputs)],
            keys,
            target_bytes: work.target_bytes,
            is_shard: true,
            ..RewriteTask::default()
        })
    });
    Ok(Some((tasks.next().flatten(), tasks.flatten().collect())))
}

/// The tasks of the groups that are cut into intervals, each with its key range. Intervals must not span ranges, and a
/// range is not divided further, because the intervals of its parts would overlap.
async fn interval_tasks(
    job: &Job,
    work: &CompactionWork,
    view: &TableView,
    homes: &FileHomes,
) -> Result<Vec<(RewriteTask, usize)>> {
    let empty = RewriteTask {
        target_bytes: work.target_bytes,
        is_shard: job.width()?.is_some(),
        ..RewriteTask::default()
    };
    let mut whole_groups: BTreeMap<usize, RewriteTask> = BTreeMap::new();
    let mut tasks = Vec::new();
    let groups = work.plan.groups.iter();
    for group in groups.filter(|group| group.interval_bytes.is_some()) {
        let touched = homes.touched_by_any(&group.files);
        if touched.len() == 1 {
            let task = whole_groups.entry(touched.start);
            let task = task.or_insert_with(|| empty.clone());
            task.groups.push(whole(group)?);
            continue;
        }
        let map = index::key_map(job, &group.files, touched.len()).await?;
        let ranges = view.ranges.key_ranges()?;
        let starts = ranges[touched.start + 1..touched.end].iter();
        let bounds: Vec<_> = starts.map(|range| range.start.clone()).collect();
        for (range, keys) in touched.zip(KeyRange::between(&bounds)) {
            let groups = vec![part(group, map.rows_in(&keys))];
            let task = RewriteTask {
                groups,
                keys,
                ..empty.clone()
            };
            tasks.push((task, range));
        }
    }
    tasks.extend(whole_groups.into_iter().map(|(range, task)| (task, range)));
    Ok(tasks)
}

/// Lets the task with the most rows of each range merge its runs, unless the plan merges them anyway.
fn permit_merges(
    tasks: &mut [(RewriteTask, Option<Peer>)],
    plan: &CompactionPlan,
    view: &TableView,
    homes: &FileHomes,
) {
    let mut rows: BTreeMap<(usize, usize), usize> = BTreeMap::new();
    for (number, (task, _)) in tasks.iter().enumerate() {
        for input in task.groups.iter().flat_map(|group| &group.inputs) {
            *rows.entry((homes.home(&input.file), number)).or_default() += input.rows.len();
        }
    }
    let mut merged = plan.index.as_ref().map_or_else(BTreeSet::new, |job| {
        job.ranges(view.index.manifest(), view.ranges.boundaries())
    });
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(_, rows)| *rows);
    for ((range, number), _) in rows.into_iter().rev() {
        if merged.insert(range) {
            tasks[number].0.merged_ranges.push(range);
        }
    }
}

/// Divides large groups into tasks, and packs small ones.
async fn file_tasks(
    job: &Job,
    work: &CompactionWork,
    groups: &[&FileGroup],
) -> Result<Vec<RewriteTask>> {
    let has_keys = !work.table.resolved.spec.keys.is_empty();
    let empty = RewriteTask {
        target_bytes: work.target_bytes,
        ..RewriteTask::default()
    };
    let Some(width) = job.width()? else {
        let groups = groups.iter().copied().map(whole).collect::<Result<_>>()?;
        return Ok(vec![RewriteTask { groups, ..empty }]);
    };
    let bytes = |group: &FileGroup| group.files.iter().map(live_bytes).sum::<u64>();
    let total: u64 = groups.iter().copied().map(bytes).sum();
    let task_bytes = task_bytes(work, total, width, has_keys);
    let (mut tasks, mut small) = (Vec::new(), Vec::new());
    for &group in groups {
        let count =
            usize::try_from((bytes(group) + task_bytes / 2) / task_bytes).unwrap_or(usize::MAX);
        if count < 2 || bytes(group) < total / OVERLAPPING_TASKS_MAX {
            small.push(group);
            continue;
        }
        let map = index::key_map(job, &group.files, count).await?;
        tasks.extend(map.ranges(count).into_iter().map(|keys| RewriteTask {
            groups: vec![part(group, map.rows_in(&keys))],
            keys,
            is_shard: has_keys,
            ..empty.clone()
        }));
    }
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let cost = |group: &FileGroup| bytes(group) + OPEN_FILE_BYTES * group.files.len() as u64;
    let total_cost: u64 = groups.iter().copied().map(cost).sum();
    let packed_bytes = width
        .bytes_per_worker
        .max(total_cost.div_ceil(OVERLAPPING_TASKS_MAX));
    for groups in batched(small, |group| size(cost(group)), size(packed_bytes)) {
        tasks.push(RewriteTask {
            groups: groups.into_iter().map(whole).collect::<Result<_>>()?,
            is_shard: has_keys,
            ..empty.clone()
        });
    }
    Ok(tasks)
}

/// The live bytes of a task that takes a key range. The index runs of a table without keys all overlap.
fn task_bytes(work: &CompactionWork, total: u64, width: Width, has_keys: bool) -> u64 {
    let least = match work.prefers_speed {
        true => width.bytes_per_worker / 2,
        // A range of narrow rows stays in one task, which then writes its index once.
        false if work.plan.may_merge_runs => work.target_bytes,
        false => work.target_bytes / 2,
    };
    let tasks_max = if has_keys {
        TASKS_MAX
    } else {
        OVERLAPPING_TASKS_MAX
    };
    let share = total.div_ceil(width.slots as u64).min(work.target_bytes);
    share.max(least).max(total.div_ceil(tasks_max)).max(1)
}

fn live_bytes(file: &Arc<AddFile>) -> u64 {
    let rows = file.num_records().unwrap_or_default().max(1);
    let live = u128::from(rows.saturating_sub(file.deleted_count()));
    u64::try_from(u128::from(file.size.unsigned_abs()) * live / u128::from(rows))
        .unwrap_or(u64::MAX)
}

fn whole(group: &FileGroup) -> Result<RewriteGroup> {
    let inputs = group.files.iter().map(FileRows::whole);
    Ok(part(group, inputs.collect::<Result<_>>()?))
}

fn part(group: &FileGroup, inputs: Vec<FileRows>) -> RewriteGroup {
    RewriteGroup {
        inputs,
        level: group.level,
        interval_bytes: group.interval_bytes,
    }
}
