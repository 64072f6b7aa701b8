//! A scheduler that submits batches as durable jobs and cancels some, while any node may claim and run them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::{Code, Result as Told, TableVersion};
use tidegate_cluster::metadata::{Job, JobFailure, JobOutcome, JobRequest, JobType, Passable};
use tidegate_cluster::{BatchRequest, Coordinator, WriterContext};

use super::clients::{Done, What};
use super::{CALM_TRIES, World, drive};
use crate::commits::ledger::{self, Raise};

/// Jobs in one history.
pub(super) const JOBS: usize = 8;
/// Concurrent tasks of the scheduler.
const TASKS_MAX: usize = 3;

/// How a task of the scheduler ended: with the job as the node reported it.
pub(crate) type Reported = Told<Arc<Job>>;

/// What the scheduler was told.
#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    /// Jobs that it submits; none in a history without jobs.
    pub(super) jobs: usize,
    /// The latest report of each job, by id.
    reports: BTreeMap<String, Arc<Job>>,
}

impl Scheduler {
    /// Whether it has heard the outcome of every job.
    pub(super) fn is_done(&self) -> bool {
        self.reports
            .values()
            .filter(|job| job.end.is_some())
            .count()
            == self.jobs
    }

    /// Takes a report. An outcome is final.
    pub(super) fn note(&mut self, job: Arc<Job>) -> Result<(), String> {
        let known = self
            .reports
            .entry(job.request.id.clone())
            .or_insert_with(|| Arc::clone(&job));
        if known.number != job.number {
            return Err(format!("job {} was recorded twice", job.request.id));
        }
        match (known.outcome(), job.outcome()) {
            (Some(first), Some(second)) if first != second => Err(format!(
                "job {} ended as {first:?}, then as {second:?}",
                job.request.id
            )),
            (Some(_), _) => Ok(()),
            (None, _) => {
                *known = job;
                Ok(())
            }
        }
    }
}

fn job_id(number: usize) -> String {
    format!("job-{number}")
}

/// The batch of a job has the job's id.
fn batch_of(id: &str) -> Told<BatchRequest> {
    let number = (0..JOBS)
        .position(|number| job_id(number) == id)
        .unwrap_or_default();
    Raise::new(id.to_owned(), 10_000 + number as u64).request(id, None)
}

async fn submit(coordinator: &Coordinator, id: String) -> Reported {
    let (table, _) = coordinator.cluster.table_named(ledger::TABLE).await?;
    let key = batch_of(&id)?.key;
    let request = JobRequest {
        id,
        kind: JobType::Batch,
        table,
        table_name: ledger::TABLE.to_owned(),
        batch_id: Some(key.id),
        fingerprint: key.input_digest,
        work: String::new(),
        submitted_ms: 0,
        passable: Some(Passable {
            key: key.input_digest,
            sources: BTreeSet::new(),
        }),
    };
    coordinator.jobs.submit_job(request).await
}

async fn cancel(coordinator: &Coordinator, job: &Job) -> Reported {
    let has_finished = coordinator.jobs.cancel_job(job.number).await?;
    let job = coordinator.jobs.job(job.number).await?;
    match has_finished && job.end.is_none() {
        true => Err(tidegate_change::Error::internal(
            "an acknowledged cancellation left the job unfinished",
        )),
        false => Ok(job),
    }
}

/// Runs a job as a node does, except that nothing interrupts the run: only the replicated state can stop its commit.
async fn run(coordinator: &Coordinator, job: &Job, gives_up: bool) -> Reported {
    let Some(claim) = coordinator.jobs.claim_job(job).await? else {
        return coordinator.jobs.job(job.number).await;
    };
    let request = batch_of(&job.request.id)?;
    let runner = coordinator.with_context(WriterContext::of_job(claim.clone()));
    let work = async {
        runner.recovery.resume_job(job).await?;
        runner.submit(&request).await
    };
    match Arc::clone(&claim.activity).scope(work).await {
        // The commit has finished the job.
        Ok(_) => {}
        Err(error) if error.code() == Code::Cancelled => {}
        Err(error) if gives_up => {
            coordinator
                .jobs
                .finish_job(&claim, JobOutcome::Failed(JobFailure::of(&error)))
                .await?;
        }
        Err(error) => return Err(error),
    }
    coordinator.jobs.job(job.number).await
}

