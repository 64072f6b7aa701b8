//! Runs a pipeline until it has caught up or is stopped, restarting its source after transient errors.

use std::fmt;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{BatchResult, Code, Digest, Kind, Result};
use tidegate_cluster::Cancellation;

use crate::activity::Activity;
use crate::host::{Host, backoff};
use crate::report::{Failure, Report};
use crate::session::Session;
use crate::spec::{PipelineSpec, Source};
use crate::{database, delta, files, kafka, local};

/// Progress of a run.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// One batch was committed to these tables.
    Committed(&'a [BatchResult]),
    /// A table or the source failed, and the run continues.
    Failed(&'a Failure),
    /// Input was left for later.
    Notice(&'a str),
    /// A step of a long operation, such as a copy.
    Progress(&'a str),
    /// A lasting warning was raised outside a batch.
    Warned(&'a str),
}

/// Receives the progress of a run.
pub type Observer = Arc<dyn Fn(Event<'_>) + Send + Sync>;

/// How to run a pipeline.
#[derive(Clone, Default)]
pub struct RunOptions {
    /// Stop after the input that exists at the start.
    pub once: bool,
    /// Stops the run after the current batch.
    pub stop: Cancellation,
    /// Receives progress. Without it, failures are logged.
    pub observer: Option<Observer>,
    /// Digest of the stored definition, for a pipeline that the cluster runs. It retries after any error.
    pub definition: Option<Digest>,
    /// Counts the triggers and the time of the batches.
    pub activity: Activity,
}

impl fmt::Debug for RunOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunOptions")
            .field("once", &self.once)
            .finish_non_exhaustive()
    }
}

/// Processes the input that is new, then returns.
///
/// # Errors
/// As for [`run`].
pub async fn run_once(host: &Host, spec: &PipelineSpec) -> Result<Report> {
    run(
        host,
        spec,
        RunOptions {
            once: true,
            ..RunOptions::default()
        },
    )
    .await
}

/// Runs a pipeline. Failures of single tables are in the report.
///
/// # Errors
/// An error of the source that retrying cannot fix, or `FENCED` if another owner took over.
#[must_use]
pub fn run(
    host: &Host,
    spec: &PipelineSpec,
    options: RunOptions,
) -> BoxFuture<'static, Result<Report>> {
    let (sink, is_command) = (host.sink.clone(), options.definition.is_none());
    let running = own(host.clone(), spec.clone(), options).boxed();
    async move {
        let report = running.await;
        if is_command {
            let tables = report.iter().flat_map(|report| &report.tables);
            let tables: Vec<_> = tables.map(|own| own.result.table.clone()).collect();
            sink.tables().publish_before_exit(&tables).await;
        }
        report
    }
    .boxed()
}

async fn own(mut host: Host, spec: PipelineSpec, options: RunOptions) -> Result<Report> {
    if options.definition.is_none() {
        crate::manage::check_source(&host, &spec)?;
    }
    if options.once {
        host.reject_foreground(spec.name())?;
    } else {
        host.sink.maintain_in_background()?;
    }
    let _running = local::mark_running(&host, &spec)?;
    let source = spec.source.clone();
    let mut session = Session::claim(host, spec.clone(), options.clone()).await?;
    let mut failures = 0;
    loop {
        let outcome = match &source {
            Source::Unspecified => Err(Source::missing()),
            Source::Kafka(spec) => kafka::run(&mut session, spec).boxed().await,
            Source::Database(spec) => database::run(&mut session, spec).boxed().await,
            Source::Files(paths) => files::run(&mut session, paths).boxed().await,
            Source::Delta(table) => delta::run(&mut session, table).boxed().await,
        };
        let Err(error) = outcome else { break };
        match error.code() {
            Code::Cancelled if !options.once => break,
            Code::Fenced if session.host.foreground(session.spec.name()).is_some() => {
                if session.wait(backoff(1)).await.is_err() {
                    break;
                }
                session = Box::pin(session.claim_again(spec.clone())).await?;
                continue;
            }
            Code::Cancelled | Code::Fenced => return Err(error),
            _ => {}
        }
        failures = if session.was_healthy() {
            1
        } else {
            failures + 1
        };
        session.interrupt(&error).await;
        let may_pass = matches!(error.kind(), Kind::Unavailable | Kind::Conflict)
            || matches!(error.code(), Code::NotFound | Code::TableNotFound);
        if options.once || !(may_pass || options.definition.is_some()) {
            return Err(error);
        }
        session.notify(Event::Failed(&Failure::from(&error)));
        if session.wait(backoff(failures)).await.is_err() {
            break;
        }
    }
    if let Err(error) = Box::pin(session.save_events()).await {
        tracing::debug!(pipeline = session.spec.name(), %error, "failed to save the last events");
    }
    session.report()
}
