//! Copies the duration and the method of a view's refresh from its lineage into the commit's metrics, where a history finds them.

use serde::Deserialize;
use tidegate_change::{Error, Result, TableVersion};
use tidegate_delta::Domain;
use tidegate_delta::actions::{Action, CommitInfo};

const DURATION: &str = "executionTimeMs";
const METHOD: &str = "refreshMethod";
const REASON: &str = "recomputeReason";

/// How a version of a materialized view was computed.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct RefreshMetrics {
    /// The time until its commit was composed.
    pub duration_ms: u64,
    /// Why it was not incremental.
    pub recompute_reason: Option<String>,
}

#[derive(Deserialize)]
struct Lineage {
    refresh: Option<Refresh>,
}

#[derive(Deserialize)]
struct Refresh {
    version: TableVersion,
    duration_ms: Option<u64>,
    recompute_reason: Option<String>,
}

impl RefreshMetrics {
    /// None unless the commit is a refresh that recorded them.
    #[must_use]
    pub fn of(info: &CommitInfo) -> Option<Self> {
        let metrics = &info.operation_metrics;
        metrics.get(METHOD)?;
        Some(Self {
            duration_ms: metrics.get(DURATION)?.parse().ok()?,
            recompute_reason: metrics.get(REASON).cloned(),
        })
    }

    /// `incremental` or `recomputed`.
    #[must_use]
    pub fn method(&self) -> &'static str {
        self.recompute_reason
            .as_ref()
            .map_or("incremental", |_| "recomputed")
    }
}

/// Adds the metrics, if the actions are the refresh that commits this version.
pub(super) fn add(info: &mut CommitInfo, actions: &[Action], version: TableVersion) -> Result<()> {
    let lineage = actions.iter().find_map(|action| match action {
        Action::Domain(own) if own.name() == Domain::Lineage.into() && !own.removed => {
            Some(&own.configuration)
        }
        _ => None,
    });
    let lineage: Option<Lineage> = lineage
        .map(|text| serde_json::from_str(text))
        .transpose()
        .map_err(|e| Error::internal("failed to parse the lineage of a commit").with_source(e))?;
    // Another statement on a view commits the record of its last refresh again.
    if let Some(refresh) = lineage.and_then(|lineage| lineage.refresh)
        && refresh.version == version
        && let Some(duration_ms) = refresh.duration_ms
    {
        let found = RefreshMetrics {
            duration_ms,
            recompute_reason: refresh.recompute_reason,
        };
        let metrics = &mut info.operation_metrics;
        metrics.insert(DURATION.to_owned(), duration_ms.to_string());
        metrics.insert(METHOD.to_owned(), found.method().to_owned());
        metrics.extend(
            found
                .recompute_reason
                .map(|reason| (REASON.to_owned(), reason)),
        );
    }
    Ok(())
}
