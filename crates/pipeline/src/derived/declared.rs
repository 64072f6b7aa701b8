//! Creates the views of a pipeline file as soon as their inputs are ready. Each then follows its inputs by itself.

use std::convert::Infallible;
use std::time::Duration;

use tidegate_change::{Code, Error, Warning, WarningCode};
use tidegate_stream::host::{Host, backoff, sleep};
use tidegate_stream::run::{Event, Failure, RunOptions};
use tidegate_stream::spec::ViewSpec;

use super::notify;

/// A view waits this long for the first copy of its inputs before that is reported.
const QUIET_WAIT: Duration = Duration::from_secs(10);
/// Most views whose reasons the pipeline's status lists.
const WARNINGS_MAX: usize = 8;

/// Removes the views that could be created from the list, and returns the errors of the others.
pub(crate) async fn create(
    host: &Host,
    pending: &mut Vec<ViewSpec>,
    options: &RunOptions,
) -> Vec<Error> {
    // A view may be listed before one that it reads, so every success gives the others a new chance.
    loop {
        let count = pending.len();
        let mut errors = Vec::new();
        for view in std::mem::take(pending) {
            let declared = match host.views() {
                Some(views) => views.declare(host, &view.name, &view.query).await,
                None => Err(Error::new(Code::Unsupported, "no SQL engine is configured")),
            };
            match declared {
                Ok(summary) => notify(options, Event::Progress(&summary)),
                Err(error) => {
                    errors.push(error.context(format!("view {}", view.name)));
                    pending.push(view);
                }
            }
        }
        if pending.len() == count {
            errors.sort_by_key(is_waiting);
            return errors;
        }
    }
}

/// Retries until all views exist, and then waits to be dropped with the run.
pub(crate) async fn create_eventually(
    host: &Host,
    mut pending: Vec<ViewSpec>,
    options: &RunOptions,
) -> Infallible {
    let start = host.elapsed();
    let mut shown = Vec::new();
    let mut attempts = 0_u32;
    while !pending.is_empty() {
        attempts = attempts.saturating_add(1);
        sleep(backoff(attempts / 4)).await;
        let mut errors = create(host, &mut pending, options).await;
        errors.retain(|error| !is_waiting(error) || host.elapsed() >= start + QUIET_WAIT);
        let warnings: Vec<_> = errors.iter().take(WARNINGS_MAX).map(warning_of).collect();
        for warning in warnings.iter().filter(|warning| !shown.contains(*warning)) {
            notify(options, Event::Warned(&warning.to_string()));
        }
        shown.clone_from(&warnings);
        if !warnings.is_empty() {
            host.pending_views.set(warnings);
        }
    }
    host.pending_views.set(Vec::new());
    std::future::pending().await
}

fn is_waiting(error: &Error) -> bool {
    matches!(error.code(), Code::Unavailable | Code::TableNotFound)
}

pub(crate) fn warning_of(error: &Error) -> Warning {
    let code = if is_waiting(error) {
        WarningCode::ViewWaiting
    } else {
        WarningCode::ViewFailed
    };
    Warning::new(code, Failure::from(error).message)
}
