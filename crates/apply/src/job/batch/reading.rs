//! Runs the read tasks of a batch, round by round, and again for the events that were lost with a worker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tidegate_privacy::guard::VersionSample;

use super::aligned::Extent;
use super::ranges;
use super::splitting::{self, Splits};
use crate::events::partition_spans::PartitionSpans;
use crate::events::ranges::key::KeyRange;
use crate::events::ranges::sample::KeySample;
use crate::events::ranges::splitters::Splitters;
use crate::job::pool::Peer;
use crate::job::scheduler::{Job, Width, unexpected};
use crate::job::task::{Holder, Outcome, ReadTask, Task, TaskSource};
use crate::read::Partitioning;
use crate::read::settle::{Settled, Settlement, settle};
use crate::read::spec::ReadSpec;
use crate::read::summary::ReadSummary;
use crate::resources::observer::BatchProgress;
use crate::resources::stage::{RowKind, Stage};
use crate::work::{BatchRole, Work};

/// Read tasks whose samples give the bounds for the others.
const SAMPLED_TASKS_MAX: usize = 8;

/// The read tasks of the last round, and where their events are.
#[derive(Debug, Default)]
pub(super) struct Reads {
    tasks: Vec<Task>,
    /// By task: its worker, which is None for this process, and the number of its try. None if they are lost.
    held: Vec<Option<(Option<Peer>, u32)>>,
    /// Workers that a task has failed to fetch from. A broken connection alone does not cost a worker its events.
    suspected: BTreeSet<Peer>,
    /// Whether a merge has taken the events of the only read.
    is_taken: bool,
    /// The size of all events in memory.
    pub bytes: u64,
    pub deletes: u64,
    pub keys: KeySample,
    partitions: PartitionSpans,
    /// Empty unless the table has hidden columns.
    pub versions: VersionSample,
    /// By task.
    pub extents: Vec<Extent>,
    /// Whether each merge task takes most of its events from one read.
    pub is_aligned: bool,
    /// The bounds by which most tasks have partitioned their events.
    pub splitters: Splitters,
}

/// The spec without the deliveries of other tasks' sources, which would make a batch's traffic quadratic in its files.
fn narrowed_spec(spec: &ReadSpec, sources: &[TaskSource]) -> Option<ReadSpec> {
    let numbers = sources.iter().map(|source| source.number);
    let first = numbers.clone().min()?;
    let deliveries = spec.deliveries.for_sources(first..=numbers.max()?)?;
    Some(ReadSpec {
        deliveries,
        ..spec.clone()
    })
}

/// Whether a merge may begin before this round has ended, which requires that the round can be repeated.
fn may_load(work: &Work, spec: &ReadSpec) -> bool {
    work.role == BatchRole::Ordinary
        && !work.rebuild_index
        && spec.may_skip
        // Nothing may reach the lake before the whole batch is checked for hidden values.
        && !spec.resolved.spec.hides_columns()
        && spec.known_rows().is_none()
        && !spec.resolved.spec.keys.is_empty()
        && work
            .sources
            .iter()
            .all(|source| source.input.bytes().is_some())
}

