//! What a pipeline asks of the SQL engine about materialized views.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;
use tidegate_change::{LastingWarnings, Result, Warning, WarningCode};

use super::Host;
use crate::run::Failure;

/// Creates and refreshes the views that follow their inputs.
pub trait Views: std::fmt::Debug + Send + Sync {
    /// Creates or redefines a view, and returns what was done. Fails with `UNAVAILABLE` while an input is not ready.
    fn declare(&self, host: &Host, name: &str, query: &str) -> BoxFuture<'static, Result<String>>;

    /// Refreshes the views that read these tables, directly or indirectly.
    fn catch_up(
        &self,
        host: &Host,
        tables: BTreeSet<String>,
    ) -> BoxFuture<'static, Result<Vec<ViewReport>>>;
}

/// The result of bringing one view up to date.
#[derive(Clone, Debug, Default)]
pub struct ViewReport {
    pub view: String,
    /// What the refresh did, if there was one.
    pub summary: Option<String>,
    /// Why the view is behind.
    pub waits_for: Option<String>,
    /// Why its inputs are not as of one source transaction.
    pub inexact: Option<String>,
    pub error: Option<Failure>,
    /// The part of `waits_for` that the state of no other view explains.
    pub obstacle: Option<String>,
    /// Why its rows may differ from the expected result of its query.
    pub query_warnings: Vec<Warning>,
    /// The version that its last refresh had committed when this attempt began.
    pub last_refresh: Option<u64>,
    /// Whether it has read all that its inputs offer.
    pub has_caught_up: bool,
}

/// Why the views of a running pipeline's file have not been created. Clones share the list, which is unset while
/// the views are tried, or wait without a warning.
#[derive(Clone, Debug, Default)]
pub struct PendingViews(Arc<Mutex<Option<Vec<Warning>>>>);

impl PendingViews {
    pub fn set(&self, warnings: Vec<Warning>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(warnings);
    }

    /// Whether creating a view failed. None until one has failed, or all exist.
    pub fn has_failed(&self) -> Option<bool> {
        let pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let warnings = pending.as_ref()?;
        let has_failed = warnings
            .iter()
            .any(|warning| warning.is(WarningCode::ViewFailed));
        (has_failed || warnings.is_empty()).then_some(has_failed)
    }

    /// Makes these the pipeline's only warnings about views. Returns whether that changed anything.
    pub(crate) fn show_in(&self, stored: &mut LastingWarnings, now_ms: i64) -> bool {
        let pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pending = pending.as_deref().unwrap_or_default();
        let before = stored.clone();
        let codes = [WarningCode::ViewWaiting, WarningCode::ViewFailed]
            .map(|code| code.as_str().to_owned());
        stored.withdraw_if(|warning| codes.contains(&warning.code) && !pending.contains(warning));
        let shown = stored.clone().into_vec();
        for warning in pending {
            if !shown.iter().any(|known| known.warning == *warning) {
                stored.record(warning, now_ms);
            }
        }
        *stored != before
    }
}
