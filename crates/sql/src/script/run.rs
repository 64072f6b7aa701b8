//! Runs the statements of a script, one after another.

use std::path::PathBuf;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::variant::stored_schema;
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::Cancellation;
use tidegate_engine::OpenOptions;
use tidegate_engine::access::Caller;
use tidegate_engine::statements::ViewCounts;
use tidegate_query::Rows;
use tidegate_rpc::sql::{SqlTicket, write_job_id};
use tokio::sync::OnceCell;

use super::check::{CheckReport, check};
use super::jobs::{self, JobStart};
use super::kept_variables::KeptVariables;
use super::placement::{StatementPlace, place};
use super::{Script, ScriptFile, ScriptPart, Step};
use crate::context::{Context, Engine};
use crate::delegation::DelegatedStatement;
use crate::error::{at, invalid};
use crate::execution::{Deadline, cancelled, spawn};
use crate::host::Directory;
use crate::outcome::{Outcome, expectation_notes};
use crate::plan::session_state;
use crate::plan::{Planner, assign};
use crate::session::settings::SUBSTITUTES;
use crate::session::{Session, known_settings};
use crate::syntax::Fragment;
use crate::syntax::statement::Statement;
use crate::views::MaterializedViews;
use crate::warnings::StatementWarnings;
use crate::wording::in_sql_terms;
use crate::{ddl, dml, flows, inspect, views};

/// The statements of a valid script, in the order in which they run.
#[derive(Debug)]
pub struct ParsedScript {
    /// The statements.
    pub parts: Vec<ScriptPart>,
    /// What was left out.
    pub warnings: Vec<String>,
}

/// A new session, and what its parameters leave without effect.
#[derive(Debug)]
pub struct ConfiguredSession {
    /// The session, as a ticket carries it.
    pub session: String,
    /// One line for each setting that only tunes Spark.
    pub warnings: Vec<String>,
}

/// A new session with these parameters.
///
/// # Errors
/// `UNSUPPORTED` for a Spark setting that would change results; `INVALID_EXPRESSION` for an invalid setting.
pub fn configure(parameters: &[(String, String)]) -> Result<ConfiguredSession> {
    let mut session = Session::default();
    let mut warnings = Vec::new();
    for (key, value) in parameters {
        known_settings::check(key.trim(), value)?;
        warnings.extend(known_settings::tuning_warning(key.trim()));
        session.set(key.trim(), Some(value));
    }
    session.configured = session.settings.clone();
    let session = session.encode()?;
    Ok(ConfiguredSession { session, warnings })
}

/// The same session, with relative paths resolved against a directory.
///
/// # Errors
/// `INVALID_ARGUMENT` for an invalid session.
pub fn in_directory(session: Option<&str>, directory: PathBuf) -> Result<String> {
    let mut session = Session::decode(session)?;
    session.directory = Some(directory);
    session.encode()
}

/// The warnings of the query that a node returned this session with.
///
/// # Errors
/// `INVALID_ARGUMENT` for an invalid session.
pub fn query_warnings(session: Option<&str>) -> Result<StatementWarnings> {
    Ok(Session::decode(session)?.warnings.into_iter().collect())
}

/// Checks the syntax of a script, substitutes its parameters and splits it into statements.
///
/// # Errors
/// `INVALID_EXPRESSION` or `UNSUPPORTED`, with the position.
pub async fn split(files: Vec<ScriptFile>, session: Option<&str>) -> Result<ParsedScript> {
    let script = compile(files, 0, Session::decode(session)?).await?;
    Ok(ParsedScript {
        parts: script.steps.into_iter().map(|step| step.part).collect(),
        warnings: script.warnings,
    })
}

/// Parses a script in a new session.
pub(crate) async fn parse(script: &str, line_offset: u64) -> Result<Vec<Step>> {
    Ok(parse_in(script, line_offset, Session::default())
        .await?
        .steps)
}

