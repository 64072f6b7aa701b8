//! Starts a pass over each of this node's groups of views, whenever the group may have work and has no pass running.
//!
//! Each view's lineage tells the next node where to continue. If two nodes refresh a view at once, the later commit builds on
//! the earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tidegate_change::{Error, Result, Warning};
use tidegate_cluster::metadata::{NodeId, State, TableId};
use tidegate_pipeline::Host;
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::{ViewReport, sleep};
use tokio::task::JoinSet;

use super::concurrently::{RefreshLanes, visit_all};
use super::discovery::Discovery;
use super::groups::{ViewGroup, view_groups};
use super::status;
use crate::context::Engine;
use crate::execution::spawn;
use crate::versions::pass::{Attempt, Pass};

/// The pause between two looks for work.
const INTERVAL: Duration = Duration::from_millis(500);
/// A shorter wait is normal, and is not stored as a warning.
const QUIET_WAIT: Duration = Duration::from_secs(10);

struct Scheduler {
    engine: Engine,
    node: NodeHandle,
    host: Host,
    lanes: Arc<RefreshLanes>,
    discovery: Discovery,
    /// The state in which the groups were formed.
    grouped: Option<Arc<State>>,
    groups: Vec<ViewGroup>,
    /// What the last pass of each view has left.
    memories: BTreeMap<TableId, ViewMemory>,
    /// The views of the running passes.
    busy: BTreeSet<TableId>,
    passes: JoinSet<(Vec<TableId>, Result<PassEnd>)>,
}

#[derive(Default)]
struct ViewMemory {
    attempt: Attempt,
    shown: Shown,
    /// The state of the pass, if only a change of it can bring new work.
    settled: Option<Arc<State>>,
    /// When a schedule or a retry brings new work without such a change.
    next_due_ms: Option<i64>,
}

