//! A compaction as a job. A large partition is divided by key range, so that the files of its tasks do not overlap.

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_index::{IndexJob, MergedRuns};

use super::index;
use super::pool::Pool;
use super::scheduler::{Job, Width, log_phase, unexpected};
use super::task::{Outcome, Task};
use crate::maintenance::compaction::rewrite::{RewriteGroup, RewriteTask};
use crate::maintenance::compaction::{CompactionPlan, FileGroup, Rewritten};
use crate::maintenance::key_map::FileRows;
use crate::resources::limits::Limits;
use crate::resources::spill::batched;
use crate::table::context::{COORDINATOR, JobTable};
use crate::table::progress::index_of;
use crate::work::PhaseMeans;

/// Tasks whose index runs overlap, at most: each makes lookups slower until the runs are merged.
const OVERLAPPING_TASKS_MAX: u64 = 8;
/// Tasks of a job at most.
const TASKS_MAX: u64 = 256;

/// A plan, and the attempt that carries it out.
#[derive(Clone, Debug)]
pub struct CompactionWork {
    /// The version that the plan is of.
    pub table: JobTable,
    /// What is rewritten.
    pub plan: CompactionPlan,
    /// Bytes of a new file, about.
    pub target_bytes: u64,
    /// Whether the job may write smaller files in order to use all workers. Otherwise they would be due again.
    pub prefers_speed: bool,
    /// Memory and temporary space of this node.
    pub limits: Limits,
}

impl CompactionWork {
    /// The bytes that it reads, about.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let files = self.plan.groups.iter().flat_map(|group| &group.files);
        let states: u64 = self.plan.states.iter().map(|file| file.bytes).sum();
        let index = index_of(&self.table.snapshot);
        let runs = match &self.plan.index {
            None => 0,
            Some(IndexJob::Shard) => index.bytes(),
            Some(IndexJob::Merge(ranges)) => {
                let runs = ranges
                    .iter()
                    .filter_map(|range| index.runs.get(range.clone()));
                runs.flatten().map(|run| run.bytes).sum()
            }
        };
        files.map(|file| file.size.unsigned_abs()).sum::<u64>() + states + runs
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
    let mut rewritten = Rewritten::begin(&view, &files, &work.limits, &table.indexes).await?;
    // First, since damage in the index ends the job.
    match &work.plan.index {
        None => {}
        Some(IndexJob::Shard) => rewritten.merged_runs.push(MergedRuns {
            replaced: view.index.manifest().runs.clone(),
            runs: Box::pin(index::build(&job, table, true)).await?.runs,
        }),
        Some(IndexJob::Merge(ranges)) => {
            for outcome in job
                .run_all(ranges.iter().cloned().map(Task::MergeRuns).collect())
                .await?
            {
                let Outcome::MergeRuns(merged) = outcome else {
                    return Err(unexpected());
                };
                rewritten.merged_runs.push(merged);
            }
        }
    }
    let tasks: Vec<Arc<RewriteTask>> = tasks(&job, work).await?.into_iter().map(Arc::new).collect();
    let mut phase = job.start(tasks.iter().cloned().map(Task::Rewrite).collect(), None)?;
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

async fn tasks(job: &Job, work: &CompactionWork) -> Result<Vec<RewriteTask>> {
    let (plan, has_keys) = (&work.plan, !work.table.resolved.spec.keys.is_empty());
    let empty = RewriteTask {
        target_bytes: work.target_bytes,
        ..RewriteTask::default()
    };
    let states = RewriteTask {
        states: plan.states.clone(),
        ..empty.clone()
    };
    let Some(width) = job.width()? else {
        let groups = plan.groups.iter().map(whole).collect::<Result<Vec<_>>>()?;
        let is_idle = groups.is_empty() && plan.states.is_empty();
        return Ok(Vec::from_iter(
            (!is_idle).then_some(RewriteTask { groups, ..states }),
        ));
    };
    let bytes = |group: &FileGroup| group.files.iter().map(live_bytes).sum::<u64>();
    let total: u64 = plan.groups.iter().map(bytes).sum();
    let task_bytes = task_bytes(work, total, width, has_keys);
    let (mut tasks, mut small) = (Vec::new(), Vec::new());
    for group in &plan.groups {
        let count =
            usize::try_from((bytes(group) + task_bytes / 2) / task_bytes).unwrap_or(usize::MAX);
        if count < 2 || bytes(group) < total / OVERLAPPING_TASKS_MAX {
            small.push(group);
            continue;
        }
        let map = index::key_map(job, &group.files, count).await?;
        tasks.extend(map.ranges(count).into_iter().map(|keys| RewriteTask {
            groups: vec![RewriteGroup {
                inputs: map.rows_in(&keys),
                level: group.level,
            }],
            keys,
            is_shard: has_keys,
            ..empty.clone()
        }));
    }
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let packed_bytes = width
        .bytes_per_worker
        .max(total.div_ceil(OVERLAPPING_TASKS_MAX));
    for groups in batched(small, |group| size(bytes(group)), size(packed_bytes)) {
        tasks.push(RewriteTask {
            groups: groups.into_iter().map(whole).collect::<Result<_>>()?,
            is_shard: has_keys,
            ..empty.clone()
        });
    }
    tasks.extend((!plan.states.is_empty()).then_some(states));
    Ok(tasks)
}

/// The live bytes of a task that takes a key range. The index runs of a table without keys all overlap.
fn task_bytes(work: &CompactionWork, total: u64, width: Width, has_keys: bool) -> u64 {
    let least = match work.prefers_speed {
        true => width.bytes_per_worker / 2,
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
    Ok(RewriteGroup {
        inputs: group
            .files
            .iter()
            .map(FileRows::whole)
            .collect::<Result<_>>()?,
        level: group.level,
    })
}
