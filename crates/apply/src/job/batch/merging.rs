//! Runs the merge tasks of a batch until every key range is merged once, and passes their results to the composer.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::spec::TableMode;
use tidegate_index::MergePermits;

use super::feeds::{HeldFeeds, take_change_files};
use super::reading::Reads;
use super::rounds::Rounds;
use super::{aligned, ranges, shares};
use crate::compose::Composer;
use crate::events::ranges::key::{Key, KeyRange};
use crate::job::index;
use crate::job::pool::{CallError, Peer};
use crate::job::scheduler::{Job, Owners, Width, unexpected};
use crate::job::task::{LinkTask, Linked, MergeInput, MergeTask, Outcome, Step, Task};
use crate::maintenance::key_map::FileRows;
use crate::merge::key_changes::journal::Journal;
use crate::merge::plan::{BatchTable, MergePlan};
use crate::merge::writing::feed_decision::{FeedDecision, decide_feed};
use crate::read::matches::Matches;
use crate::resources::observer::{BatchPhase, BatchProgress};
use crate::table::context::JobTable;

/// Files whose digests a step loads at most. The rows of the others are compared by value.
const STEP_FILES_MAX: usize = 1_000;

/// The division of a batch's keys among merge tasks.
#[derive(Debug, Default)]
struct Division {
    /// The key ranges that are merged at once, ascending.
    steps: Vec<KeyRange>,
    /// The steps of each task.
    tasks: Vec<Range<usize>>,
    /// [`MergeTask::owner`] of each task; empty if they have none.
    owners: Vec<(Peer, u64)>,
    /// [`MergeTask::tasks`].
    planned: usize,
}

impl Division {
    fn undivided() -> Self {
        Self {
            steps: vec![KeyRange::default()],
            tasks: ranges::shares(1, 1).collect(),
            owners: Vec::new(),
            planned: 1,
        }
    }
}

