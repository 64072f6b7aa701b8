//! Jobs: long work that is recorded before it starts, so that any node can report it, cancel it or take it over.
//!
//! A job has one owner, a coordinator's epoch. Its attempts carry its number, and are opened and prepared only while it is
//! unfinished and has that owner. So a cancelled job commits nothing more, and neither does an owner that was replaced.
//! The job of a SQL statement has [other rules](statements).

mod change;
mod order;
mod statements;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tidegate_change::{BatchId, Code, Digest, Error, StopRemedy, TableVersion};

pub use change::JobChange;
pub use order::{Arrival, JobOrder, Passable, Passage, WriterPlace};

use super::{Attempt, CommitKind, Epoch, Refusal, State, TableId};

/// Unfinished jobs of a cluster, and their total size.
const UNFINISHED_MAX: usize = 4_096;
const UNFINISHED_BYTES_MAX: usize = 2 << 20;
/// Finished jobs that are retained, their total size and their age.
const FINISHED_MAX: usize = 1_024;
const FINISHED_BYTES_MAX: usize = 1 << 20;
const RETENTION_MS: i64 = 7 * 24 * 3_600_000;
/// What a job takes besides its texts, roughly.
const JOB_BYTES: usize = 384;
/// The ids of joined submissions that one job keeps.
const ALIASES_MAX: usize = 16;
/// Size of one job's description of its work.
pub const WORK_BYTES_MAX: usize = 1 << 20;

/// Identifies one submission: the log index at which it was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct JobNumber(pub u64);

/// What a job does. Jobs of one type and table run in the order of their submission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobType {
    /// Applies files.
    Batch,
    /// Compacts.
    Optimize,
    /// Deletes expired files.
    Vacuum,
    /// Checks files and the index.
    Verify,
    /// Writes plain Parquet.
    Export,
    /// Changes the spec.
    Alter,
    /// An erasure of keys.
    Erase,
    /// A SQL statement, which runs where its client sent it.
    Statement,
}

impl JobType {
    /// Its name in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Batch => "batch",
            Self::Optimize => "optimize",
            Self::Vacuum => "vacuum",
            Self::Verify => "verify",
            Self::Export => "export",
            Self::Alter => "alter",
            Self::Erase => "erase",
            Self::Statement => "statement",
        }
    }

    /// Whether one commit of this kind completes the job.
    fn ends_with(self, commit: CommitKind) -> bool {
        matches!(
            (self, commit),
            (Self::Batch, CommitKind::Batch) | (Self::Alter, CommitKind::Schema)
        )
    }
}

/// A job as it is submitted.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobRequest {
    /// The id that clients use.
    pub id: String,
    /// What it does.
    pub kind: JobType,
    /// The table; empty for a statement, which may create it.
    pub table: TableId,
    /// Its name, which outlives a dropped table.
    pub table_name: String,
    /// The id under which clients find a batch.
    pub batch_id: Option<BatchId>,
    /// Equal for submissions of the same work.
    pub fingerprint: Digest,
    /// What a node needs to run it. It is dropped when the job finishes, except for a statement.
    pub work: String,
    /// The submitting node's time, milliseconds.
    pub submitted_ms: i64,
    /// Set if later batches may pass it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passable: Option<Passable>,
}

/// A recorded job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Job {
    /// Its number.
    pub number: JobNumber,
    /// What was submitted.
    pub request: JobRequest,
    /// Commits of batches that its table had at submission.
    pub batches_before: u64,
    /// Who runs it; None after a node that stopped gave it up.
    pub owner: Option<Epoch>,
    /// Times that its owner was lost while it was running.
    pub takeovers: u32,
    /// Whether it has begun a last step that cannot be cancelled.
    pub is_sealed: bool,
    /// Whether it is a statement that its owner must stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub must_stop: bool,
    /// How and when it finished, in milliseconds.
    pub end: Option<(JobOutcome, i64)>,
    /// The version of its table at submission; None if the protocol did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_before: Option<TableVersion>,
    /// The ids of the submissions that joined it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// The outage whose end it waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Box<JobOutage>>,
    /// What other writers must know while it is unfinished.
    #[serde(default, skip_serializing_if = "JobOrder::is_empty")]
    pub order: JobOrder,
}

/// A temporary condition that keeps a job from running, such as the loss of all workers or of the store.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobOutage {
    /// The latest error.
    pub failure: JobFailure,
    /// When that occurred, in milliseconds.
    pub failed_ms: i64,
    /// When the job fails unless the outage has ended, in milliseconds.
    pub deadline_ms: i64,
}

