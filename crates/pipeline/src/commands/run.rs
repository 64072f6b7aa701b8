//! Runs a pipeline until it has caught up or is stopped, restarting its source after transient errors.

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Kind, Result};
use tidegate_cluster::metadata::{PipelineChange, PipelineEvent, PipelineEventKind};
use tidegate_stream::checkpoint::{Checkpoint, published};
use tidegate_stream::host::{Host, Lookups, PendingViews, backoff};
use tidegate_stream::run::{Event, Failure, Report, RunOptions};
use tidegate_stream::session::Session;
use tidegate_stream::spec::StreamSpec;
use tracing::Instrument;

use super::single_run;
use crate::derived::{Dependents, declared, states};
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

/// Like [`run_once`], but leaves the differences of a mirror for the caller to find.
///
/// # Errors
/// As for [`run`].
pub async fn run_unverified(host: &Host, spec: &PipelineSpec) -> Result<Report> {
    let options = RunOptions {
        once: true,
        skips_verification: true,
        ..RunOptions::default()
    };
    run(host, spec, options).await
}

/// Runs a pipeline. Failures of single tables are in the report.
///
/// # Errors
/// An error of the source that retrying cannot fix, or `FENCED` if another owner took over.
pub fn run(
    host: &Host,
    spec: &PipelineSpec,
    options: RunOptions,
) -> BoxFuture<'static, Result<Report>> {
    let (sink, is_command) = (host.sink.clone(), options.definition.is_none());
    // A stored flow that runs once has neither background maintenance nor a final publication.
    let defers_catalogs = is_command || !options.once;
    let mut host = host.clone();
    host.pending_views = PendingViews::default();
    let running = with_views(host.clone(), StreamSpec::clone(spec), options.clone()).boxed();
    let running = super::notify::during(&host, spec, options, running);
    async move {
        let deferral = defers_catalogs.then(|| sink.tables().publications.defer_catalogs());
        let report = running.await;
        drop(deferral);
        if is_command {
            let tables = report.iter().flat_map(|report| &report.tables);
            let tables: Vec<_> = tables.map(|own| own.result.table.clone()).collect();
            sink.tables()
                .publications
                .publish_before_exit(&tables)
                .await;
        }
        report
    }
    .instrument(tracing::debug_span!("pipeline", name = spec.name()))
    .boxed()
}

/// Also creates the views of the pipeline file and, after a single run, updates what is derived from the tables.
async fn with_views(mut host: Host, spec: StreamSpec, options: RunOptions) -> Result<Report> {
    let name = spec.name().to_owned();
    host.lookups = Lookups::default();
    let views = spec.views.clone();
    let running = own(host.clone(), spec, options.clone()).boxed();
    if !options.once {
        return tokio::select! {
            report = running => report,
            never = declared::create_eventually(&host, views, &options).boxed() => match never {},
            never = states::watch(&host, &name, &options).boxed() => match never {},
        };
    }
    let report = running.await?;
    // A stored flow runs once only as part of another pipeline's single run.
    if options.definition.is_some() {
        return Ok(report);
    }
    let report = single_run::finish(&host, views, &options, report)
        .boxed()
        .await;
    states::record(&host, &name).boxed().await;
    report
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
    session.start_milestones();
    report_exclusions(&mut session).await?;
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
        let may_pass = is_transient(&error, session.milestones.has_connected());
        if options.once || !(may_pass || options.definition.is_some()) {
            forget_if_unreached(&session).await;
            return Err(error);
        }
        session.notify(Event::Failed(&Failure::from(&error)));
        let delay = backoff(failures);
        session.announce(&format!("retrying in {} s", delay.as_secs()));
        if session.wait(delay).await.is_err() {
            break;
        }
    }
    if let Err(error) = Box::pin(session.save_events()).await {
        tracing::debug!(pipeline = session.spec.name(), %error, "failed to save the last events");
    }
    forget_if_unreached(&session).await;
    session.report()
}

/// Names the views and flows over the tables that this run stops updating.
async fn report_exclusions(session: &mut Session) -> Result<()> {
    let warnings =
        Dependents::exclusion_warnings(&session.host, &session.spec, session.saved()).await?;
    for warning in warnings {
        let text = format!("a source table is no longer selected; {warning}");
        session.notify(Event::Notice(&text));
        session.note(PipelineEvent::new(
            session.host.now_ms(),
            PipelineEventKind::Schema,
            &text,
        ));
    }
    Ok(())
}

/// Whether a command should retry after an error of the source.
fn is_transient(error: &Error, has_connected: bool) -> bool {
    match error.code() {
        Code::NotFound | Code::TableNotFound => true,
        // A password that has worked is probably being rotated, and each attempt reads the secret again.
        Code::PermissionDenied => has_connected,
        _ => matches!(error.kind(), Kind::Unavailable | Kind::Conflict),
    }
}

/// Removes a command's mirror if its database has never admitted it, so that a misspelled name leaves nothing behind.
async fn forget_if_unreached(session: &Session) {
    if session.options.definition.is_some()
        || !session.spec.reads_database()
        || !is_unreached(session.saved())
    {
        return;
    }
    let sink = &session.host.sink;
    let name = session.spec.name();
    // A client may have stored a pipeline of this name meanwhile.
    if sink
        .local_state()
        .pipelines
        .get(name)
        .is_none_or(|record| record.definition.is_some())
    {
        return;
    }
    let dropped = sink.change(name, PipelineChange::Drop).await;
    if let Err(error) = dropped.and_then(|_| published::withdraw(sink.tables().directory(), name)) {
        session.notify(Event::Notice(&format!(
            "failed to remove the unused pipeline {name}: {error}"
        )));
    }
}

/// Whether a checkpoint holds nothing but a rejected connection. A slot's name is saved before the slot is created.
fn is_unreached(saved: &Checkpoint) -> bool {
    let code = saved
        .error
        .as_ref()
        .map(|failure| Error::from(failure).code());
    matches!(code, Some(Code::NotFound | Code::PermissionDenied))
        && saved.tables.is_empty()
        && saved.states.is_empty()
        && saved.by_source == empty_checkpoint().by_source
}
