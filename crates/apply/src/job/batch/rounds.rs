//! Runs tasks that need the events of a batch, in as many phases as it takes.
//!
//! A phase ends early if a worker's events are lost, or if many more workers have joined. Before the next one, lost events
//! are read again, and the remaining key ranges are divided for the current workers.

use std::collections::BTreeSet;

use tidegate_change::Result;
use tidegate_index::MergePermits;

use super::ranges;
use super::reading::Reads;
use crate::events::ranges::key::{Key, KeyRange};
use crate::job::pool::Peer;
use crate::job::scheduler::{Done, Job, Phase, Width, unexpected};
use crate::job::task::{MergeInput, MergeTask, Outcome, Step, Task};
use crate::resources::observer::BatchProgress;

/// Link or merge tasks, until each has a result for all its keys.
#[derive(Debug)]
pub(super) struct Rounds<'a> {
    job: &'a Job,
    phase: Option<Phase<'a>>,
    /// The tasks of the next phase.
    waiting: Vec<Task>,
    /// Workers that tasks of this phase have failed to fetch from.
    unreachable: BTreeSet<Peer>,
    /// Reported only by the first phase, because a later one would start from zero.
    progress: Option<BatchProgress>,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(job: &'a Job, tasks: Vec<Task>, progress: Option<BatchProgress>) -> Self {
        Self {
            job,
            phase: None,
            waiting: tasks,
            unreachable: BTreeSet::new(),
            progress,
        }
    }

    /// The next result, with the part of a task that it is for; None after the last.
    ///
    /// # Errors
    /// Failures of storage or of workers; faults of the rules.
    pub(super) async fn next(&mut self, reads: &mut Reads) -> Result<Option<(Task, Done)>> {
        loop {
            let Some(phase) = &mut self.phase else {
                if self.waiting.is_empty() {
                    return Ok(None);
                }
                self.phase = Some(Box::pin(self.start(reads)).await?);
                continue;
            };
            let Some(done) = phase.next().await? else {
                let unfinished = phase.unfinished().into_iter();
                self.waiting
                    .extend(unfinished.map(|task| phase.tasks[task].clone()));
                self.phase = None;
                continue;
            };
            let task = phase.tasks[done.task].clone();
            let stopped = match &done.outcome {
                Outcome::InputLost(worker) => Some((0, worker.clone())),
                Outcome::Merge(outcome) => outcome.stopped.clone(),
                _ => None,
            };
            let Some((count, worker)) = stopped else {
                return Ok(Some((task, done)));
            };
            phase.halt();
            self.unreachable.insert(worker);
            let (merged, rest) = steps(&task)
                .split_at_checked(count)
                .ok_or_else(unexpected)?;
            self.waiting.push(with_steps(&task, rest));
            if count > 0 {
                return Ok(Some((with_steps(&task, merged), done)));
            }
        }
    }

    async fn start(&mut self, reads: &mut Reads) -> Result<Phase<'a>> {
        let job = self.job;
        let mut tasks = std::mem::take(&mut self.waiting);
        if let [Task::Merge(task)] = tasks.as_mut_slice()
            && let MergeInput::Own(read) = &mut task.input
        {
            *read = reads.take_only(job).await?;
            return job.start(tasks, self.progress.take());
        }
        reads
            .restore(job, std::mem::take(&mut self.unreachable))
            .await?;
        for task in &mut tasks {
            let current = reads.holders(&key_range(task));
            match task {
                Task::Link(task) => task.holders = current,
                Task::Merge(MergeTask {
                    input: MergeInput::Ranges { holders, .. },
                    ..
                }) => *holders = current,
                _ => {}
            }
        }
        tasks.sort_by(|a, b| first_key(a).cmp(&first_key(b)));
        let mut cancel_slots = None;
        if let Some(width) = reads.merge_width(job)? {
            let bytes = reads.bytes;
            tasks = tasks
                .into_iter()
                .flat_map(|task| divided(task, bytes, width))
                .collect();
            let planned = tasks.iter().filter_map(planned_count).min();
            cancel_slots = planned.and_then(|count| ranges::slots_to_divide(bytes, width, count));
        }
        let tasks = tasks.into_iter().map(with_owner).collect();
        let mut phase = job.start_owned(tasks, self.progress.take())?;
        phase.cancel_at(cancel_slots);
        if reads.is_aligned {
            phase.prefer(|task| reads.main_holder(&key_range(task)));
        }
        Ok(phase)
    }
}

fn steps(task: &Task) -> &[Step] {
    match task {
        Task::Merge(MergeTask {
            input: MergeInput::Ranges { steps, .. },
            ..
        }) => steps,
        _ => &[],
    }
}

/// The keys of all steps of a task; every key if it has no steps.
fn key_range(task: &Task) -> KeyRange {
    KeyRange::covering(steps(task).iter().map(|step| &step.keys))
}

fn with_owner(task: Task) -> (Task, Option<Peer>) {
    let owner = match &task {
        Task::Merge(merge) => merge.owner.clone(),
        _ => None,
    };
    (task, owner.map(|(worker, _)| worker))
}

/// A task without a key range of its own comes last, so that it does not shift the workers' shares.
fn first_key(task: &Task) -> (bool, Option<&Key>) {
    let keys = steps(task).first().map(|step| &step.keys);
    let keys = keys.filter(|keys| !keys.is_everything());
    (keys.is_none(), keys.map(|keys| &keys.start))
}

fn with_steps(task: &Task, kept: &[Step]) -> Task {
    let mut task = task.clone();
    if let Task::Merge(merge) = &mut task
        && let MergeInput::Ranges { steps, .. } = &mut merge.input
    {
        *steps = kept.to_vec();
        // Another part of the task may merge the same runs.
        merge.permits = MergePermits::default();
    }
    task
}

/// The number of tasks that a task was planned as one of; None if it cannot be divided.
fn planned_count(task: &Task) -> Option<usize> {
    match task {
        Task::Merge(merge) if steps(task).len() > 1 && merge.owner.is_none() => {
            Some(merge.tasks as usize)
        }
        _ => None,
    }
}

/// The parts of a task for a job of this width, whose events have this size.
fn divided(mut task: Task, bytes: u64, width: Width) -> Vec<Task> {
    let parts = planned_count(&task).map_or(1, |count| ranges::parts_per_task(bytes, width, count));
    if parts == 1 {
        return vec![task];
    }
    tracing::debug!(
        parts,
        slots = width.slots,
        "dividing a merge task for more workers"
    );
    if let Task::Merge(merge) = &mut task {
        merge.tasks = merge
            .tasks
            .saturating_mul(u32::try_from(parts).unwrap_or(u32::MAX));
    }
    let all = steps(&task);
    ranges::shares(all.len(), parts)
        .map(|share| with_steps(&task, &all[share]))
        .collect()
}
