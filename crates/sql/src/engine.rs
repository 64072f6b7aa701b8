//! Runs the statements of a script, one after another.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::common::ScalarValue;
use datafusion::execution::SessionState;
use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::variant::stored_schema;
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_cluster::format::Feature;
use tidegate_engine::OpenOptions;
use tidegate_engine::access::Caller;
use tidegate_engine::statements::ViewCounts;
use tidegate_query::Rows;
use tidegate_rpc::sql::SqlTicket;
use tokio::sync::OnceCell;

use crate::error::{at, invalid, unsupported};
use crate::execution::{Deadline, session_state, spawn};
use crate::host::{Directory, Host};
use crate::outcome::{Outcome, expectation_notes};
use crate::plan::{Planner, assign};
use crate::script::check::{CheckReport, check};
use crate::script::{Script, ScriptFile, ScriptPart, settings};
use crate::session::Session;
use crate::settings::Settings;
use crate::syntax::statement::Statement;
use crate::syntax::{Fragment, Located};
use crate::warnings::StatementWarnings;
use crate::wording::in_sql_terms;
use crate::{ddl, dml, flows, inspect, views};

/// Runs SQL on the tables of a directory or a node.
#[derive(Clone, Debug)]
pub struct Engine {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) state: Arc<SessionState>,
}

/// Everything that a statement runs with.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) engine: Engine,
    pub(crate) caller: Caller,
    pub(crate) session: Session,
    pub(crate) parameters: Vec<ScalarValue>,
    pub(crate) deadline: Deadline,
    /// Whether queries return their columns without running.
    pub(crate) plans_only: bool,
    /// The batch id and content by which a retried statement commits once.
    pub(crate) retry_key: Option<(String, Digest)>,
    /// What `current_user()` returns. A flow keeps the name of its creator.
    pub(crate) user: String,
    /// While a script is checked, the columns of the tables that it would create, by lowercase name.
    pub(crate) assumed: BTreeMap<String, SchemaRef>,
    /// Whether a stream means all that it has now.
    pub(crate) reads_streams_whole: bool,
    /// Whether a view fails instead of reading inputs that are not ready.
    pub(crate) is_triggered: bool,
    /// What the views of the statement found, except those that a batch reports.
    pub(crate) view_counts: ViewCounts,
    pub(crate) warnings: StatementWarnings,
}

/// The statements of a valid script, in the order in which they run.
#[derive(Debug)]
pub struct ParsedScript {
    /// The statements.
    pub parts: Vec<ScriptPart>,
    /// What was left out.
    pub warnings: Vec<String>,
}

