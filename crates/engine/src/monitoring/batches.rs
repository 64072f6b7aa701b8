//! Records commits, failed batches and the duration of phases.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidegate_apply::{BatchObserver, BatchPhase, BatchProgress};
use tidegate_change::{Clock, Code, Error, TableVersion};
use tidegate_cluster::BatchRequest;
use tidegate_cluster::coordinator::CommitObserver;
use tidegate_delta::actions::CommitInfo;

use super::{metrics, redacted_message};

/// Logs and counts each commit that this process finalizes. A retried batch is therefore counted once.
#[derive(Debug)]
pub(crate) struct CommitLog;

impl CommitObserver for CommitLog {
    fn committed(&self, table: &str, version: TableVersion, info: Option<&CommitInfo>) {
        let (version, operation) = (version.0, info.and_then(|info| info.operation.as_deref()));
        match info.map_or(Ok(None), CommitInfo::batch_result) {
            Ok(Some(result)) => {
                let counters = result.counters;
                metrics().count_batch(table, "committed");
                metrics().count_events(table, &counters);
                metrics().count_expectations(table, &result.expectations);
                tracing::info!(
                    target: "tidegate::commit",
                    table, version, operation,
                    batch_id = result.batch_id.0,
                    events = counters.events,
                    inserted = counters.inserted,
                    updated = counters.updated,
                    deleted = counters.deleted,
                    quarantined = counters.quarantined,
                    seconds = result.seconds,
                    "committed"
                );
                for warning in result
                    .warnings
                    .iter()
                    .filter(|warning| warning.is_lasting())
                {
                    tracing::warn!(
                        target: "tidegate::commit",
                        table, version, code = warning.code, "{warning}"
                    );
                }
            }
            Ok(None) => {
                tracing::info!(target: "tidegate::commit", table, version, operation, "committed");
            }
            Err(error) => {
                tracing::warn!(target: "tidegate::commit", table, version, operation, %error, "committed");
            }
        }
    }
}

/// Times the phases of one batch, and passes its progress on.
#[derive(Debug)]
pub(crate) struct BatchTimer {
    next: Option<Arc<dyn BatchObserver>>,
    clock: Arc<dyn Clock>,
    /// The current phase, and when it began.
    phase: Mutex<Option<(BatchPhase, u64)>>,
}

impl BatchTimer {
    /// Becomes the observer of the request, unless it is a dry run.
    pub(crate) fn attach(request: &mut BatchRequest, clock: &Arc<dyn Clock>) -> Arc<Self> {
        let timer = Arc::new(Self {
            next: request.observer.clone(),
            clock: Arc::clone(clock),
            phase: Mutex::new(Some((BatchPhase::Reading, clock.monotonic_ns()))),
        });
        if !request.dry_run {
            request.observer = Some(Arc::clone(&timer) as Arc<dyn BatchObserver>);
        }
        timer
    }

    pub(crate) fn finish(&self, request: &BatchRequest, error: Option<&Error>) {
        if request.dry_run {
            return;
        }
        let Some(error) = error else {
            return self.enter(None);
        };
        let (table, code) = (request.table.as_str(), error.code());
        let outcome = if code == Code::Cancelled {
            "cancelled"
        } else {
            "failed"
        };
        metrics().count_batch(table, outcome);
        let (batch_id, error) = (request.key.id.0.as_str(), redacted_message(error));
        tracing::warn!(target: "tidegate::commit", table, batch_id, %code, error, "batch {outcome}");
    }

    fn enter(&self, next: Option<BatchPhase>) {
        let mut current = self.phase.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((phase, began_ns)) = *current
            && Some(phase) != next
        {
            let now_ns = self.clock.monotonic_ns();
            metrics().observe_phase(
                phase_word(phase),
                Duration::from_nanos(now_ns.saturating_sub(began_ns)),
            );
            *current = next.map(|phase| (phase, now_ns));
        }
    }
}

impl BatchObserver for BatchTimer {
    fn observe(&self, progress: BatchProgress) {
        self.enter(Some(progress.phase));
        if let Some(next) = &self.next {
            next.observe(progress);
        }
    }

    fn warn(&self, text: &str) {
        if let Some(next) = &self.next {
            next.warn(text);
        }
    }
}

/// A phase as messages name it.
pub fn phase_word(phase: BatchPhase) -> &'static str {
    match phase {
        BatchPhase::Reading => "decode",
        BatchPhase::Merging => "merge",
        BatchPhase::Committing => "commit",
    }
}
