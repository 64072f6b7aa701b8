//! Records a statement as a job, so that any node can list it, stop it, or join it with its retry id.
//!
//! A record costs two Raft entries. A write with a retry id pays them, and any other statement only once it has run for a while.
//! The record holds neither the text of the statement nor that of its error, because both can contain values.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::metadata::{
    Job, JobFailure, JobOutcome, JobRequest, JobType, State, TableId,
};
use tidegate_cluster::{Cancellation, JobRun};
use tidegate_engine::TableEngine;
use tidegate_engine::access::Permission;
use tidegate_engine::runtime::pause;
use tidegate_query::Rows;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::kept_variables::KeptVariables;
use super::{Step, stored_result};
use crate::context::Context;
use crate::delegation::to_json;
use crate::execution::cancelled;
use crate::outcome::Outcome;
use crate::syntax::statement::Statement;

/// A statement without a retry id is recorded after this time. Nobody could look for a shorter one in a list.
const RECORDED_AFTER: Duration = Duration::from_secs(1);
/// The pause before a change of the record is proposed again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The batch id of a write, which has at most 512 bytes, adds two numbers to its retry id.
const RETRY_ID_BYTES_MAX: usize = 450;

pub(super) enum JobStart {
    /// The statement must run. It has no job if it runs in a local directory or for another node.
    Run(Option<StatementJob>),
    /// An earlier run has succeeded, with these variables.
    Answered(Outcome, KeptVariables),
}

/// The job of a running statement. If it is dropped, the job ends as cancelled.
pub(super) struct StatementJob {
    pub(super) work: String,
    has_retry_id: bool,
    /// Whether a retry gets this run's result, instead of running again.
    stores_result: bool,
    ended: oneshot::Sender<JobOutcome>,
    recording: JoinHandle<()>,
}

/// Keeps the record of one run of a statement.
struct JobRecorder {
    tables: Arc<TableEngine>,
    request: JobRequest,
    cancellation: Cancellation,
}

/// Gives a statement its job. With a retry id, this waits for an earlier run that has the id.
pub(super) async fn start(
    context: &Context,
    step: &Step,
    retry_id: Option<&str>,
) -> Result<JobStart> {
    let statement = &step.located.statement;
    let is_from_client = context.loads.is_some() && !context.plans_only;
    if retry_id.is_none() && (!is_from_client || statement.is_session_only()) {
        return Ok(JobStart::Run(None));
    }

    let mut recorder = JobRecorder::new(context, step).await?;
    // A caller who may not change the table must not displace the records of others. Its statement fails by itself.
    let may_write = context
        .caller
        .allows(Permission::Maintain(&recorder.request.table_name));
    let Some(id) = retry_id.filter(|_| may_write) else {
        return Ok(JobStart::Run(Some(recorder.spawn(None))));
    };
    if id.is_empty() || id.len() > RETRY_ID_BYTES_MAX {
        let message = format!(
            "retry id: expected 1 to {RETRY_ID_BYTES_MAX} bytes, found {}",
            id.len()
        );
        return Err(Error::new(Code::InvalidArgument, message));
    }
    // The values of variables are left out, because a query may set them anew in each try.
    let session = &context.session;
    let content = to_json(&(
        context.caller.name(),
        step.part.sql.trim(),
        &session.namespace,
        &session.views,
    ))?;
    recorder.request.id = id.to_owned();
    recorder.request.fingerprint = Digest::of(content.as_bytes());

    loop {
        let submitted = recorder
            .tables
            .coordinator
            .jobs
            .submit_job(recorder.request.clone());
        let job = match submitted.await {
            Ok(job) => job,
            Err(error) => {
                // The entry may still be applied, and every retry would then wait for a statement that nobody runs.
                if error.code().is_unconfirmed() {
                    recorder.spawn(None).end(failure(&error));
                }
                return Err(error);
            }
        };
        if job.request.work == recorder.request.work {
            // These statements process what is new, and later ones need what they leave in the session.
            let is_repeatable = matches!(
                statement,
                Statement::Refresh { .. }
                    | Statement::CreateFlow(_)
                    | Statement::CreateStreamingTable { .. }
            );
            return Ok(JobStart::Run(Some(StatementJob {
                stores_result: !is_repeatable,
                ..recorder.spawn(Some(job))
            })));
        }
        if let Some((outcome, variables)) =
            context.deadline.bound(recorder.join(&job).boxed()).await?
        {
            return Ok(JobStart::Answered(outcome, variables));
        }
    }
}

impl JobRecorder {
    async fn new(context: &Context, step: &Step) -> Result<Self> {
        let tables = context.engine.host.writer().await?;
        let statement = &step.located.statement;
        let namespace = &context.session.namespace;
        let table = statement
            .target()
            .map(|name| namespace.table(name, &tables.reader()));
        let token = tables.options.random.next_u64();
        let request = JobRequest {
            id: format!("statement-{token:016x}"),
            kind: JobType::Statement,
            table: TableId(String::new()),
            table_name: table.unwrap_or_default(),
            batch_id: None,
            fingerprint: Digest::of(&[]),
            work: JobRequest::statement_work(statement.kind(), token),
            submitted_ms: tables.options.clock.now_ms(),
            passable: None,
        };
        Ok(Self {
            tables,
            request,
            cancellation: context.deadline.cancellation.clone().unwrap_or_default(),
        })
    }