/// A new session with these parameters.
///
/// # Errors
/// `UNSUPPORTED` for a Spark setting that would change results.
pub fn configure(parameters: &[(String, String)]) -> Result<String> {
    let mut session = Session::default();
    for (key, value) in parameters {
        settings::check(key, value)?;
        session.set(key, value);
    }
    session.encode()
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
pub(crate) async fn parse(script: &str, line_offset: u64) -> Result<Vec<Located>> {
    let script = parse_in(script, line_offset, Session::default()).await?;
    Ok(script.steps.into_iter().map(|step| step.located).collect())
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

    pub(crate) fn context(&self, caller: Caller) -> Context {
        Context {
            engine: self.clone(),
            user: caller.name().to_owned(),
            caller,
            session: Session::default(),
            parameters: Vec::new(),
            deadline: Deadline::default(),
            retry_key: None,
            plans_only: false,
            assumed: BTreeMap::new(),
            reads_streams_whole: false,
            is_triggered: false,
            view_counts: ViewCounts::default(),
            warnings: StatementWarnings::default(),
        }
    }
}

impl Context {
    /// Fails if an older node would run a stored definition without the settings of this session and its views.
    pub(crate) fn require_stored_settings(&self) -> Result<()> {
        let mut all = self
            .session
            .views
            .values()
            .map(|view| view.settings)
            .chain([self.session.query_settings()]);
        match self.engine.host.node() {
            Some(node) if all.any(Settings::change_results) => Feature::SQL_SETTINGS.require(
                tidegate_pipeline::Host::node(node)
                    .sink
                    .local_state()
                    .protocol,
            ),
            _ => Ok(()),
        }
    }

    pub(crate) async fn run_ticket(mut self, ticket: &SqlTicket) -> Result<Outcome> {
        self.session = Session::decode(ticket.session.as_deref())?;
        self.retry_key = ticket
            .id
            .clone()
            .map(|id| (id, Digest::of(ticket.sql.as_bytes())));
        let script = parse_in(&ticket.sql, ticket.line_offset, self.session.clone()).await?;
        let statements = script.steps.into_iter().map(|step| step.located);
        let outcome = self.run(statements.collect()).await?;
        Ok(outcome.with_notes(script.warnings))
    }

    /// A query stops when its caller leaves. A script that writes runs on, so that no commit is left half done.
    pub(crate) async fn run(self, script: Vec<Located>) -> Result<Outcome> {
        let writes = script.iter().any(|located| located.statement.writes());
        let node = self.engine.host.node().filter(|_| writes).cloned();
        // The script would wait for the link, and commit long after its client has given up.
        if let Some(node) = &node
            && node.is_cut_off(node.embedded().member().node())
        {
            let message = "this node cannot reach the store or the leader";
            return Err(Error::new(Code::Unavailable, message)
                .with_hint("use another node; `tidegate cluster status` shows the broken link"));
        }
        let work = spawn(self.run_all(script).boxed());
        match node {
            Some(node) => node.run(work).await,
            None => work.await,
        }
    }

    async fn run_all(mut self, script: Vec<Located>) -> Result<Outcome> {
        let (retry_key, deadline) = (self.retry_key.take(), self.deadline);
        let mut last: Option<Outcome> = None;
        // The client receives only the last statement's message.
        let mut warnings = Vec::new();
        for (number, Located { statement, start }) in script.into_iter().enumerate() {
            if let Some(earlier) = last.take() {
                let mut rows = deadline.stream(earlier.rows);
                while rows.next_batch().await?.is_some() {}
                warnings.extend(self.warnings.all());
            }
            self.retry_key = retry_key
                .as_ref()
                .map(|(id, digest)| (format!("sql-{id}-{number}"), *digest));
            let bound = if statement.writes() {
                Deadline::default()
            } else {
                deadline
            };
            self.caller = self.caller.for_statement(statement.kind());
            self.view_counts = ViewCounts::default();
            self.warnings = match self.engine.host.node() {
                Some(node) if !node.is_hosted() => StatementWarnings::logged(),
                _ => StatementWarnings::default(),
            };
            let outcome = bound.bound(self.execute(statement)).await;
            self.caller.conclude(outcome.as_ref().err());
            let outcome = outcome.map_err(|error| at(start, in_sql_terms(error)))?;
            let outcome = outcome.with_warnings(&self.warnings);
            last = Some(outcome.with_notes(expectation_notes(&self.view_counts.report())));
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

    pub(crate) fn execute(&mut self, statement: Statement) -> BoxFuture<'_, Result<Outcome>> {
        match statement {
            Statement::Query(query) => self.query(query, false).boxed(),
            Statement::Explain(query) => self.query(query, true).boxed(),
            Statement::Inspect(what) => inspect::run(self, what).boxed(),
            Statement::CreateTable(create) => ddl::create(self, *create).boxed(),
            Statement::Table(name, command) => ddl::manage(self, name, command).boxed(),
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
        let mut planner = Planner::open(self).await?;
        let plan = planner.query(&query).await?;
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

impl Session {
    /// Applies a statement that changes only the session, and returns what it did.
    pub(crate) fn apply(&mut self, statement: &Statement) -> Result<String> {
        match statement {
            Statement::UseCatalog(_) | Statement::UseSchema(_) => {
                self.namespace = self.namespace.after(statement);
            }
            Statement::Set { key, value } => return Ok(self.set(key, value)),
            Statement::CreateNamespace(name) => {
                return Ok(format!(
                    "namespace {} is created with its first table",
                    name.join(".")
                ));
            }
            Statement::CreateView { name, view } => {
                let key = name.to_ascii_lowercase();
                if !view.replace && self.views.contains_key(&key) {
                    let message = format!("view {name} already exists");
                    let error = Error::new(Code::TableExists, message.clone());
                    return match view.if_not_exists {
                        true => Ok(message),
                        false => Err(error.with_hint("use CREATE OR REPLACE TEMPORARY VIEW")),
                    };
                }
                self.views.insert(key, self.define(view));
                return Ok(format!("created view {name}"));
            }
            _ => {
                return Err(unsupported(
                    "anything but USE and temporary views before this query",
                ));
            }
        }
        Ok(format!(
            "using {}.{}",
            self.namespace.catalog, self.namespace.schema
        ))
    }
}