impl Reads {
    /// Reads all sources until their columns are known. Returns the quarantined events too.
    ///
    /// # Errors
    /// What the sources break; failures of storage or of workers.
    pub(super) async fn settle(
        job: &Job,
        work: &Work,
        spec: ReadSpec,
    ) -> Result<(Self, Settled, Stage)> {
        let sources = (0u32..).zip(&work.sources);
        let sources: Vec<TaskSource> = sources
            .map(|(number, own)| job.source(number, own))
            .collect();
        let bytes: u64 = sources.iter().map(|source| source.bytes).sum();
        let progress = BatchProgress {
            bytes_total: Some(bytes),
            ..BatchProgress::default()
        };
        let (mut spec, mut splits) = (Arc::new(spec), Splits::default());
        loop {
            if let Some(known) = spec.known_rows() {
                known.reset();
            }
            let width = job.width()?.filter(|width| bytes > width.bytes_per_worker);
            let shares = match width {
                Some(width) => {
                    let task_bytes = splitting::task_bytes(bytes, width);
                    Box::pin(splits.tasks(job, &spec, &sources, task_bytes)).await?
                }
                None => vec![sources.clone()],
            };
            // Several owners fetch the events of a routed batch, even if one task reads them.
            let shuffled = if job.is_routed() { job.width()? } else { width };
            let partitioning = shuffled.map(|width| Partitioning {
                ranges: ranges::read_ranges(bytes, width),
                splitters: Splitters::default(),
            });
            let partitioning = partitioning.map(Arc::new);
            let may_load = job.width()?.is_none() && may_load(work, &spec);
            let may_narrow = !job.is_local();
            let task = |sources: Vec<TaskSource>| {
                let narrowed = may_narrow.then(|| narrowed_spec(&spec, &sources)).flatten();
                Task::Read(ReadTask {
                    spec: narrowed.map_or_else(|| Arc::clone(&spec), Arc::new),
                    sources,
                    partitioning: partitioning.clone(),
                    may_load,
                })
            };
            let mut rejects = job.stage();
            let (mut reads, tasks) = (Self::default(), shares.into_iter().map(task).collect());
            let summaries = reads.run(job, (tasks, progress), &mut rejects).await?;
            match settle(&spec, summaries)? {
                Settlement::ReadAgain(next) => spec = Arc::from(next),
                Settlement::Settled(settled) => return Ok((reads, *settled, rejects)),
            }
        }
    }

    async fn run(
        &mut self,
        job: &Job,
        (tasks, progress): (Vec<Task>, BatchProgress),
        rejects: &mut Stage,
    ) -> Result<Vec<ReadSummary>> {
        let sampled_tasks = (tasks.len() / 4).clamp(1, SAMPLED_TASKS_MAX);
        self.held = vec![None; tasks.len()];
        self.extents = vec![Extent::default(); tasks.len()];
        let (mut phase, mut summaries) = (job.start(tasks, Some(progress))?, BTreeMap::new());
        while let Some(mut done) = phase.next().await? {
            let Outcome::Read(mut own, outline) = done.outcome else {
                return Err(unexpected());
            };
            if let Some(first) = own.first_mut() {
                self.versions.merge(std::mem::take(&mut first.versions));
            }
            summaries.insert(done.task, own);
            for rows in done.rows.take(RowKind::Rejects) {
                rejects.push(RowKind::Rejects, rows?)?;
            }
            self.held[done.task] = Some((done.worker, done.number));
            self.extents[done.task] = Extent {
                bytes: outline.bytes,
                span: outline.span,
            };
            self.bytes += outline.bytes;
            self.deletes += outline.deletes;
            self.keys.merge(outline.keys);
            self.partitions.merge(&outline.partitions);
            if summaries.len() == sampled_tasks {
                self.share_bounds(&mut phase.tasks);
            }
        }
        self.tasks = std::mem::take(&mut phase.tasks);
        Ok(summaries.into_values().flatten().collect())
    }

    /// The width of the job for merging these events; None without workers.
    ///
    /// # Errors
    /// `UNAVAILABLE` if all workers are lost.
    pub(super) fn merge_width(&self, job: &Job) -> Result<Option<Width>> {
        Ok(job.width()?.map(|width| Width {
            scattered_partitions: self.partitions.scattered(),
            ..width
        }))
    }

    /// Gives all later tasks the same bounds, so that a merge task fetches whole pieces of their files.
    fn share_bounds(&mut self, tasks: &mut [Task]) {
        let mut shared: Option<Arc<Partitioning>> = None;
        for task in tasks {
            if let Task::Read(ReadTask {
                partitioning: Some(own),
                ..
            }) = task
            {
                *own = Arc::clone(shared.get_or_insert_with(|| {
                    self.splitters = Splitters::new(self.keys.bounds(own.ranges, &[]));
                    Arc::new(Partitioning {
                        ranges: own.ranges,
                        splitters: self.splitters.clone(),
                    })
                }));
            }
        }
    }

