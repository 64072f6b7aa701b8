//! The entries that change jobs.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Job, JobNumber, JobOutcome, JobRequest, JobType, UNFINISHED_BYTES_MAX, UNFINISHED_MAX,
};
use crate::metadata::{Epoch, Outcome, Refusal, State};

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
            Self::Seal { job, owner } => {
                require_owner(state, *job, owner)?;
                job_mut(state, *job)?.is_sealed = true;
            }
            Self::Cancel { job, now_ms } => {
                if unprepared(state, *job)?.is_sealed {
                    return Err(Refusal::Busy);
                }
                Arc::make_mut(&mut state.jobs).finish(*job, JobOutcome::Cancelled, *now_ms);
            }
            Self::Finish {
                job,
                owner,
                outcome,
                now_ms,
            } => {
                require_owner(state, *job, owner)?;
                unprepared(state, *job)?;
                Arc::make_mut(&mut state.jobs).finish(*job, outcome.clone(), *now_ms);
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
    if let Some(known) = state.jobs.named(&request.id) {
        return Ok(known.number);
    }
    let batches_before = state.table(&request.table)?.batches_count;
    let is_same = |job: &&Arc<Job>| {
        let known = &job.request;
        let is_same_work = known.fingerprint == request.fingerprint;
        match request.kind {
            JobType::Batch => {
                is_same_work || (known.batch_id.is_some() && known.batch_id == request.batch_id)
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
    if let Some(same) = same {
        return Ok(same.number);
    }
    drop(queue);
    if !state.is_current(&owner) {
        return Err(Refusal::EpochDead);
    }
    let job = Job {
        number,
        request: request.clone(),
        batches_before,
        owner: Some(owner),
        takeovers: 0,
        is_sealed: false,
        end: None,
    };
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
    let was_running = job.owner.is_some() && !state.jobs.is_queued(job);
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
