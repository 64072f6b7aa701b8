//! Runs a pipeline until it has caught up or is stopped, restarting its source after transient errors.

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Kind, Result};
use tidegate_stream::host::{Host, backoff};
use tidegate_stream::run::{Event, Failure, Report, RunOptions};
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;

use crate::saved::local;
use crate::spec::{PipelineSpec, empty_checkpoint, source_of};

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
    let running = own(host.clone(), StreamSpec::clone(spec), options).boxed();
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

async fn own(mut host: Host, spec: StreamSpec, options: RunOptions) -> Result<Report> {
    if options.definition.is_none() {
        super::manage::check_source(&host, &spec)?;
    }
    if options.once {
        host.reject_foreground(spec.name())?;
    } else {
        host.sink.maintain_in_background()?;
    }
    let _running = local::mark_running(&host, &spec)?;
    let mut session =
        Session::claim(host, spec.clone(), options.clone(), empty_checkpoint()).await?;
    let mut failures = 0;
    loop {
        let outcome;
        (session, outcome) = source_of(&spec).run(session).await;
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
