//! Stores why a view is behind or inexact as its lasting warnings, which every node and command can show.

use tidegate_change::{LastingWarnings, Result, Warning, WarningCode};
use tidegate_pipeline::Host;
use tidegate_stream::host::ViewReport;

use crate::versions::{behind, inexact};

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
    warnings.into_iter().flatten().collect()
}

/// Replaces the warnings about a view's refreshes. It commits only what differs.
pub(crate) async fn store(host: &Host, view: &str, warnings: &[Warning]) -> Result<()> {
    let (snapshot, _) = host.sink.latest(view).await?;
    let stored = snapshot
        .domain::<LastingWarnings>(LastingWarnings::DOMAIN)?
        .into_vec();
    let codes = [
        WarningCode::ViewFailed,
        WarningCode::ViewWaiting,
        WarningCode::ViewInexact,
    ]
    .map(|code| code.as_str().to_owned());
    // A warning with a position is about a committed version, and stays until it is acknowledged.
    let has_ended = |warning: &Warning| {
        codes.contains(&warning.code) && warning.position.is_none() && !warnings.contains(warning)
    };
    if stored.iter().any(|known| has_ended(&known.warning)) {
        Box::pin(host.sink.tables().withdraw(view, has_ended)).await?;
    }
    for warning in warnings {
        if !stored.iter().any(|known| known.warning == *warning) {
            host.sink.tables().warn(view, warning).await?;
        }
    }
    Ok(())
}