    /// Frees the digests of a snapshot table. Only a job without workers has them, and it never reads again.
    pub(super) fn forget_known_rows(&mut self) {
        let is_needed =
            |task: &Task| matches!(task, Task::Read(own) if own.spec.known_rows().is_none());
        self.tasks.retain(is_needed);
    }

    /// The worker and the number of the only read, if one task must merge all events there.
    pub(super) fn only(&self) -> Option<&(Option<Peer>, u32)> {
        match self.tasks.first().is_none_or(Task::is_alone) {
            true => self.held.first()?.as_ref(),
            false => None,
        }
    }

    /// The worker, number and size of each read that may have events of a key range.
    fn overlapping<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = (&'a Peer, u32, u64)> {
        let reads = self.held.iter().zip(&self.extents);
        reads.filter_map(move |(held, extent)| {
            let (worker, number) = held.as_ref().filter(|_| extent.may_overlap(keys))?;
            Some((worker.as_ref()?, *number, extent.bytes))
        })
    }

    /// The worker with the largest read that may have events of a key range.
    pub(super) fn main_holder(&self, keys: &KeyRange) -> Option<Peer> {
        let largest = self.overlapping(keys).max_by_key(|(.., bytes)| *bytes);
        largest.map(|(worker, ..)| worker.clone())
    }

    /// Where the events of a key range are.
    pub(super) fn holders(&self, keys: &KeyRange) -> Arc<Vec<Holder>> {
        let mut holders = BTreeMap::<&Peer, Vec<u32>>::new();
        for (worker, number, _) in self.overlapping(keys) {
            holders.entry(worker).or_default().push(number);
        }
        let holder = |(worker, reads): (&Peer, _)| Holder {
            worker: worker.clone(),
            reads,
        };
        Arc::new(holders.into_iter().map(holder).collect())
    }

    /// Notes that tasks have failed to fetch from these workers, and reads again what the lost ones held.
    ///
    /// # Errors
    /// As [`Self::settle`].
    pub(super) async fn restore(&mut self, job: &Job, unreachable: BTreeSet<Peer>) -> Result<()> {
        let repeated = &unreachable & &self.suspected;
        self.suspected.extend(unreachable);
        // The two ends of a broken link blame each other, so one is kept. If it is at fault too, the next round shows that.
        for worker in repeated.iter().skip(usize::from(repeated.len() > 1)) {
            let message = "other workers failed to fetch events from this one";
            job.lose(worker, Error::new(Code::Unavailable, message))?;
        }
        loop {
            let is_lost = |task: &usize| match &self.held[*task] {
                Some((Some(worker), _)) => job.is_lost(worker),
                Some((None, _)) | None => false,
            };
            let lost: Vec<usize> = (0..self.held.len()).filter(is_lost).collect();
            if lost.is_empty() {
                return Ok(());
            }
            let mut phase = job.start(
                lost.iter().map(|at| self.tasks[*at].clone()).collect(),
                None,
            )?;
            while let Some(done) = phase.next().await? {
                self.held[lost[done.task]] = Some((done.worker, done.number));
            }
        }
    }

    /// The number of the only read, for a merge that takes its events. It is repeated if an earlier merge has taken them.
    ///
    /// # Errors
    /// As [`Self::settle`].
    pub(super) async fn take_only(&mut self, job: &Job) -> Result<u32> {
        if std::mem::replace(&mut self.is_taken, true) {
            let done = job.start(self.tasks.clone(), None)?.next().await?;
            self.held = vec![done.map(|done| (done.worker, done.number))];
        }
        let (_, number) = self.only().ok_or_else(unexpected)?;
        Ok(*number)
    }
}