/// Parses a statement that another node has cut from a script.
pub(crate) async fn parse_delegated(statement: &DelegatedStatement) -> Result<Step> {
    let mut session = statement.session.clone();
    session.set(SUBSTITUTES, Some("false"));
    let script = parse_in(&statement.sql, statement.line_offset, session).await?;
    let written = script.steps.into_iter().find(|step| !step.part.is_implicit);
    let step = written.ok_or_else(|| Error::internal("another node sent no statement"))?;
    Ok(Step {
        number: statement.number,
        ..step
    })
}

fn parse_in(
    script: &str,
    line_offset: u64,
    session: Session,
) -> BoxFuture<'static, Result<Script>> {
    let file = ScriptFile {
        name: None,
        text: script.to_owned(),
    };
    compile(vec![file], line_offset, session)
}

/// Parses on the SQL threads, whose stacks are large enough.
fn compile(
    files: Vec<ScriptFile>,
    line_offset: u64,
    session: Session,
) -> BoxFuture<'static, Result<Script>> {
    spawn(Box::pin(async move {
        Script::compile(&files, line_offset, &session).valid()
    }))
}

impl Engine {
    /// An engine for a local directory. It holds the directory's lock from its first write until it is dropped.
    ///
    /// # Errors
    /// If the memory pool cannot be set up.
    pub fn local(path: PathBuf, options: OpenOptions) -> Result<Self> {
        Ok(Self {
            state: Arc::new(session_state(options.memory().queries, None)?),
            host: Arc::new(Directory {
                path,
                options,
                writer: OnceCell::new(),
            }),
            views: &MaterializedViews,
        })
    }

    /// Runs a script and returns the result of its last statement.
    ///
    /// # Errors
    /// The error of the first statement that fails; earlier statements stay committed.
    pub async fn run(&self, ticket: &SqlTicket) -> Result<Outcome> {
        self.context(Caller::unrestricted())
            .run_ticket(ticket)
            .await
    }

    /// Lists what a script cannot run. Writes nothing, and takes no lock.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an invalid session.
    pub async fn check(
        &self,
        files: Vec<ScriptFile>,
        session: Option<&str>,
    ) -> Result<CheckReport> {
        let mut context = self.context(Caller::unrestricted());
        context.session = Session::decode(session)?;
        spawn(Box::pin(async move {
            let script = Script::compile(&files, 0, &context.session);
            Ok(check(context, script).boxed().await)
        }))
        .await
    }
}

/// Cancels a script if its caller's future is dropped.
struct CallerPresence(Option<Cancellation>);

impl Drop for CallerPresence {
    fn drop(&mut self) {
        self.0.iter().for_each(Cancellation::cancel);
    }
}

impl Context {
    pub(crate) async fn run_ticket(mut self, ticket: &SqlTicket) -> Result<Outcome> {
        self.session = Session::decode(ticket.session.as_deref())?;
        self.retry_key = ticket
            .id
            .clone()
            .map(|id| (id, Digest::of(ticket.sql.as_bytes())));
        let script = parse_in(&ticket.sql, ticket.line_offset, self.session.clone()).await?;
        let outcome = self
            .run_with_id(script.steps, ticket.retry_id.clone())
            .await?;
        Ok(outcome.with_notes(script.warnings))
    }

    pub(crate) async fn run(self, script: Vec<Step>) -> Result<Outcome> {
        self.run_with_id(script, None).await
    }