impl World {
    /// Lets the scheduler or a node begin something with a job.
    pub(super) fn schedule(&mut self) {
        let tasks = self
            .jobs
            .iter()
            .filter(|task| matches!(task.what, What::Schedule))
            .count();
        if self.scheduler.is_done() || tasks >= TASKS_MAX || !self.dice.percent(8) {
            return;
        }
        let node = self.dice.below(self.nodes.len());
        let Ok(coordinator) = self.coordinator(node) else {
            return;
        };
        let is_open = |id: &String| {
            self.scheduler
                .reports
                .get(id)
                .is_none_or(|job| job.end.is_none())
        };
        let open: Vec<_> = (0..self.scheduler.jobs)
            .map(job_id)
            .filter(is_open)
            .take(2)
            .collect();
        let id = self.dice.pick(&open).clone();
        let (known, roll) = (
            self.scheduler.reports.get(&id).cloned(),
            self.dice.below(100),
        );
        let task = async move {
            Done::Scheduled(match (known, roll) {
                (None, _) | (_, 0..10) => submit(&coordinator, id).await,
                (Some(job), 10..22) => cancel(&coordinator, &job).await,
                (Some(job), _) => run(&coordinator, &job, roll >= 80).await,
            })
        };
        self.spawn(node, What::Schedule, Box::pin(task));
    }

    /// Runs the unfinished jobs once the faults have ended.
    pub(super) fn settle_jobs(&mut self) -> Result<(), String> {
        for _ in 0..CALM_TRIES {
            let state = self.log.state();
            for job in state.jobs.unfinished() {
                for node in 0..self.nodes.len() {
                    let coordinator = self.coordinator(node)?;
                    let reported = drive(run(&coordinator, job, self.is_quarantined()))?;
                    self.finish(node, What::Schedule, Done::Scheduled(reported))?;
                }
            }
        }
        match self.log.state().jobs.unfinished().next() {
            Some(job) => Err(format!(
                "job {} does not finish without faults",
                job.request.id
            )),
            None => Ok(()),
        }
    }

    /// A job is in exactly the version that it reports, and in none if it failed or was cancelled.
    pub(crate) fn check_jobs(
        &self,
        versions: &BTreeMap<String, TableVersion>,
    ) -> Result<(), String> {
        let state = self.log.state();
        for id in (0..self.scheduler.jobs).map(job_id) {
            let outcome = state.jobs.named(&id).and_then(|job| job.outcome());
            let reported = self.scheduler.reports.get(&id);
            if reported.is_some_and(|job| {
                outcome.is_none() || job.outcome().is_some_and(|told| Some(told) != outcome)
            }) {
                return Err(format!(
                    "job {id} was reported as {reported:?}, and ended as {outcome:?}"
                ));
            }
            let expected = match outcome {
                Some(JobOutcome::Committed { version, .. }) => Some(version),
                _ => None,
            };
            if expected != versions.get(&id) {
                return Err(format!(
                    "job {id} ended as {outcome:?}, and is in version {:?}",
                    versions.get(&id)
                ));
            }
        }
        Ok(())
    }

    /// How the jobs ended, for the report.
    pub(super) fn count_jobs(&mut self) {
        for job in self.log.state().jobs.all() {
            self.hit(match (job.outcome(), job.takeovers) {
                (Some(JobOutcome::Committed { .. }), 0) => "job: committed",
                (Some(JobOutcome::Committed { .. }), _) => "job: committed after a takeover",
                (Some(JobOutcome::Cancelled), 0) => "job: cancelled",
                (Some(JobOutcome::Cancelled), _) => "job: cancelled after a takeover",
                _ => "job: failed",
            });
        }
    }
}
