//! Runs the statements of a script, one after another.

use std::path::PathBuf;
use std::sync::Arc;

use datafusion::common::ScalarValue;
use datafusion::execution::SessionState;
use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Digest, Error, Result};
use tidegate_query::Rows;
use tidegate_rpc::sql::SqlTicket;
use tidegate_server::OpenOptions;
use tidegate_server::access::Caller;
use tokio::sync::OnceCell;

use crate::error::{at, invalid, unsupported};
use crate::execution::{Deadline, session_state, spawn};
use crate::host::{Directory, Host};
use crate::outcome::Outcome;
use crate::plan::Planner;
use crate::session::{Namespace, Session, View};
use crate::syntax::statement::Statement;
use crate::syntax::{self, Fragment, Located, ScriptPart};
use crate::{ddl, dml, flows, inspect};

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
}

/// Checks the syntax of a script and splits it into statements.
///
/// # Errors
/// `INVALID_EXPRESSION` or `UNSUPPORTED`, with the position.
pub async fn split(script: &str) -> Result<Vec<ScriptPart>> {
    let script = script.to_owned();
    spawn(Box::pin(async move { syntax::split(&script) })).await
}

/// Parses a script on the SQL threads, whose stacks are large enough.
pub(crate) async fn parse(script: &str, line_offset: u64) -> Result<Vec<Located>> {
    let script = script.to_owned();
    spawn(Box::pin(async move { syntax::parse(&script, line_offset) })).await
}

impl Engine {
    /// An engine for a local directory. It holds the directory's lock from its first write until it is dropped.
    ///
    /// # Errors
    /// If the memory pool cannot be set up.
    pub fn local(path: PathBuf, options: OpenOptions) -> Result<Self> {
        Ok(Self {
            state: Arc::new(session_state(options.memory_bytes, None)?),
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

    pub(crate) fn context(&self, caller: Caller) -> Context {
        Context {
            engine: self.clone(),
            caller,
            session: Session::default(),
            parameters: Vec::new(),
            deadline: Deadline::default(),
            retry_key: None,
            plans_only: false,
        }
    }
}

impl Context {
    pub(crate) async fn run_ticket(mut self, ticket: &SqlTicket) -> Result<Outcome> {
        self.session = Session::decode(ticket.session.as_deref())?;
        self.retry_key = ticket
            .id
            .clone()
            .map(|id| (id, Digest::of(ticket.sql.as_bytes())));
        self.run(parse(&ticket.sql, ticket.line_offset).await?)
            .await
    }

    /// A query stops when its caller leaves. A script that writes runs on, so that no commit is left half done.
    pub(crate) async fn run(self, script: Vec<Located>) -> Result<Outcome> {
        let writes = script.iter().any(|located| located.statement.writes());
        let node = self.engine.host.node().filter(|_| writes).cloned();
        let work = spawn(self.run_all(script).boxed());
        match node {
            Some(node) => node.run(work).await,
            None => work.await,
        }
    }

    async fn run_all(mut self, script: Vec<Located>) -> Result<Outcome> {
        let (retry_key, deadline) = (self.retry_key.take(), self.deadline);
        let mut last: Option<Outcome> = None;
        for (number, Located { statement, start }) in script.into_iter().enumerate() {
            if let Some(earlier) = last.take() {
                let mut rows = deadline.stream(earlier.rows);
                while rows.next_batch().await?.is_some() {}
            }
            self.retry_key = retry_key
                .as_ref()
                .map(|(id, digest)| (format!("sql-{id}-{number}"), *digest));
            let bound = if statement.writes() {
                Deadline::default()
            } else {
                deadline
            };
            last = Some(
                bound
                    .bound(self.execute(statement))
                    .await
                    .map_err(|error| at(start, error))?,
            );
        }
        let last = last.ok_or_else(|| invalid("expected a SQL statement, found none"))?;
        Ok(Outcome {
            rows: deadline.stream(last.rows),
            message: last.message,
            session: Some(self.session.encode()?),
        })
    }

    fn execute(&mut self, statement: Statement) -> BoxFuture<'_, Result<Outcome>> {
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
            other => Box::pin(async move {
                let message = self.session.apply(&other)?;
                if let Statement::CreateView { name, query, .. } = &other {
                    Planner::open(self).await?.check_view(name, query).await?;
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
            Rows::empty(planner.result_schema(&plan)?)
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
            Statement::UseCatalog(catalog) => {
                self.namespace = Namespace {
                    catalog: catalog.clone(),
                    ..Namespace::default()
                }
            }
            Statement::UseSchema(name) => self.namespace = self.namespace.enter(name),
            Statement::CreateNamespace(name) => {
                return Ok(format!(
                    "namespace {} is created with its first table",
                    name.join(".")
                ));
            }
            Statement::CreateView {
                name,
                replace,
                query,
            } => {
                let key = name.to_ascii_lowercase();
                if !replace && self.views.contains_key(&key) {
                    let error =
                        Error::new(Code::TableExists, format!("view {name} already exists"));
                    return Err(error.with_hint("use CREATE OR REPLACE TEMPORARY VIEW"));
                }
                self.views.insert(
                    key,
                    View {
                        sql: query.to_sql(),
                        namespace: self.namespace.clone(),
                    },
                );
                return Ok(format!("created view {name}"));
            }
            Statement::DropView { name, if_exists } => {
                return match self.views.remove(&name.to_ascii_lowercase()) {
                    Some(_) => Ok(format!("dropped view {name}")),
                    None if *if_exists => Ok(format!("view {name} does not exist")),
                    None => Err(Error::new(
                        Code::TableNotFound,
                        format!("view {name} does not exist"),
                    )),
                };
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
