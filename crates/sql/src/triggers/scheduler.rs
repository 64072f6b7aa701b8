//! Refreshes the views that have a trigger while this node leads.
//!
//! Each view's lineage tells a new leader where to continue. If two nodes refresh a view at once, the
//! later commit builds on the earlier one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tidegate_change::{Result, Warning};
use tidegate_cluster::metadata::{State, TableId};
use tidegate_pipeline::Host;
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::{ViewReport, sleep};

use super::discovery::Discovery;
use super::status;
use crate::context::Engine;
use crate::execution::spawn;
use crate::versions::pass::{Attempt, Pass};

/// The pause between two passes.
const INTERVAL: Duration = Duration::from_millis(500);
/// A shorter wait is normal, and is not stored as a warning.
const QUIET_WAIT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Scheduler {
    discovery: Discovery,
    attempts: BTreeMap<String, Attempt>,
    /// By the view's name.
    shown: BTreeMap<String, Shown>,
    /// The state of the last pass, if only a change of it can bring new work.
    settled: Option<Arc<State>>,
    /// When a schedule or a retry brings new work without such a change.
    next_due_ms: Option<i64>,
}

#[derive(Default)]
struct Shown {
    waits_since: Option<Duration>,
    /// The warnings that the last refresh would have printed to a caller.
    notes: Vec<String>,
    /// What was last stored, so that an acknowledged warning does not return at once.
    warnings: Option<Vec<Warning>>,
}

/// Runs until the node stops.
pub(crate) async fn schedule(engine: Engine, node: NodeHandle) -> Result<()> {
    let host = Host::node(&node);
    let mut scheduler = Scheduler::default();
    let mut last_failure = None;
    loop {
        tokio::select! {
            () = node.stopped() => return Ok(()),
            () = sleep(INTERVAL) => {}
        }
        if !node.group().leads() {
            scheduler = Scheduler::default();
            continue;
        }
        if scheduler
            .settled
            .as_ref()
            .is_some_and(|state| Arc::ptr_eq(state, &host.sink.local_state()))
            && scheduler
                .next_due_ms
                .is_none_or(|due_ms| host.now_ms() < due_ms)
        {
            continue;
        }
        let mut running = std::mem::take(&mut scheduler);
        let engine = engine.clone();
        let leader = node.clone();
        let work = async move {
            let outcome = running.step(&engine, &leader).boxed().await;
            Ok((running, outcome))
        };
        let ended = tokio::select! {
            () = node.stopped() => return Ok(()),
            ended = node.run(spawn(work.boxed())) => ended,
        };
        let outcome = ended.and_then(|(running, outcome)| {
            scheduler = running;
            outcome
        });
        let failure = outcome.err().map(|error| error.to_string());
        if let Some(error) = failure.as_ref().filter(|_| failure != last_failure) {
            tracing::warn!(error, "failed to check the views that have a trigger");
        }
        last_failure = failure;
    }
}

impl Scheduler {
    /// One view's error does not keep the others from being refreshed.
    async fn step(&mut self, engine: &Engine, node: &NodeHandle) -> Result<()> {
        let host = Host::node(node);
        let state = host.sink.local_state();
        let mut errors = self.discovery.update(&host, &state).await;
        for view in &self.discovery.untriggered {
            errors.extend(status::store_untriggered(&host, view).await.err());
        }
        self.settled = None;
        self.next_due_ms = None;
        let mut is_settled = true;
        let mut reports = Vec::new();
        let triggered = &self.discovery.triggered;
        self.attempts
            .retain(|id, _| triggered.contains_key(&TableId(id.clone())));
        if !triggered.is_empty() {
            let mut pass = Pass::start(engine).await?;
            pass.is_scheduled = true;
            pass.attempts = std::mem::take(&mut self.attempts);
            for view in triggered.values() {
                if node.stopped().now_or_never().is_some() {
                    return Ok(());
                }
                errors.extend(pass.visit(view).await.err());
            }
            self.attempts = pass.attempts;
            self.next_due_ms = pass.next_due_ms;
            is_settled = !pass.has_postponed;
            reports = pass.reports;
        }
        let mut earlier = std::mem::take(&mut self.shown);
        for report in reports {
            let mut shown = earlier.remove(&report.view).unwrap_or_default();
            match shown.update(&host, &report).await {
                Ok(is_stored) => is_settled &= is_stored,
                Err(error) => errors.push(error),
            }
            self.shown.insert(report.view, shown);
        }
        self.settled = (is_settled && errors.is_empty()).then_some(state);
        errors.pop().map_or(Ok(()), Err)
    }
}

impl Shown {
    /// Returns false while a wait is too short to be stored.
    async fn update(&mut self, host: &Host, report: &ViewReport) -> Result<bool> {
        if let Some(summary) = &report.summary {
            tracing::debug!(view = report.view, "{summary}");
            let notes = summary
                .lines()
                .filter_map(|line| line.strip_prefix("warning: "));
            let notes: Vec<_> = notes.map(str::to_owned).collect();
            for note in notes.iter().filter(|note| !self.notes.contains(note)) {
                tracing::warn!(view = report.view, "{note}");
            }
            self.notes = notes;
        }
        let now = host.elapsed();
        self.waits_since = report
            .waits_for
            .as_ref()
            .map(|_| self.waits_since.unwrap_or(now));
        if self
            .waits_since
            .is_some_and(|since| now < since + QUIET_WAIT)
            && report.error.is_none()
        {
            return Ok(false);
        }
        let warnings = status::warnings_of(report);
        if self.warnings.as_ref() != Some(&warnings) {
            for warning in &warnings {
                tracing::warn!(view = report.view, "{warning}");
            }
        }
        status::store(host, report, self.warnings.as_deref()).await?;
        self.warnings = Some(warnings);
        Ok(true)
    }
}