    /// A script stops when its caller leaves, unless it writes and has a retry id.
    ///
    /// A write is cancelled instead of dropped, so that no commit is left half done.
    async fn run_with_id(mut self, script: Vec<Step>, retry_id: Option<String>) -> Result<Outcome> {
        let writes = script.iter().any(|step| step.part.writes);
        let node = self.engine.host.node().filter(|_| writes).cloned();
        // The script would wait for the link, and commit long after its client has given up.
        if let Some(node) = &node
            && node.is_cut_off(node.embedded().member().node())
        {
            let message = "this node cannot reach the store or the leader";
            return Err(Error::new(Code::Unavailable, message)
                .with_hint("use another node; `tidegate cluster status` shows the broken link"));
        }

        let cancellation = self.deadline.cancellation.get_or_insert_default().clone();
        let mut caller = CallerPresence(retry_id.is_none().then_some(cancellation));
        let deadline = if writes {
            Deadline::default()
        } else {
            self.deadline.clone()
        };
        let work = deadline.bound(spawn(self.run_all(script, retry_id).boxed()));
        let outcome = match node {
            Some(node) => node.run(work).await,
            None => work.await,
        };
        caller.0 = None;
        outcome
    }

    async fn run_all(mut self, script: Vec<Step>, retry_id: Option<String>) -> Result<Outcome> {
        let retry_key = self.retry_key.take();
        let deadline = self.deadline.clone();
        let mut last: Option<Outcome> = None;
        // The client receives only the last statement's message.
        let mut warnings = Vec::new();
        let mut writes = 0;
        for step in script {
            if let Some(earlier) = last.take() {
                let mut rows = deadline.stream(earlier.rows);
                while rows.next_batch().await?.is_some() {}
                warnings.extend(self.warnings.all());
            }
            deadline.check_cancelled()?;

            writes += usize::from(step.part.writes);
            let job_id = retry_id.as_ref().filter(|_| step.part.writes);
            let job_id = job_id.map(|id| write_job_id(id, writes));
            let start = step.located.start;
            let outcome = self
                .run_as_job(step, job_id, retry_key.clone())
                .boxed()
                .await;
            last = Some(outcome.map_err(|error| at(start, in_sql_terms(error)))?);
        }
        let last = last.ok_or_else(|| invalid("expected a SQL statement, found none"))?;
        warnings.extend(last.warnings.all());
        self.session.warnings = warnings;
        Ok(Outcome {
            rows: deadline.stream(last.rows),
            message: last.message,
            warnings: last.warnings,
            session: Some(self.session.encode()?),
        })
    }

    /// Runs and audits a statement, unless the job with this id has its result.
    async fn run_as_job(
        &mut self,
        step: Step,
        job_id: Option<String>,
        retry_key: Option<(String, Digest)>,
    ) -> Result<Outcome> {
        self.view_counts = ViewCounts::default();
        self.warnings = match self.engine.host.node() {
            Some(node) if !node.is_hosted() => StatementWarnings::logged(),
            _ => StatementWarnings::default(),
        };
        let job = match jobs::start(self, &step, job_id.as_deref()).boxed().await? {
            JobStart::Run(job) => job,
            JobStart::Answered(outcome, variables) => {
                variables
                    .restore(self, step.part.sql.trim())
                    .boxed()
                    .await?;
                self.note_refresh(&step.located.statement).await?;
                return Ok(outcome);
            }
        };
        self.job_work = job.as_ref().map(|job| job.work.clone());

        // A table remembers its batches for longer than the cluster remembers a job, and records them with their commit.
        let sql = step.part.sql.trim();
        let variables = match job_id {
            Some(_) => KeptVariables::of(self, sql).boxed().await?,
            None => KeptVariables::default(),
        };
        let own_key = job_id.map(|id| {
            (
                id,
                variables.used.unwrap_or_else(|| Digest::of(sql.as_bytes())),
            )
        });
        let bound = if step.part.writes {
            Deadline::default()
        } else {
            self.deadline.clone()
        };
        self.caller = self.caller.for_statement(step.located.statement.kind());
        let outcome = bound
            .bound(self.run_step(step, own_key.or(retry_key)).boxed())
            .await;
        self.caller.conclude(outcome.as_ref().err());

        let outcome = match outcome {
            Ok(outcome) => {
                let notes = expectation_notes(&self.view_counts.report());
                Ok(outcome.with_warnings(&self.warnings).with_notes(notes))
            }
            Err(error)
                if error.code() == Code::Cancelled && self.deadline.check_cancelled().is_err() =>
            {
                Err(cancelled())
            }
            Err(error) => Err(error),
        };
        match job {
            Some(job) => job.conclude(outcome, variables).await,
            None => outcome,
        }
    }