    /// Waits for another run with the same id, and returns its result. None means that the statement must run again.
    async fn join(&self, other: &Job) -> Result<Option<(Outcome, KeptVariables)>> {
        let id = &self.request.id;
        if other.request.fingerprint != self.request.fingerprint {
            let message = format!("retry id {id} belongs to another statement or caller");
            return Err(Error::new(Code::BatchContentMismatch, message)
                .with_hint("use a new retry id for a new statement"));
        }

        let ended = |state: &State| match state.jobs.active(other.number) {
            Some(job) if job.has_live_owner(state) => None,
            _ => Some(state.jobs.get(other.number).cloned()),
        };
        let Some(job) = self.tables.member().when(ended).await else {
            return Ok(None);
        };
        if job.outcome() == Some(&JobOutcome::Cancelled) {
            return Err(cancelled());
        }
        let result = job.statement_result();
        result
            .map(|text| stored_result::decode(text, id))
            .transpose()
    }

    /// Keeps the record in the background. Without a `recorded` job, it first waits whether the statement is short.
    fn spawn(self, recorded: Option<Arc<Job>>) -> StatementJob {
        let (ended, outcome) = oneshot::channel();
        StatementJob {
            work: self.request.work.clone(),
            has_retry_id: recorded.is_some(),
            stores_result: false,
            ended,
            recording: tokio::spawn(async move {
                if let Err(error) = self.record(recorded, outcome).await {
                    tracing::warn!(job = self.request.id, %error, "failed to record the job of a statement");
                }
            }),
        }
    }

    async fn record(
        &self,
        recorded: Option<Arc<Job>>,
        outcome: oneshot::Receiver<JobOutcome>,
    ) -> Result<()> {
        let registry = &self.tables.coordinator.jobs;
        let outcome = outcome
            .map(|sent| sent.unwrap_or(JobOutcome::Cancelled))
            .shared();
        let job = match recorded {
            Some(job) => job,
            None => {
                let may_exist = self.request.fingerprint != Digest::of(&[]);
                tokio::select! {
                    biased;
                    _ = outcome.clone(), if !may_exist => return Ok(()),
                    () = self.cancellation.asked() => {}
                    () = pause(RECORDED_AFTER) => {}
                }
                self.persist(|| registry.submit_job(self.request.clone()))
                    .await?
            }
        };
        let Some(owner) = job.owner.filter(|_| job.request.work == self.request.work) else {
            return Ok(());
        };

        let must_stop = |state: &State| state.jobs.active(job.number)?.must_stop.then_some(());
        tokio::select! {
            biased;
            _ = outcome.clone() => {}
            () = self.tables.member().when(must_stop) => self.cancellation.cancel(),
            // The client has left. A compute node learns that from the record.
            () = self.cancellation.asked() => {
                self.persist(|| registry.cancel_job(job.number)).await?;
            }
        }

        let outcome = outcome.await;
        let run = JobRun::new(job.number, owner);
        self.persist(|| registry.finish_job(&run, outcome.clone()))
            .await
            .map(drop)
    }

    /// Repeats a change of the record while the cluster has no leader, until this node stops.
    async fn persist<T, F: Future<Output = Result<T>>>(&self, change: impl Fn() -> F) -> Result<T> {
        loop {
            match change().await {
                Err(error) if error.code().is_unconfirmed() => {
                    self.tables.entrance.require_open()?;
                }
                result => return result,
            }
            pause(RETRY_PAUSE).await;
        }
    }
}

impl StatementJob {
    /// Records how a statement has ended. The job of a query ends with its last row.
    pub(super) async fn conclude(
        self,
        mut result: Result<Outcome>,
        variables: KeptVariables,
    ) -> Result<Outcome> {
        let outcome = match &mut result {
            Ok(outcome) if outcome.message.is_none() => {
                return result.map(|outcome| Outcome {
                    rows: self.follow(outcome.rows),
                    ..outcome
                });
            }
            Ok(outcome) if self.stores_result => {
                JobOutcome::Succeeded(stored_result::encode(outcome, variables).await?)
            }
            Ok(_) => JobOutcome::Succeeded(String::new()),
            Err(error) => failure(error),
        };

        // The next write of a script must not begin before a retry would skip this one.
        let has_retry_id = self.has_retry_id;
        let recording = self.end(outcome);
        if has_retry_id {
            recording
                .await
                .map_err(|e| Error::internal("failed to record a statement").with_source(e))?;
        }
        result
    }

    fn end(self, outcome: JobOutcome) -> JoinHandle<()> {
        // The recorder has left if it could not record the job.
        drop(self.ended.send(outcome));
        self.recording
    }

    fn follow(self, rows: Rows) -> Rows {
        let schema = Arc::clone(rows.schema());
        let batches = stream::try_unfold((self, rows), |(job, mut rows)| async move {
            let next = rows.next_batch().await;
            let outcome = match next {
                Ok(Some(batch)) => return Ok(Some((batch, (job, rows)))),
                Ok(None) => JobOutcome::Succeeded(String::new()),
                Err(ref error) => failure(error),
            };
            job.end(outcome);
            next.map(|_| None)
        });
        Rows::new(schema, batches.boxed())
    }
}

fn failure(error: &Error) -> JobOutcome {
    if error.code() == Code::Cancelled {
        return JobOutcome::Cancelled;
    }
    let stored = Error::new(
        error.code(),
        "the statement has failed; its client got the message",
    );
    JobOutcome::Failed(JobFailure::of(&stored))
}
