//! The entries that change jobs.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    ALIASES_MAX, Job, JobFailure, JobNumber, JobOrder, JobOutage, JobOutcome, JobRequest, JobType,
    UNFINISHED_BYTES_MAX, UNFINISHED_MAX, statements,
};
use crate::format::Feature;
use crate::metadata::{Epoch, Outcome, Refusal, State, TableId};

/// A change to the jobs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobChange {
    /// Records a job, unless an earlier one stands for it.
    Submit {
        /// The job.
        request: Box<JobRequest>,
        /// Its first owner.
        owner: Epoch,
    },
    /// Takes a job that has no live owner.
    Claim {
        /// The job.
        job: JobNumber,
        /// The new owner.
        owner: Epoch,
    },
    /// Gives up all jobs of an owner that stops.
    Release(Epoch),
    /// Gives up one job, so that another coordinator takes it.
    HandOver {
        /// The job.
        job: JobNumber,
        /// Its owner.
        owner: Epoch,
    },
    /// Records an outage, or its end.
    Outage {
        /// The job.
        job: JobNumber,
        /// Its owner.
        owner: Epoch,
        /// None if the job runs again.
        outage: Option<Box<JobOutage>>,
    },
    /// Records that an attempt works on a branch, without holding its table.
    Branch {
        /// The job.
        job: JobNumber,
        /// Its owner.
        owner: Epoch,
        /// The attempt.
        attempt: u64,
    },
    /// Records that a batch is about to pass the jobs before it.
    Pass {
        /// Its table.
        table: TableId,
        /// The log index at which it arrived.
        arrival: u64,
    },
    /// Begins a last step outside the table's log, after which the job cannot be cancelled.
    Seal {
        /// The job.
        job: JobNumber,
        /// Its owner.
        owner: Epoch,
    },
    /// Cancels a job, unless it is sealed or has a prepared commit.
    Cancel {
        /// The job.
        job: JobNumber,
        /// The proposer's time, milliseconds.
        now_ms: i64,
    },
    /// Records that a batch without a job has failed, so that every node can show it until the next batch commits.
    FailedUpload {
        /// Its table.
        table: TableId,
        /// Its error.
        failure: Arc<JobFailure>,
        /// When it failed, in milliseconds.
        failed_ms: i64,
    },
    /// Replaces finished jobs by copies without plain digests.
    Redact(Vec<Job>),
    /// Records the outcome, unless the job has a prepared commit.
    Finish {
        /// The job.
        job: JobNumber,
        /// Its owner.
        owner: Epoch,
        /// The outcome.
        outcome: JobOutcome,
        /// The proposer's time, milliseconds.
        now_ms: i64,
    },
}

impl JobChange {
    pub(in crate::metadata) fn apply(
        &self,
        state: &mut State,
        index: u64,
    ) -> Result<Outcome, Refusal> {
        match self {
            Self::Submit { request, owner } => {
                return submit(state, JobNumber(index), request, *owner).map(Outcome::Job);
            }
            Self::Claim { job, owner } => claim(state, *job, *owner)?,
            Self::Release(owner) => {
                let jobs = Arc::make_mut(&mut state.jobs).unfinished.values_mut();
                for job in jobs.filter(|job| job.owner == Some(*owner)) {
                    Arc::make_mut(job).owner = None;
                }
            }
            Self::HandOver { job, owner } => {
                require_owner(state, *job, owner)?;
                job_mut(state, *job)?.owner = None;
            }
            Self::Outage { job, owner, outage } => {
                require_owner(state, *job, owner)?;
                job_mut(state, *job)?.outage.clone_from(outage);
            }
            Self::Branch {
                job,
                owner,
                attempt,
            } => {
                require_owner(state, *job, owner)?;
                job_mut(state, *job)?.order.branch = Some(*attempt);
            }
            Self::Pass { table, arrival } => {
                let version = state.table(table)?.next_version();
                for job in state.unpassed_jobs(table, *arrival) {
                    job_mut(state, job)?.order.first_passed = Some(version);
                }
            }
            Self::Seal { job, owner } => {
                require_owner(state, *job, owner)?;
                job_mut(state, *job)?.is_sealed = true;
            }
            Self::FailedUpload {
                table,
                failure,
                failed_ms,
            } => {
                state.table(table)?;
                let uploads = &mut Arc::make_mut(&mut state.jobs).failed_uploads;
                uploads.insert(table.clone(), (*failed_ms, Arc::clone(failure)));
            }
            Self::Redact(jobs) => {
                for known in &mut Arc::make_mut(&mut state.jobs).finished {
                    if let Some(job) = jobs.iter().find(|job| job.number == known.number) {
                        *known = Arc::new(job.clone());
                    }
                }
            }
            Self::Cancel { job, now_ms } => {
                let known = unprepared(state, *job)?;
                if known.is_sealed {
                    return Err(Refusal::Busy);
                }
                if !known.is_statement() {
                    Arc::make_mut(&mut state.jobs).finish(*job, JobOutcome::Cancelled, *now_ms);
                } else if known.has_live_owner(state) {
                    job_mut(state, *job)?.must_stop = true;
                } else {
                    statements::finish_lost(state, *job, *now_ms);
                }
            }
            Self::Finish {
                job,
                owner,
                outcome,
                now_ms,
            } => {
                require_owner(state, *job, owner)?;
                unprepared(state, *job)?;
                let mut outcome = outcome.clone();
                if let JobOutcome::Failed(failure) = &mut outcome
                    && !Feature::STOP_RECORDS.is_in(state.protocol)
                {
                    failure.remedy = None;
                }
                Arc::make_mut(&mut state.jobs).finish(*job, outcome, *now_ms);
            }
        }
        Ok(Outcome::Done)
    }
}

