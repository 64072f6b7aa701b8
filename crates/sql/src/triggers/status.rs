//! Stores why a view is behind or inexact: as the obstacles that decide its state, and as warnings.

use tidegate_change::view::{Obstacle, Obstacles};
use tidegate_change::{Error, LastingWarnings, Result, Warning, WarningCode};
use tidegate_delta::TableSnapshot;
use tidegate_engine::views::obstacles;
use tidegate_pipeline::Host;
use tidegate_stream::host::ViewReport;

use crate::versions::{behind, inexact, modification_warning};

pub(crate) fn warnings_of(report: &ViewReport) -> Vec<Warning> {
    let failed = report
        .error
        .as_ref()
        .map(|error| Warning::new(WarningCode::ViewFailed, error.to_string()));
    let warnings = [
        failed,
        report.waits_for.as_deref().map(behind),
        report.inexact.as_deref().map(inexact),
    ];
    warnings
        .into_iter()
        .flatten()
        .chain(report.query_warnings.clone())
        .collect()
}

/// The obstacles after an attempt. Waiting does not end a failure, because it proves nothing about the query.
fn obstacles_after(mut known: Obstacles, report: &ViewReport, now_ms: i64) -> Obstacles {
    let since_ms = |earlier: Option<Obstacle>| earlier.map_or(now_ms, |obstacle| obstacle.since_ms);
    let error = report.error.as_ref();
    if let Some(error) = error.filter(|error| !Error::from(*error).code().is_interruption()) {
        let subject = format!("view {}: ", report.view);
        known.failure = Some(Obstacle {
            reason: error.message.trim_start_matches(&subject).to_owned(),
            code: Some(error.code.clone()),
            // The error's own hint can list the columns of inputs that a reader of the view may not inspect.
            hint: Some(
                "correct the query or its input; for the full error, run REFRESH MATERIALIZED VIEW with `tidegate sql`, or press \
                 Refresh on the view's page in the console"
                    .to_owned(),
            ),
            since_ms: since_ms(known.failure.take()),
        });
        known.failed_after = report.last_refresh;
    } else if report.has_caught_up {
        known.failure = None;
        known.failed_after = None;
    }
    let since_ms = since_ms(known.wait.take());
    known.wait = report.obstacle.clone().map(|reason| Obstacle {
        reason,
        since_ms,
        ..Obstacle::default()
    });
    known
}

fn replace_warnings(stored: &mut LastingWarnings, warnings: &[Warning], now_ms: i64) {
    let codes = [
        WarningCode::ViewFailed,
        WarningCode::ViewWaiting,
        WarningCode::ViewInexact,
    ];
    // A warning with a position is about a committed version, and stays until it is acknowledged.
    stored.withdraw_if(|warning| {
        codes.iter().any(|code| warning.is(*code))
            && warning.position.is_none()
            && !warnings.contains(warning)
    });
    let kept = stored.clone().into_vec();
    for warning in warnings {
        if !kept.iter().any(|known| known.warning == *warning) {
            stored.record(warning, now_ms);
        }
    }
}

/// Stores the obstacles and the warnings of a report. It commits only a difference.
///
/// If the warnings equal those that were `shown` before, an acknowledged one does not return.
pub(crate) async fn store(
    host: &Host,
    report: &ViewReport,
    shown: Option<&[Warning]>,
) -> Result<()> {
    let warnings = warnings_of(report);
    let now_ms = host.now_ms();
    let edit = |snapshot: &TableSnapshot, stored: &mut LastingWarnings| -> Result<Obstacles> {
        // Replacing a view's table removes the domain, whereas acknowledging only empties it.
        if shown != Some(warnings.as_slice())
            || !snapshot.domains.contains_key(LastingWarnings::DOMAIN)
        {
            replace_warnings(stored, &warnings, now_ms);
        }
        Ok(obstacles_after(obstacles(snapshot)?, report, now_ms))
    };
    let tables = host.sink.tables();
    let snapshot = tables.cluster().known_snapshot(&report.view).await?;
    let before: LastingWarnings = snapshot.domain(LastingWarnings::DOMAIN)?;
    let mut after = before.clone();
    let has_new_obstacles = edit(&snapshot, &mut after)? != obstacles(&snapshot)?;
    if has_new_obstacles || after != before {
        tables
            .coordinator
            .notes
            .edit_view(&report.view, edit)
            .await?;
        tables.after_commit(&report.view).await;
    }
    Ok(())
}

/// A view without a trigger has no obstacles, because each of its refreshes reports to a caller.
pub(crate) async fn store_untriggered(host: &Host, view: &str) -> Result<()> {
    let warning = modification_warning(host, view).await?;
    let report = ViewReport {
        view: view.to_owned(),
        query_warnings: Vec::from_iter(warning),
        has_caught_up: true,
        ..ViewReport::default()
    };
    store(host, &report, None).await
}

#[cfg(test)]
mod tests {
    use tidegate_pipeline::Failure;

    use super::*;

    #[test]
    fn a_failure_lasts_until_the_view_has_caught_up() {
        let failed = ViewReport {
            error: Some(Failure::from(&Error::corrupt("bad"))),
            ..ViewReport::default()
        };
        let waiting = ViewReport {
            obstacle: Some("copying".to_owned()),
            ..ViewReport::default()
        };
        let caught_up = ViewReport {
            has_caught_up: true,
            ..ViewReport::default()
        };
        let mut known = Obstacles::default();
        for (now_ms, report) in [(1, &failed), (2, &waiting), (3, &failed)] {
            known = obstacles_after(known, report, now_ms);
            assert_eq!(known.failure.as_ref().unwrap().since_ms, 1);
        }
        assert_eq!(obstacles_after(known, &caught_up, 4), Obstacles::default());
    }
}