/// The merge phase of a batch.
#[derive(Debug)]
pub(super) struct Merging<'a> {
    job: &'a Job,
    context: &'a JobTable,
    table: &'a BatchTable,
    plan: Arc<MergePlan>,
    reads: Reads,
    feeds: HeldFeeds<MergeTask>,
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
            feeds: HeldFeeds::new(),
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
        owners: Option<&Owners>,
    ) -> Result<()> {
        let whole = MergeTask {
            plan: Arc::clone(&self.plan),
            input: MergeInput::Own(0),
            tasks: 1,
            deletes: self.reads.deletes,
            may_write_run: self.table.view.index.has_room_for_runs(),
            permits: MergePermits::default(),
            owner: None,
            is_for_feed: false,
            local: matches.map(|matches| (self.table.clone(), matches)),
        };
        let width = self.reads.merge_width(self.job)?;
        let mut tasks = match width.filter(|_| self.reads.only().is_none()) {
            Some(width) => Box::pin(self.range_tasks(&whole, width, owners)).await?,
            None => vec![whole],
        };
        self.permit_merges(&mut tasks)?;
        self.run_tasks(tasks, composer).await
    }

    /// Names one task for each range of the index, which merges its small runs.
    fn permit_merges(&self, tasks: &mut [MergeTask]) -> Result<()> {
        let table = &self.table.view;
        if self.job.is_local() || !table.ranges.is_divided() {
            return Ok(());
        }
        let keys: Vec<KeyRange> = tasks.iter().map(MergeTask::keys).collect();
        let merged = shares::merged_ranges(&table.ranges.key_ranges()?, &keys);
        for (task, ranges) in tasks.iter_mut().zip(merged) {
            task.permits = table.index.merge_permits(ranges);
        }
        Ok(())
    }

    /// Decides whether the commit needs change files (R-C8), and has the rest of them written if so.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub(super) async fn finish_feed(&mut self, composer: &mut Composer) -> Result<FeedDecision> {
        let decision = decide_feed(&[composer.outline()]);
        let mut lost = self.feeds.write(self.job, decision, composer).await?;
        for task in &mut lost {
            task.is_for_feed = true;
            task.may_write_run = false;
        }
        self.run_tasks(lost, composer).await?;
        Ok(decision)
    }

    /// Divides the keys evenly, or as the reads hold them.
    fn divide_by_size(&mut self, width: Width) -> Result<Division> {
        let (count, ranges) = if self.compares_digests() {
            ranges::comparison_counts(self.reads.bytes, width)
        } else {
            ranges::merge_counts(self.reads.bytes, width)
        };
        let mut bounds = self
            .reads
            .keys
            .bounds(ranges, self.reads.splitters.bounds());
        let task_bounds =
            aligned::task_bounds(&self.reads.extents, self.job.worker_count()?, count);
        self.reads.is_aligned = task_bounds.is_some();
        let tasks = match task_bounds {
            Some(task_bounds) => aligned::shares(&mut bounds, &task_bounds),
            None => ranges::shares(bounds.len() + 1, count).collect(),
        };
        Ok(Division {
            steps: KeyRange::between(&bounds),
            tasks,
            owners: Vec::new(),
            planned: count.min(bounds.len() + 1),
        })
    }

    fn divide_by_owner(&mut self, width: Width, owners: &Owners) -> Result<Division> {
        let workers = self.job.worker_count()?;
        let keys: Vec<_> = owners
            .shares
            .iter()
            .map(|(share, _)| owners.keys_of(share))
            .collect();
        let extents = &self.reads.extents;
        let tasks = shares::tasks(&keys, extents, &self.reads.keys, width, workers);
        // All workers take part in a load of one share anyway, so each should merge what it has read.
        let (aligned_max, _) = ranges::merge_counts(self.reads.bytes, width);
        let is_load = tasks.windows(2).all(|pair| pair[0].share == pair[1].share)
            && aligned::task_bounds(extents, workers, aligned_max).is_some();
        if is_load || tasks.is_empty() {
            return self.divide_by_size(width);
        }
        let mut division = Division {
            planned: tasks.len(),
            ..Division::default()
        };
        for task in tasks {
            let first = division.steps.len();
            division.steps.extend(task.steps);
            division.tasks.push(first..division.steps.len());
            let (_, owner) = &owners.shares[task.share];
            division.owners.push((owner.clone(), task.bytes));
        }
        Ok(division)
    }

    /// Divides the keys among tasks.
    async fn range_tasks(
        &mut self,
        whole: &MergeTask,
        width: Width,
        owners: Option<&Owners>,
    ) -> Result<Vec<MergeTask>> {
        let linked = self.linked_keys().await?;
        let division = match owners {
            _ if linked.is_none() => Division::undivided(),
            Some(owners) => self.divide_by_owner(width, owners)?,
            None => self.divide_by_size(width)?,
        };
        let linked = linked.unwrap_or_default();
        let planned = u32::try_from(division.planned).unwrap_or(u32::MAX);
        let steps = self.steps(division.steps).await?;
        let task = |steps: &[Step], linked| MergeTask {
            input: MergeInput::Ranges {
                holders: Arc::default(),
                steps: steps.to_vec(),
                linked,
            },
            tasks: planned,
            ..whole.clone()
        };
        let mut all = Vec::new();
        for (number, share) in division.tasks.into_iter().enumerate() {
            let steps = &steps[share];
            let (start, last) = (&steps[0].keys.start, &steps[steps.len() - 1].keys);
            let own = linked
                .range::<Key, _>(start..)
                .take_while(|key| last.is_before_end(key));
            all.push(MergeTask {
                owner: division.owners.get(number).cloned(),
                ..task(steps, Linked::Except(Arc::new(own.cloned().collect())))
            });
        }
        if let Some(median) = linked.iter().nth(linked.len() / 2) {
            // If one share has most of the keys, it has their median.
            let owners = owners.filter(|_| !division.owners.is_empty());
            let owner = owners.map(|owners| (owners.of_key(median), 0));
            // Its keys are in every range, so its index entries cannot be a shard.
            all.push(MergeTask {
                may_write_run: false,
                owner,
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
        let task = Task::Link(LinkTask {
            plan: Arc::clone(&self.plan),
            holders: Arc::default(),
        });
        let mut rounds = Rounds::new(self.job, vec![task], None);
        match rounds
            .next(&mut self.reads)
            .await?
            .map(|(_, done)| done.outcome)
        {
            Some(Outcome::Link(keys)) => Ok(keys),
            _ => Err(unexpected()),
        }
    }

    /// Whether most events may be recognized by the digests of stored rows.
    fn compares_digests(&self) -> bool {
        self.context.resolved.spec.mode == TableMode::Snapshot
            && !self.context.snapshot.files.is_empty()
    }

    /// The steps for these ranges. Those of a snapshot table name the stored rows whose digests are worth loading.
    async fn steps(&self, ranges: Vec<KeyRange>) -> Result<Vec<Step>> {
        let step = |keys, stored| Step { keys, stored };
        let stored = &self.context.snapshot.files;
        if !self.compares_digests() {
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

    async fn run_tasks(&mut self, tasks: Vec<MergeTask>, composer: &mut Composer) -> Result<()> {
        let progress = BatchProgress {
            phase: BatchPhase::Merging,
            events_read: self.plan.settled.counts.events,
            buckets_total: self.table.view.resolved.spec.buckets.count(),
            ..BatchProgress::default()
        };
        let tasks = tasks.into_iter().map(Task::Merge).collect();
        let mut rounds = Rounds::new(self.job, tasks, Some(progress));
        while let Some((task, done)) = rounds.next(&mut self.reads).await? {
            let Task::Merge(task) = task else {
                return Err(unexpected());
            };
            if done.worker.is_none() {
                let part = self.job.local.take_merge(done.number);
                composer.take_part(part.map_err(CallError::into_error)?)?;
            } else if task.is_for_feed {
                take_change_files(done, composer)?;
            } else {
                self.feeds.accept(task, done, composer).await?;
            }
        }
        Ok(())
    }
}
