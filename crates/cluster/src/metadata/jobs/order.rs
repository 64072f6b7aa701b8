//! Which unfinished jobs a writer must wait for, and which it may pass. Pure.
//!
//! Batches, spec changes and erasures take effect in the order of their submission. A small batch may still commit before
//! an earlier batch job, if that job replays it. A writer waits for earlier jobs, and for a job that works on a branch.
//! Such a job waits for no other, so the waits cannot form a cycle.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{BatchId, Digest, TableVersion};

use super::{Job, JobNumber, JobOutage, JobType};
use crate::metadata::{Attempt, CommitKind, State, TableId};

/// What later batches need to pass a batch job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Passable {
    /// Encrypts the input that they keep. The unfinished jobs of a table share it, and a finished job has none.
    pub key: Digest,
    /// The job's numbered source and its partitions, whose later batches must wait.
    pub sources: BTreeSet<String>,
}

/// What other writers must know about an unfinished job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct JobOrder {
    /// The first version that may hold a batch which has passed it.
    pub first_passed: Option<TableVersion>,
    /// Its latest attempt that has worked on a branch, without holding the table.
    pub branch: Option<u64>,
    /// Whether an erasure has made its first commit, which removes the keys.
    pub has_committed: bool,
}

impl JobOrder {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// How a writer relates to the batch jobs that were submitted before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// A batch or an erasure that waits for all of them.
    None,
    /// A statement, spec change or restore. It waits for all of them, unless they wait for the end of an outage.
    Edit,
    /// A batch that is not replayed, and whose result does not depend on its order. It may commit between them.
    Between,
    /// A batch that is replayed, and may pass one of them.
    OneJob,
    /// A batch that is replayed, and may pass all of them.
    AllJobs,
    /// A batch job, which its queue keeps behind them.
    Queued,
}

/// When a writer was submitted. The default is before everything.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Arrival {
    /// The jobs up to this log index were submitted before it.
    pub index: u64,
    /// Orders the writers of one node that have the same index.
    pub serial: u64,
}

impl Arrival {
    /// That of a job.
    #[must_use]
    pub fn of_job(job: JobNumber) -> Self {
        Self {
            index: job.0,
            serial: 0,
        }
    }
}

/// A writer's place among the jobs of its table.
#[derive(Clone, Debug)]
pub struct WriterPlace {
    /// The table.
    pub table: TableId,
    /// When it was submitted.
    pub arrival: Arrival,
    /// Its own job.
    pub job: Option<JobNumber>,
    /// Its batch id. A job with the same id is the same batch.
    pub batch_id: Option<BatchId>,
    /// Its numbered source and its partitions.
    pub sources: BTreeSet<String>,
    /// What it may pass.
    pub passage: Passage,
}

impl WriterPlace {
    /// The place of a writer without a batch.
    #[must_use]
    pub fn of_edit(table: &TableId, arrival: Arrival, job: Option<JobNumber>) -> Self {
        Self {
            table: table.clone(),
            arrival,
            job,
            batch_id: None,
            sources: BTreeSet::new(),
            passage: Passage::Edit,
        }
    }

    /// The place of a compaction. It changes no row, so it waits only for a branch, whose commit would undo it.
    #[must_use]
    pub fn of_compaction(table: &TableId) -> Self {
        Self::of_edit(table, Arrival::default(), None)
    }

    /// The place of a commit that changes nothing of a branch, such as a warning. It waits for no job.
    #[must_use]
    pub fn of_note(table: &TableId) -> Self {
        Self {
            passage: Passage::AllJobs,
            ..Self::of_compaction(table)
        }
    }

    fn is_same_work(&self, job: &Job) -> bool {
        self.job == Some(job.number)
            || (self.batch_id.is_some() && self.batch_id == job.request.batch_id)
    }

    fn may_pass(&self, job: &Job) -> bool {
        let passable = job.request.passable.as_ref();
        passable.is_some_and(|passable| passable.sources.is_disjoint(&self.sources))
    }
}

impl Job {
    /// Whether it keeps its order with other writers. A job of an earlier protocol does not, and neither does one that only
    /// compares its files with a committed batch.
    fn is_ordered(&self) -> bool {
        self.version_before.is_some()
            && match self.request.kind {
                JobType::Batch => self.request.batch_id.is_some(),
                JobType::Alter | JobType::Erase => true,
                JobType::Optimize
                | JobType::Vacuum
                | JobType::Verify
                | JobType::Export
                | JobType::Statement => false,
            }
    }
}