    /// Tells the session's later flows which view a statement has brought up to date.
    async fn note_refresh(&mut self, statement: &Statement) -> Result<()> {
        // With `IF NOT EXISTS`, a later run of the script does not refresh the view either.
        let name = match statement {
            Statement::CreateMaterializedView { name, view } if !view.if_not_exists => name,
            Statement::Refresh { name, .. } => name,
            _ => return Ok(()),
        };
        let reader = self.engine.host.reader().await?;
        let table = self.session.namespace.table(name, &reader);
        self.session.script_tables.insert(table);
        Ok(())
    }

    /// Runs a statement of the script with this retry key, on a compute node if it is large.
    async fn run_step(
        &mut self,
        step: Step,
        mut retry_key: Option<(String, Digest)>,
    ) -> Result<Outcome> {
        if let StatementPlace::Ran(mut outcome) = place(self, &step, &mut retry_key).boxed().await?
        {
            if let Some(session) = outcome.session.take() {
                self.session = Session::decode(Some(&session))?;
            }
            return Ok(outcome);
        }
        self.retry_key = retry_key.map(|(id, digest)| (step.batch_id(&id), digest));
        let outcome = self.execute(step.located.statement.clone()).await?;
        self.note_refresh(&step.located.statement).await?;
        Ok(outcome)
    }

    pub(crate) fn execute(&mut self, statement: Statement) -> BoxFuture<'_, Result<Outcome>> {
        match statement {
            Statement::Query(query) => self.query(query, false).boxed(),
            Statement::Explain(query) => self.query(query, true).boxed(),
            Statement::Inspect(what) => inspect::run(self, what).boxed(),
            Statement::CreateTable(create) => ddl::create(self, *create).boxed(),
            Statement::Table(name, command) => ddl::manage(self, name, command).boxed(),
            Statement::DropSchema { name, cascades } => {
                ddl::drop_schema(self, name, cascades).boxed()
            }
            Statement::Dml(statement) => dml::run(self, *statement).boxed(),
            Statement::CreateFlow(flow) => flows::create(self, *flow).boxed(),
            Statement::CreateStreamingTable {
                name,
                definition,
                flow,
            } => flows::declare(self, name, definition, flow).boxed(),
            Statement::CreatePermanentView { name, view } => {
                views::create(self, name, *view).boxed()
            }
            Statement::CreateMaterializedView { name, view } => {
                views::materialize(self, name, *view, false).boxed()
            }
            Statement::Refresh { name, is_full } => views::refresh(self, name, is_full).boxed(),
            Statement::DropView { name, if_exists } => views::remove(self, name, if_exists).boxed(),
            Statement::Variable(assignment) => assign(self, *assignment).boxed(),
            other => Box::pin(async move {
                let message = self.session.apply(&other)?;
                if let Statement::CreateView { name, view } = &other {
                    let (defined, mut planner) =
                        (self.session.define(view), Planner::open(self).await?);
                    planner.check_view(name, &defined, &view.query).await?;
                }
                Outcome::status(message)
            }),
        }
    }

    async fn query(&self, query: Fragment, explain: bool) -> Result<Outcome> {
        let (planner, plan) = Planner::for_reading(self, &query).await?;
        let rows = if explain {
            planner.explain(&plan).await?
        } else if self.plans_only {
            Rows::empty(stored_schema(&*planner.result_schema(&plan)?))
        } else {
            planner.result(plan).await?
        };
        Ok(Outcome::query(rows))
    }
}