/// How a job finished.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobOutcome {
    /// A version holds it. The table's log has the result.
    Committed {
        /// The version.
        version: TableVersion,
        /// The id under which a batch was committed.
        batch_id: Option<BatchId>,
    },
    /// It succeeded with this result, which the state machine does not read.
    Succeeded(String),
    /// It failed.
    Failed(JobFailure),
    /// It was cancelled.
    Cancelled,
}

/// The error of a job.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JobFailure {
    /// The error code.
    pub code: String,
    /// The message.
    pub message: String,
    /// The hint; may be empty.
    pub hint: String,
    /// The step that the hint names. It is stored from protocol 13 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<Box<StopRemedy>>,
    /// Underlying errors, outermost first.
    pub causes: Vec<String>,
    /// What it has done nevertheless, as in [`JobOutcome::Succeeded`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<str>>,
}

impl JobFailure {
    /// The stored form of an error.
    #[must_use]
    pub fn of(error: &Error) -> Self {
        const MESSAGE_CHARS_MAX: usize = 8_192;
        Self {
            code: error.code().as_str().to_owned(),
            message: error.to_string().chars().take(MESSAGE_CHARS_MAX).collect(),
            hint: error.hint().unwrap_or_default().to_owned(),
            remedy: error.remedy().cloned().map(Box::new),
            causes: tidegate_rpc::status::causes_of(error),
            result: None,
        }
    }

    /// The error.
    #[must_use]
    pub fn to_error(&self) -> Error {
        tidegate_rpc::status::error_from(&self.code, &self.message, &self.hint, self.causes.clone())
            .with_remedy(self.remedy.as_deref().cloned())
    }
}

impl Job {
    /// How it finished.
    #[must_use]
    pub fn outcome(&self) -> Option<&JobOutcome> {
        self.end.as_ref().map(|(outcome, _)| outcome)
    }

    /// Whether the two run one after the other.
    #[must_use]
    pub fn shares_queue(&self, other: &Self) -> bool {
        self.request.kind == other.request.kind
            && self.request.table == other.request.table
            && !self.is_statement()
    }

    fn bytes(&self) -> usize {
        let request = &self.request;
        let outcome = match self.outcome() {
            Some(JobOutcome::Succeeded(result)) => result.len(),
            Some(JobOutcome::Failed(failure)) => {
                failure.message.len()
                    + failure.hint.len()
                    + failure.result.as_deref().map_or(0, str::len)
                    + failure.causes.iter().map(String::len).sum::<usize>()
            }
            _ => 0,
        };
        let batch_id = request.batch_id.as_ref().map_or(0, |id| 2 * id.0.len());
        let sources = request
            .passable
            .iter()
            .flat_map(|passable| &passable.sources);
        JOB_BYTES
            + sources.map(String::len).sum::<usize>()
            + request.id.len()
            + request.table_name.len()
            + batch_id
            + request.work.len()
            + self.aliases.iter().map(String::len).sum::<usize>()
            + outcome
    }
}

/// All jobs of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Jobs {
    unfinished: BTreeMap<JobNumber, Arc<Job>>,
    /// In the order in which they finished.
    finished: VecDeque<Arc<Job>>,
    /// The time and the error of each table's latest batch, if that had no job and failed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    failed_uploads: BTreeMap<TableId, (i64, Arc<JobFailure>)>,
}

