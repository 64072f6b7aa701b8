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
}

/// Why the views of a running pipeline's file have not been created. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct PendingViews(Arc<Mutex<Vec<Warning>>>);

impl PendingViews {
    pub fn set(&self, warnings: Vec<Warning>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = warnings;
    }

    /// Makes these the pipeline's only warnings about views. Returns whether that changed anything.
    pub(crate) fn show_in(&self, stored: &mut LastingWarnings, now_ms: i64) -> bool {
        let pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let before = stored.clone();
        let codes = [WarningCode::ViewWaiting, WarningCode::ViewFailed]
            .map(|code| code.as_str().to_owned());
        stored.withdraw_if(|warning| codes.contains(&warning.code) && !pending.contains(warning));
        let shown = stored.clone().into_vec();
        for warning in pending.iter() {
            if !shown.iter().any(|known| known.warning == *warning) {
                stored.record(warning, now_ms);
            }
        }
        *stored != before
    }
}
