//! Runs the merge tasks of a batch until every key range is merged once, and passes their results to the composer.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use tidegate_change::Result;
use tidegate_change::spec::TableMode;
use tidegate_delta::path;

use super::ranges;
use super::reading::Reads;
use crate::compose::Composer;
use crate::events::ranges::key::{Key, KeyRange};
use crate::job::index;
use crate::job::pool::{CallError, Peer};
use crate::job::retries::FailedTries;
use crate::job::scheduler::{Done, Job, Width, log_phase, unexpected};
use crate::job::task::{LinkTask, Linked, MergeInput, MergeTask, Outcome, Step, Task};
use crate::maintenance::key_map::FileRows;
use crate::merge::key_changes::journal::Journal;
use crate::merge::part::PartialManifest;
use crate::merge::plan::{BatchTable, MergePlan};
use crate::merge::writing::attempt_output::OwnerFiles;
use crate::merge::writing::feed_decision::{FeedDecision, FeedOutline, decide_feed};
use crate::read::matches::Matches;
use crate::resources::observer::{BatchPhase, BatchProgress};
use crate::table::context::JobTable;

/// Files whose digests a step loads at most. The rows of the others are compared by value.
const STEP_FILES_MAX: usize = 1_000;

/// The merge phase of a batch.
#[derive(Debug)]
pub(super) struct Merging<'a> {
    job: &'a Job,
    context: &'a JobTable,
    table: &'a BatchTable,
    plan: Arc<MergePlan>,
    reads: Reads,
    outlines: Vec<FeedOutline>,
    /// Accepted tasks whose worker holds change rows, with the number of their try.
    feeds: Vec<(Peer, u32, MergeTask)>,
}

impl<'a> Merging<'a> {
    pub(super) fn new(
        job: &'a Job,
        (context, table): (&'a JobTable, &'a BatchTable),
        plan: Arc<MergePlan>,
        reads: Reads,
    ) -> Self {
        Self {
            job,
            context,
            table,
            plan,
            reads,
            outlines: Vec::new(),
            feeds: Vec::new(),
        }
    }

    /// Merges all events. `matches` is set if the job runs in this process.
    ///
    /// # Errors
    /// Failures of storage or of workers; faults of the rules.
    pub(super) async fn run(
        &mut self,
        composer: &mut Composer,
        matches: Option<Arc<Matches>>,
    ) -> Result<()> {
        let whole = MergeTask {
            plan: Arc::clone(&self.plan),
            input: MergeInput::Own(0),
            tasks: 1,
            deletes: self.reads.deletes,
            may_write_run: self.table.view.index.manifest().has_room_for_runs(),
            is_for_feed: false,
            local: matches.map(|matches| (self.table.clone(), matches)),
        };
        let tasks = match self.job.width()?.filter(|_| self.reads.only().is_none()) {
            Some(width) => Box::pin(self.range_tasks(&whole, width)).await?,
            None => vec![whole],
        };
        self.run_tasks(tasks, composer).await
    }