struct PassEnd {
    memories: BTreeMap<TableId, ViewMemory>,
    error: Option<Error>,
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
pub(crate) async fn schedule(
    engine: Engine,
    node: NodeHandle,
    lanes: Arc<RefreshLanes>,
) -> Result<()> {
    let mut scheduler = Scheduler {
        engine: if node.config().is_compute() {
            engine.as_delegate(&node, None)
        } else {
            engine
        },
        host: Host::node(&node),
        node: node.clone(),
        lanes,
        discovery: Discovery::default(),
        grouped: None,
        groups: Vec::new(),
        memories: BTreeMap::new(),
        busy: BTreeSet::new(),
        passes: JoinSet::new(),
    };
    let looks = async move {
        let mut last_failure = None;
        loop {
            sleep(INTERVAL).await;
            let error = scheduler.look().boxed().await.pop();
            if let Some(failure) = error.map(|error| error.to_string())
                && last_failure.replace(failure.clone()).as_ref() != Some(&failure)
            {
                tracing::warn!(
                    error = failure,
                    "failed to check the views that have a trigger"
                );
            }
        }
    };
    tokio::select! {
        () = node.stopped() => Ok(()),
        () = looks => Ok(()),
    }
}

impl Scheduler {
    /// Collects the passes that have ended, and starts those that are due. One view's error does not stop the others.
    async fn look(&mut self) -> Vec<Error> {
        let mut errors = self.collect_passes();
        let state = self.host.sink.local_state();
        let compute = state.available_compute();
        let leads = self.node.group().leads();
        let own = NodeId(self.node.node_id());
        if !leads && !compute.contains(&own) {
            self.discovery = Discovery::default();
            self.grouped = None;
            self.memories.clear();
            return errors;
        }

        if !self
            .grouped
            .as_ref()
            .is_some_and(|grouped| Arc::ptr_eq(grouped, &state))
        {
            let unread = self.discovery.update(&self.host, &state).await;
            for view in self.discovery.untriggered.iter().filter(|_| leads) {
                errors.extend(status::store_untriggered(&self.host, view).await.err());
            }
            self.groups = view_groups(&self.discovery.views, &compute);
            self.grouped = unread.is_empty().then(|| Arc::clone(&state));
            errors.extend(unread);
        }

        let is_own = |group: &&ViewGroup| group.node.map_or(leads, |node| node == own);
        let own_groups = self.groups.iter().filter(is_own);
        let own_views: BTreeSet<_> = own_groups
            .clone()
            .flat_map(|group| &group.views)
            .map(|view| &view.id)
            .collect();
        self.memories.retain(|id, _| own_views.contains(id));
        let due: Vec<_> = own_groups
            .filter(|group| self.is_due(group, &state))
            .cloned()
            .collect();
        if !due.is_empty() {
            match self.host.sink.state().await {
                Ok(state) => due.into_iter().for_each(|group| self.start(group, &state)),
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    fn collect_passes(&mut self) -> Vec<Error> {
        let mut errors = Vec::new();
        while let Some(ended) = self.passes.try_join_next() {
            let ended =
                ended.map_err(|e| Error::internal("a pass over views failed").with_source(e));
            let end = ended.and_then(|(views, end)| {
                for view in &views {
                    self.busy.remove(view);
                }
                end
            });
            match end {
                Ok(end) => {
                    self.memories.extend(end.memories);
                    errors.extend(end.error);
                }
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    fn is_due(&self, group: &ViewGroup, state: &State) -> bool {
        if group.views.iter().any(|view| self.busy.contains(&view.id)) {
            return false;
        }
        let mut compared: Option<&Arc<State>> = None;
        group.views.iter().any(|view| {
            let memory = self.memories.get(&view.id);
            let Some((memory, settled)) =
                memory.and_then(|memory| Some((memory, memory.settled.as_ref()?)))
            else {
                return true;
            };
            let is_compared = compared
                .replace(settled)
                .is_some_and(|earlier| Arc::ptr_eq(earlier, settled));
            memory
                .next_due_ms
                .is_some_and(|due_ms| due_ms <= self.host.now_ms())
                || (!is_compared && has_changed(group, settled, state))
        })
    }

    fn start(&mut self, group: ViewGroup, state: &Arc<State>) {
        let ids: Vec<_> = group.views.iter().map(|view| view.id.clone()).collect();
        let memories = ids
            .iter()
            .map(|id| (id.clone(), self.memories.remove(id).unwrap_or_default()));
        let pass = Pass::at(
            &self.engine,
            Host::embedded(Arc::clone(self.node.embedded())),
            Arc::clone(state),
        );
        let work = run_pass(
            pass,
            self.engine.clone(),
            Arc::clone(&self.lanes),
            group,
            memories.collect(),
        );
        self.busy.extend(ids.iter().cloned());
        let node = self.node.clone();
        self.passes
            .spawn(async move { (ids, node.run(spawn(work.boxed())).await) });
    }
}

/// Whether a table of a group differs between two states, or a pipeline, whose checkpoint says when a mirror is consistent.
fn has_changed(group: &ViewGroup, before: &State, after: &State) -> bool {
    let table =
        |state: &State, name: &str| state.table_named(name).map(|(_, table)| Arc::as_ptr(table));
    let pipelines = |state: &State| Vec::from_iter(state.pipelines.values().map(Arc::as_ptr));
    group
        .tables
        .iter()
        .any(|name| table(before, name) != table(after, name))
        || pipelines(before) != pipelines(after)
}

async fn run_pass(
    mut pass: Pass,
    engine: Engine,
    lanes: Arc<RefreshLanes>,
    group: ViewGroup,
    mut memories: BTreeMap<TableId, ViewMemory>,
) -> Result<PassEnd> {
    pass.is_scheduled = true;
    for (id, memory) in &mut memories {
        pass.attempts
            .insert(id.0.clone(), std::mem::take(&mut memory.attempt));
    }
    let mut errors = visit_all(&mut pass, &engine, &lanes, group.views.clone()).await;

    let mut is_settled = !pass.has_postponed;
    let reports: BTreeMap<_, _> = pass
        .reports
        .iter()
        .map(|report| (&report.view, report))
        .collect();
    for view in &group.views {
        if let (Some(report), Some(memory)) = (reports.get(&view.name), memories.get_mut(&view.id))
        {
            match memory.shown.update(&pass.host, report).await {
                Ok(is_stored) => is_settled &= is_stored,
                Err(error) => errors.push(error),
            }
        }
    }

    for (id, memory) in &mut memories {
        memory.attempt = pass.attempts.remove(&id.0).unwrap_or_default();
        memory.settled = (is_settled && errors.is_empty()).then(|| Arc::clone(&pass.state));
        memory.next_due_ms = pass.next_due_ms;
    }
    Ok(PassEnd {
        memories,
        error: errors.pop(),
    })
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