impl State {
    /// The unfinished jobs that will change a table's rows or its spec, oldest first.
    pub fn writing_jobs<'a>(&'a self, table: &'a TableId) -> impl Iterator<Item = &'a Arc<Job>> {
        let jobs = self.jobs.unfinished();
        jobs.filter(move |job| job.request.table == *table && job.is_ordered())
    }

    /// The key with which a batch keeps its input for the table's jobs.
    #[must_use]
    pub fn passing_key(&self, table: &TableId) -> Option<Digest> {
        self.writing_jobs(table)
            .find_map(|job| Some(job.request.passable.as_ref()?.key))
    }

    /// The open attempt of a job that works on a branch of the table.
    #[must_use]
    pub fn open_branch(&self, table: &TableId) -> Option<u64> {
        self.writing_jobs(table).find_map(|job| self.branch_of(job))
    }

    /// The outage that stops the table's queue of batch jobs.
    #[must_use]
    pub fn batch_outage<'a>(&'a self, table: &'a TableId) -> Option<&'a JobOutage> {
        let mut jobs = self.writing_jobs(table);
        let first = jobs.find(|job| job.request.kind == JobType::Batch)?;
        first.outage.as_deref()
    }

    /// Whether a writer may have to keep its order with a job, or with a writer that has waited for one.
    #[must_use]
    pub fn has_order(&self, table: &TableId, arrival: Arrival) -> bool {
        self.writing_jobs(table).next().is_some() || self.is_reserved_before(table, arrival)
    }

    /// Whether a writer must wait, for a job or for an earlier writer that has waited for one.
    #[must_use]
    pub fn must_wait(&self, writer: &WriterPlace) -> bool {
        self.job_ahead(writer).is_some() || self.is_reserved_before(&writer.table, writer.arrival)
    }

    /// The batch jobs up to a log index that no batch has passed yet.
    #[must_use]
    pub fn unpassed_jobs(&self, table: &TableId, arrival: u64) -> Vec<JobNumber> {
        self.writing_jobs(table)
            .filter(|job| job.request.passable.is_some() && job.number.0 <= arrival)
            .filter(|job| job.order.first_passed.is_none())
            .map(|job| job.number)
            .collect()
    }

    /// The oldest job that a writer must wait for.
    #[must_use]
    pub fn job_ahead(&self, writer: &WriterPlace) -> Option<&Arc<Job>> {
        let ahead = || {
            self.writing_jobs(&writer.table).filter(|job| {
                let is_ahead =
                    job.number.0 <= writer.arrival.index || self.branch_of(job).is_some();
                is_ahead && !writer.is_same_work(job)
            })
        };
        let batch_jobs = ahead().filter(|job| job.request.kind == JobType::Batch);
        let batch_jobs = batch_jobs.count();
        let has_outage = self.batch_outage(&writer.table).is_some();
        let blocking = ahead().find(|job| {
            let is_branched = self.branch_of(job).is_some();
            match (job.request.kind, writer.passage) {
                (JobType::Batch, Passage::Edit) => {
                    is_branched || !has_outage || job.order.first_passed.is_some()
                }
                (JobType::Batch, Passage::Between) => is_branched || !writer.may_pass(job),
                (JobType::Batch, Passage::OneJob) => batch_jobs > 1 || !writer.may_pass(job),
                (JobType::Batch, Passage::AllJobs) => !writer.may_pass(job),
                (JobType::Batch, Passage::Queued) => is_branched,
                // An erasure's later commits must not come between a batch job and the batches that pass it.
                (JobType::Erase, passage) => {
                    !job.order.has_committed || passage == Passage::Queued || batch_jobs > 0
                }
                _ => true,
            }
        });
        self.jobs.active(blocking?.number)
    }

    fn branch_of(&self, job: &Job) -> Option<u64> {
        let number = job.order.branch?;
        let attempt = self.tables.get(&job.request.table)?.attempts.get(&number)?;
        (job.owner == Some(attempt.epoch) && self.is_current(&attempt.epoch)).then_some(number)
    }
}

/// Notes the first commit of an erasure.
pub(super) fn note_commit(state: &mut State, attempt: &Attempt) {
    let job = attempt.job.and_then(|number| state.jobs.active(number));
    let erasure = job.filter(|job| job.request.kind == JobType::Erase && job.is_ordered());
    if let Some(number) = erasure.map(|job| job.number)
        && attempt.kind == CommitKind::Schema
        && let Some(job) = Arc::make_mut(&mut state.jobs).unfinished.get_mut(&number)
    {
        Arc::make_mut(job).order.has_committed = true;
    }
}