    /// Decides whether the commit needs change files (R-C8), and has the rest of them written if so.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub(super) async fn finish_feed(&mut self, composer: &mut Composer) -> Result<FeedDecision> {
        self.outlines.push(composer.outline());
        let decision = decide_feed(&self.outlines);
        if decision != FeedDecision::Write || self.feeds.is_empty() {
            return Ok(decision);
        }
        log_phase("feed", self.feeds.len());
        let (job, feeds, mut lost) = (self.job, std::mem::take(&mut self.feeds), Vec::new());
        let tasks: Vec<Task> = feeds
            .iter()
            .map(|(_, number, _)| Task::WriteFeed(*number))
            .collect();
        let calls = feeds
            .iter()
            .zip(&tasks)
            .map(|((worker, ..), task)| job.run_at(worker, task, None));
        let results = join_all(calls.collect::<Vec<_>>()).await;
        for ((worker, _, task), result) in feeds.into_iter().zip(results) {
            match result.map(|done| done.outcome) {
                Ok(Outcome::WriteFeed(files)) => take_files(composer, *files)?,
                Ok(_) => return Err(unexpected()),
                Err(failure) => {
                    job.allow_retry(&mut FailedTries::default(), &worker, failure)?;
                    lost.push(MergeTask {
                        is_for_feed: true,
                        may_write_run: false,
                        ..task
                    });
                }
            }
        }
        self.run_tasks(lost, composer).await?;
        Ok(decision)
    }

    /// Divides the keys among tasks.
    async fn range_tasks(&mut self, whole: &MergeTask, width: Width) -> Result<Vec<MergeTask>> {
        let (mut tasks, ranges) = ranges::merge_counts(self.reads.bytes, width);
        let mut bounds = self
            .reads
            .keys
            .bounds(ranges, self.reads.splitters.bounds());
        let linked = self.linked_keys().await?.unwrap_or_else(|| {
            (tasks, bounds) = (1, Vec::new());
            BTreeSet::new()
        });
        let steps = self.steps(KeyRange::between(&bounds)).await?;
        let task = |steps: &[Step], linked| MergeTask {
            input: MergeInput::Ranges {
                holders: Arc::default(),
                steps: steps.to_vec(),
                linked,
            },
            tasks: u32::try_from(tasks.min(bounds.len() + 1)).unwrap_or(u32::MAX),
            ..whole.clone()
        };
        let mut all = Vec::new();
        for share in ranges::shares(steps.len(), tasks) {
            let steps = &steps[share];
            let (start, last) = (&steps[0].keys.start, &steps[steps.len() - 1].keys);
            let own = linked
                .range::<Key, _>(start..)
                .take_while(|key| last.is_before_end(key));
            all.push(task(
                steps,
                Linked::Except(Arc::new(own.cloned().collect())),
            ));
        }
        if !linked.is_empty() {
            // Its keys are in every range, so its index entries cannot be a shard.
            all.push(MergeTask {
                may_write_run: false,
                deletes: 0,
                ..task(&[Step::default()], Linked::Only(Arc::new(linked)))
            });
        }
        Ok(all)
    }

    /// The keys that key changes link; None if they are too many to list.
    async fn linked_keys(&mut self) -> Result<Option<BTreeSet<Key>>> {
        let (settled, table) = (&self.plan.settled, &self.table.view);
        let is_carried = settled.snapshot.is_null() && table.layout.position.is_none();
        if !is_carried || !(settled.has_open_changes || Journal::of(&table.snapshot)?.has_changes())
        {
            return Ok(Some(BTreeSet::new()));
        }
        let mut unreachable = BTreeSet::new();
        loop {
            self.reads.restore(self.job, unreachable).await?;
            let task = Task::Link(LinkTask {
                plan: Arc::clone(&self.plan),
                holders: self.reads.holders(),
            });
            match self.job.run_all(vec![task]).await?.pop() {
                Some(Outcome::Link(keys)) => return Ok(keys),
                Some(Outcome::InputLost(worker)) => unreachable = BTreeSet::from([worker]),
                _ => return Err(unexpected()),
            }
        }
    }

    /// The steps for these ranges. Those of a snapshot table name the stored rows whose digests are worth loading.
    async fn steps(&self, ranges: Vec<KeyRange>) -> Result<Vec<Step>> {
        let step = |keys, stored| Step { keys, stored };
        let stored = &self.context.snapshot.files;
        if self.context.resolved.spec.mode != TableMode::Snapshot || stored.is_empty() {
            return Ok(ranges
                .into_iter()
                .map(|keys| step(keys, Vec::new()))
                .collect());
        }
        let whole = stored
            .iter()
            .map(FileRows::whole)
            .collect::<Result<Vec<_>>>()?;
        let share = whole.iter().map(|own| own.rows.len()).sum::<usize>() / ranges.len();
        // Every step reads all of an unsorted file.
        let is_cheap = |own: &&FileRows| own.file.key_range().is_some() || own.rows.len() <= share;
        let files: Vec<_> = whole
            .iter()
            .filter(is_cheap)
            .map(|own| Arc::clone(&own.file))
            .collect();
        let map = index::key_map(self.job, &files, ranges.len()).await?;
        let known = |keys: KeyRange| {
            let stored = map.rows_in(&keys).into_iter().take(STEP_FILES_MAX);
            let stored = stored.map(|own| (Arc::from(own.file.path.as_str()), own.rows));
            step(keys, stored.collect())
        };
        Ok(ranges.into_iter().map(known).collect())
    }

    async fn run_tasks(
        &mut self,
        mut tasks: Vec<MergeTask>,
        composer: &mut Composer,
    ) -> Result<()> {
        let mut progress = Some(BatchProgress {
            phase: BatchPhase::Merging,
            events_read: self.plan.settled.counts.events,
            buckets_total: self.table.view.resolved.spec.buckets.count(),
            ..BatchProgress::default()
        });
        if let [
            task @ MergeTask {
                input: MergeInput::Own(_),
                ..
            },
        ] = tasks.as_slice()
        {
            return self.run_only(task.clone(), composer).await;
        }
        let mut unreachable = BTreeSet::new();
        while !tasks.is_empty() {
            self.reads
                .restore(self.job, std::mem::take(&mut unreachable))
                .await?;
            let current = self.reads.holders();
            for task in &mut tasks {
                if let MergeInput::Ranges { holders, .. } = &mut task.input {
                    *holders = Arc::clone(&current);
                }
            }
            let running = std::mem::take(&mut tasks);
            let mut phase = self.job.start(
                running.iter().cloned().map(Task::Merge).collect(),
                progress.take(),
            )?;
            while let Some(done) = phase.next().await? {
                let task = running[done.task].clone();
                if let Some((worker, rest)) = self.accept(task, done, composer).await? {
                    phase.halt();
                    unreachable.insert(worker);
                    tasks.push(rest);
                }
            }
            tasks.extend(
                phase
                    .unfinished()
                    .into_iter()
                    .map(|task| running[task].clone()),
            );
            tasks.sort_by(|a, b| first_key(a).cmp(&first_key(b)));
        }
        Ok(())
    }

    /// Runs the only task where its events are. They are read again if it fails there.
    async fn run_only(&mut self, mut task: MergeTask, composer: &mut Composer) -> Result<()> {
        let watcher = || self.job.means.observer.clone();
        let mut is_taken = task.is_for_feed;
        let mut failed_tries = FailedTries::default();
        let done = loop {
            if std::mem::replace(&mut is_taken, true) {
                self.reads.repeat_only(self.job).await?;
            }
            let (worker, number) = self.reads.only().ok_or_else(unexpected)?;
            task.input = MergeInput::Own(*number);
            log_phase("merge", 1);
            let Some(worker) = worker else {
                let done = self.job.run_here(0, &Task::Merge(task), watcher()).await?;
                return composer.take_part(
                    self.job
                        .local
                        .take_merge(done.number)
                        .map_err(CallError::into_error)?,
                );
            };
            match self
                .job
                .run_at(worker, &Task::Merge(task.clone()), watcher())
                .await
            {
                Ok(done) => {
                    self.job.note_success(failed_tries, worker);
                    break done;
                }
                Err(failure) => self.job.allow_retry(&mut failed_tries, worker, failure)?,
            }
        };
        self.accept(task, done, composer).await.map(drop)
    }

    /// Takes a result. If the task stopped early, returns the worker that it could not reach, and the rest of the task.
    async fn accept(
        &mut self,
        mut task: MergeTask,
        done: Done,
        composer: &mut Composer,
    ) -> Result<Option<(Peer, MergeTask)>> {
        let outcome = match done.outcome {
            Outcome::Merge(outcome) => outcome,
            Outcome::InputLost(worker) => return Ok(Some((worker, task))),
            _ => return Err(unexpected()),
        };
        let rest = outcome.stopped.map(|(merged, worker)| {
            let mut rest = task.clone();
            if let (MergeInput::Ranges { steps, .. }, MergeInput::Ranges { steps: later, .. }) =
                (&mut task.input, &mut rest.input)
            {
                *later = steps.split_off(merged.min(steps.len()));
            }
            (worker, rest)
        });
        if task.is_for_feed {
            take_files(composer, change_files(outcome.manifest.files)?)?;
            return Ok(rest);
        }
        composer.take_stage(done.rows).await?;
        composer.take_manifest(outcome.manifest)?;
        self.outlines.push(outcome.outline);
        if let Some(worker) = done.worker.filter(|_| outcome.holds_feed) {
            self.feeds.push((worker, done.number, task));
        }
        Ok(rest)
    }
}

fn first_key(task: &MergeTask) -> Option<&Key> {
    match &task.input {
        MergeInput::Ranges { steps, .. } => steps.first().map(|step| &step.keys.start),
        MergeInput::Own(_) => None,
    }
}

fn take_files(composer: &mut Composer, files: OwnerFiles) -> Result<()> {
    composer.take_manifest(PartialManifest {
        files,
        ..PartialManifest::default()
    })
}

/// Only the change files of a repeated task. No commit names its other files.
fn change_files(all: OwnerFiles) -> Result<OwnerFiles> {
    let mut files = OwnerFiles::default();
    for file in all.changes {
        files.counters.files_written += 1;
        files.counters.bytes_written += file.size.unsigned_abs();
        files.written.push(path::decode(&file.path)?);
        files.changes.push(file);
    }
    Ok(files)
}