impl Jobs {
    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.unfinished.is_empty() && self.finished.is_empty() && self.failed_uploads.is_empty()
    }

    /// The recorded failures of batches, with their tables and times.
    pub fn failed_batches(&self) -> impl Iterator<Item = (&TableId, i64, &JobFailure)> {
        let of_jobs = self.finished.iter().filter_map(|job| match &job.end {
            Some((JobOutcome::Failed(failure), time_ms)) if job.request.kind == JobType::Batch => {
                Some((&job.request.table, *time_ms, failure))
            }
            _ => None,
        });
        let uploads = self.failed_uploads.iter();
        of_jobs.chain(uploads.map(|(table, (time_ms, failure))| (table, *time_ms, &**failure)))
    }

    /// The unfinished jobs, oldest first.
    pub fn unfinished(&self) -> impl DoubleEndedIterator<Item = &Arc<Job>> {
        self.unfinished.values()
    }

    /// The job of this number, unless it has finished.
    #[must_use]
    pub fn active(&self, number: JobNumber) -> Option<&Arc<Job>> {
        self.unfinished.get(&number)
    }

    /// The unfinished jobs and then the finished ones, each latest first.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.unfinished
            .values()
            .rev()
            .chain(self.finished.iter().rev())
    }

    /// A job by its number.
    #[must_use]
    pub fn get(&self, number: JobNumber) -> Option<&Arc<Job>> {
        self.active(number)
            .or_else(|| self.finished.iter().rev().find(|job| job.number == number))
    }

    /// A job by its id, or by that of a submission that joined it.
    #[must_use]
    pub fn named(&self, id: &str) -> Option<&Arc<Job>> {
        self.all()
            .find(|job| job.request.id == id || job.aliases.iter().any(|alias| alias == id))
    }

    /// The latest submission of a batch.
    #[must_use]
    pub fn of_batch(&self, table: &TableId, batch: &BatchId) -> Option<&Arc<Job>> {
        self.all()
            .find(|job| job.request.batch_id.as_ref() == Some(batch) && job.request.table == *table)
    }

    /// Whether an earlier job must finish before this one starts.
    #[must_use]
    pub fn is_queued(&self, job: &Job) -> bool {
        self.first_before(job).is_some()
    }

    /// The job at the head of this one's queue, unless that is this one.
    #[must_use]
    pub fn first_before(&self, job: &Job) -> Option<&Arc<Job>> {
        let mut earlier = self.unfinished.range(..job.number).map(|(_, job)| job);
        earlier.find(|earlier| earlier.shares_queue(job))
    }

    /// Rejects an attempt of a job that has finished or has another owner.
    pub(super) fn check_owner(&self, job: Option<JobNumber>, epoch: &Epoch) -> Result<(), Refusal> {
        match job.map(|number| self.active(number)) {
            None => Ok(()),
            Some(None) => Err(Refusal::JobFinished),
            Some(Some(job)) if job.owner == Some(*epoch) => Ok(()),
            Some(Some(_)) => Err(Refusal::JobMoved),
        }
    }

    fn finish(&mut self, number: JobNumber, outcome: JobOutcome, now_ms: i64) {
        let Some(job) = self.unfinished.remove(&number) else {
            return;
        };
        let mut job = Arc::unwrap_or_clone(job);
        job.end = Some((outcome, now_ms));
        if !job.is_statement() {
            job.request.work = String::new();
        }
        job.outage = None;
        job.order = JobOrder::default();
        job.request.passable = None;
        self.finished.push_back(Arc::new(job));

        let is_expired = |job: &Arc<Job>| {
            job.end
                .as_ref()
                .is_some_and(|(_, ms)| now_ms.saturating_sub(*ms) > RETENTION_MS)
        };
        while let Some(position) = self.finished.iter().position(is_expired) {
            self.forget(position);
        }

        while self.finished.len() > FINISHED_MAX
            || self.finished.iter().map(|job| job.bytes()).sum::<usize>() > FINISHED_BYTES_MAX
        {
            // A stream of batches or queries must not displace the rest. Tables remember their batches.
            let mut older_half = self.finished.iter().take(self.finished.len() / 2);
            let is_dispensable = |job: &Arc<Job>| match job.outcome() {
                Some(JobOutcome::Committed { batch_id, .. }) => batch_id.is_some(),
                _ => job.is_statement() && job.statement_result().is_none(),
            };
            self.forget(older_half.position(is_dispensable).unwrap_or(0));
        }
    }
}

/// Fails the jobs of a table that is dropped. They name it, so they would otherwise work on its successor.
pub(super) fn note_drop(state: &mut State, table: &TableId) {
    forget_failed_upload(state, table);
    let own = state
        .jobs
        .unfinished()
        .filter(|job| job.request.table == *table);
    for job in Vec::from_iter(own.cloned()) {
        let message = format!("table {}: was dropped", job.request.table_name);
        let outcome = JobOutcome::Failed(JobFailure::of(&Error::new(Code::TableNotFound, message)));
        Arc::make_mut(&mut state.jobs).finish(job.number, outcome, job.request.submitted_ms);
    }
}

fn forget_failed_upload(state: &mut State, table: &TableId) {
    if state.jobs.failed_uploads.contains_key(table) {
        Arc::make_mut(&mut state.jobs).failed_uploads.remove(table);
    }
}

/// Finishes the job that a finalized attempt completes, if any.
pub(super) fn note_commit(
    state: &mut State,
    table: &TableId,
    attempt: &Attempt,
    version: TableVersion,
    time_ms: i64,
) {
    order::note_commit(state, attempt);
    if attempt.kind == CommitKind::Batch {
        forget_failed_upload(state, table);
    }
    let job = attempt.job.and_then(|number| state.jobs.active(number));
    if let Some(number) = job
        .filter(|job| job.request.kind.ends_with(attempt.kind))
        .map(|job| job.number)
    {
        let batch_id = attempt.batches.first().map(|batch| batch.id.clone());
        Arc::make_mut(&mut state.jobs).finish(
            number,
            JobOutcome::Committed { version, batch_id },
            time_ms,
        );
    }
}