/// The new job, or the one with the same id, the same batch id or the same work. The caller compares the fingerprints.
fn submit(
    state: &mut State,
    number: JobNumber,
    request: &JobRequest,
    owner: Epoch,
) -> Result<JobNumber, Refusal> {
    if request.kind == JobType::Statement {
        return match statements::earlier_job(state, request) {
            Some(earlier) => Ok(earlier),
            None => insert(state, Job::new(number, request.clone(), owner)),
        };
    }
    if let Some(known) = state.jobs.named(&request.id) {
        return Ok(known.number);
    }
    let table = state.table(&request.table)?;
    let batches_before = table.batches_count;
    // Every member must decide alike, so the later rules apply only once all of them have these.
    let has_later_rules = Feature::WAITING_JOBS.is_in(state.protocol);
    let version_before = table.head.filter(|_| has_later_rules);
    // Clients find a batch by its batch id.
    let keeps_id = has_later_rules && request.kind != JobType::Batch;
    let is_same = |job: &&Arc<Job>| {
        let known = &job.request;
        let is_same_work = known.fingerprint == request.fingerprint;
        match request.kind {
            JobType::Batch => {
                is_same_work || (known.batch_id.is_some() && known.batch_id == request.batch_id)
            }
            _ if keeps_id && job.aliases.len() >= ALIASES_MAX => false,
            // Their result describes one version.
            JobType::Export | JobType::Verify if has_later_rules => {
                is_same_work && job.version_before == version_before
            }
            // Maintenance that began earlier may not cover later batches.
            _ => is_same_work && job.batches_before == batches_before,
        }
    };
    let mut queue = state
        .jobs
        .unfinished()
        .rev()
        .filter(|job| job.request.kind == request.kind && job.request.table == request.table);
    // A spec that is followed by another one must be applied again.
    let same = match request.kind {
        JobType::Alter => queue.next().filter(is_same),
        _ => queue.find(is_same),
    };
    let same = same.map(|job| job.number);
    drop(queue);
    if let Some(same) = same {
        if keeps_id {
            job_mut(state, same)?.aliases.push(request.id.clone());
        }
        return Ok(same);
    }
    let mut request = request.clone();
    if let Some(passable) = &mut request.passable {
        passable.key = state.passing_key(&request.table).unwrap_or(passable.key);
    }
    let job = Job {
        batches_before,
        version_before,
        ..Job::new(number, request, owner)
    };
    insert(state, job)
}

impl Job {
    fn new(number: JobNumber, request: JobRequest, owner: Epoch) -> Self {
        Self {
            number,
            request,
            order: JobOrder::default(),
            batches_before: 0,
            owner: Some(owner),
            takeovers: 0,
            is_sealed: false,
            must_stop: false,
            end: None,
            version_before: None,
            aliases: Vec::new(),
            outage: None,
        }
    }
}

fn insert(state: &mut State, job: Job) -> Result<JobNumber, Refusal> {
    if !job.has_live_owner(state) {
        return Err(Refusal::EpochDead);
    }
    let number = job.number;
    let bytes: usize = state.jobs.unfinished().map(|job| job.bytes()).sum();
    if state.jobs.unfinished.len() >= UNFINISHED_MAX || bytes + job.bytes() > UNFINISHED_BYTES_MAX {
        return Err(Refusal::Limit {
            what: "unfinished jobs".into(),
        });
    }
    Arc::make_mut(&mut state.jobs)
        .unfinished
        .insert(number, Arc::new(job));
    Ok(number)
}

fn claim(state: &mut State, number: JobNumber, owner: Epoch) -> Result<(), Refusal> {
    let job = state.jobs.active(number).ok_or(Refusal::JobFinished)?;
    if !state.is_current(&owner) {
        return Err(Refusal::EpochDead);
    }
    match job.owner {
        Some(known) if known == owner => return Ok(()),
        Some(known) if state.is_current(&known) => return Err(Refusal::JobMoved),
        _ => {}
    }
    let was_running = job.owner.is_some() && job.outage.is_none() && !state.jobs.is_queued(job);
    let job = job_mut(state, number)?;
    job.takeovers += u32::from(was_running);
    job.owner = Some(owner);
    Ok(())
}

fn require_owner(state: &State, job: JobNumber, owner: &Epoch) -> Result<(), Refusal> {
    state.jobs.check_owner(Some(job), owner)?;
    state
        .is_current(owner)
        .then_some(())
        .ok_or(Refusal::EpochDead)
}

/// An unfinished job without a prepared commit, whose outcome only its slot could decide.
fn unprepared(state: &State, number: JobNumber) -> Result<&Job, Refusal> {
    let job = state.jobs.active(number).ok_or(Refusal::JobFinished)?;
    let pending = state
        .tables
        .get(&job.request.table)
        .and_then(|table| table.pending.as_ref());
    match pending.filter(|pending| pending.opened.attempt.job == Some(number)) {
        Some(pending) => Err(Refusal::PendingExists {
            version: pending.version,
        }),
        None => Ok(job),
    }
}

fn job_mut(state: &mut State, number: JobNumber) -> Result<&mut Job, Refusal> {
    let job = Arc::make_mut(&mut state.jobs).unfinished.get_mut(&number);
    job.map(Arc::make_mut).ok_or(Refusal::JobFinished)
}
