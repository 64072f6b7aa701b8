//! Updates the stored flows and the views over a pipeline's tables at the end of a single run.

use std::collections::BTreeSet;

use tidegate_change::{Result, Warning, WarningCode};
use tidegate_stream::host::FLOW_PREFIX;
use tidegate_stream::host::{Host, ViewReport};
use tidegate_stream::run::{Event, Failure, Report, RunOptions};
use tidegate_stream::spec::ViewSpec;
use tidegate_stream::status::stored;

use super::run::run;
use crate::derived::{declared, notify};
use crate::spec::{PipelineSpec, empty_checkpoint};

/// A view that fails becomes the report's error, unless the pipeline has failed itself.
pub(crate) async fn finish(
    host: &Host,
    mut listed: Vec<ViewSpec>,
    options: &RunOptions,
    mut report: Report,
) -> Result<Report> {
    let mut tables: BTreeSet<_> = report
        .tables
        .iter()
        .map(|table| table.result.table.clone())
        .collect();
    tables.extend(listed.iter().map(|view| view.name.clone()));
    let errors = declared::create(host, &mut listed, options).await;
    host.pending_views
        .set(errors.iter().map(declared::warning_of).collect());
    let mut failures: Vec<_> = errors.iter().map(Failure::from).collect();
    let mut outcomes = Vec::new();
    if let Some(views) = host.views() {
        // Flows and views can read each other. The bound ends a cycle of flows.
        for _ in 0..host.sink.local_state().pipelines.len() {
            options.stop.check()?;
            outcomes = views.catch_up(host, tables.clone()).await?;
            for outcome in &outcomes {
                tables.insert(outcome.view.clone());
                if let Some(summary) = &outcome.summary {
                    notify(options, Event::Progress(summary));
                }
            }
            if !run_flows(host, &mut tables, options).await? {
                break;
            }
        }
    }
    for ViewReport {
        view,
        waits_for,
        inexact,
        query_warnings,
        summary,
        error,
        ..
    } in outcomes
    {
        if let Some(reason) = waits_for {
            let warning = Warning::new(
                WarningCode::ViewWaiting,
                format!("view {view} is behind: {reason}"),
            );
            notify(options, Event::Warned(&warning.to_string()));
        }
        if let Some(reason) = inexact {
            let message =
                format!("the inputs of view {view} are not as of one source transaction: {reason}");
            let warning = Warning::new(WarningCode::ViewInexact, message);
            notify(options, Event::Warned(&warning.to_string()));
        }
        // The summary of a refresh already has them.
        for warning in query_warnings.iter().filter(|_| summary.is_none()) {
            notify(options, Event::Warned(&format!("view {view}: {warning}")));
        }
        failures.extend(error);
    }
    let mut failures = failures.into_iter();
    if report.check().is_ok() {
        report.error = failures.next();
    }
    failures.for_each(|failure| notify(options, Event::Warned(&failure.to_string())));
    Ok(report)
}

/// Runs the stored flows that stream these tables, and adds their targets. Returns whether there is more to update.
async fn run_flows(
    host: &Host,
    tables: &mut BTreeSet<String>,
    options: &RunOptions,
) -> Result<bool> {
    // A node runs its flows continuously.
    if !host.is_embedded || host.foreground.is_some() {
        return Ok(false);
    }
    let state = host.sink.state().await?;
    let flows: Vec<_> = stored(&state)
        .filter(|(name, record)| name.starts_with(FLOW_PREFIX) && !record.is_paused)
        .collect();
    let mut has_advanced = false;
    for (name, record) in flows {
        if empty_checkpoint()
            .with_record(record)?
            .sources
            .is_disjoint(tables)
        {
            continue;
        }
        let spec = PipelineSpec::from_yaml(record.definition.as_deref().unwrap_or_default())?;
        let flow_options = RunOptions {
            once: true,
            stop: options.stop.clone(),
            observer: options.observer.clone(),
            definition: record.digest(),
            ..RunOptions::default()
        };
        let outcome = run(host, &spec, flow_options).await;
        match outcome.and_then(|report| report.check().map(|()| report)) {
            Ok(report) => {
                for table in report.tables {
                    host.sink
                        .tables()
                        .publications
                        .publish_before_exit(std::slice::from_ref(&table.result.table))
                        .await;
                    has_advanced |= tables.insert(table.result.table) || table.batches > 0;
                }
            }
            // The flow's own status keeps the error, and the exit code remains that of the pipeline that was run.
            Err(error) => {
                let text = format!("pipeline {name} is behind: {}", Failure::from(&error));
                notify(options, Event::Warned(&text));
            }
        }
    }
    Ok(has_advanced)
}
