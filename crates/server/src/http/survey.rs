//! Gathers the problems of tables from the metadata, the pipelines, this node's batches and the tables' warnings.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use futures::StreamExt;
use serde_json::json;
use tidegate_change::stop::{StopRecord, StopRemedy};
use tidegate_change::view::{ViewState, ViewStatus};
use tidegate_change::{Code, Error, LastingWarning, Result};
use tidegate_cluster::metadata::{Refusal, TableId, TableState, TableStatus};
use tidegate_engine::TableProblems;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::batches::BatchStatus;
use tidegate_engine::runtime::{pause, within};
use tidegate_engine::views::may_be_view;

use super::Site;
use super::failure::Reply;
use super::problems::{self, Condition, Problem};
use crate::extension::{PipelineTableView, PipelineView};
use crate::serving::Serving;

const CONCURRENT_TABLES: usize = 8;
/// A table that gets no further batch must not stay failed for ever.
const FAILURE_SHOWN_MS: i64 = 7 * 24 * 3_600_000;
/// Errors of pipelines must show also when the lake does not respond.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(3);

/// Every problem that the caller may see. Each page shows them.
pub(super) async fn attention(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
) -> Reply {
    let survey = Survey::take(&site, &caller).await?;
    let can_monitor = caller.allows(Permission::Monitor);
    let names = survey.tables.keys().chain(survey.targets.keys());
    let visible = names.map(String::as_str).filter(|name| {
        caller.allows(Permission::Inspect(name))
            || can_monitor && survey.targets.contains_key(*name)
    });
    let visible: BTreeSet<_> = visible.collect();
    let tables = survey.read_problems(visible).await.into_iter();
    let tables = tables
        .filter(|(_, problems)| !problems.is_empty())
        .map(|(name, problems)| json!({"name": name, "has_page": survey.has_page(name), "can_read": survey.can_read(name), "problems": problems}));
    let pipelines = survey.pipelines.iter().filter(|_| can_monitor);
    let pipelines = pipelines.flat_map(problems::of_pipeline);
    Ok(Json(json!({
        "now_ms": survey.now_ms(),
        "tables": tables.collect::<Vec<_>>(),
        "pipelines": pipelines.collect::<Vec<_>>(),
        "disk": survey.serving.embedded.storage_meter().warning().map(|found| found.warning.message),
    })))
}

/// The state of all tables and pipelines, as one request sees it.
pub(super) struct Survey<'a> {
    serving: &'a Serving,
    caller: &'a Caller,
    tables: BTreeMap<String, (TableId, Arc<TableState>)>,
    pub(super) pipelines: Vec<PipelineView>,
    /// Why `pipelines` is empty, if their status could not be read.
    pub(super) pipelines_error: Option<Error>,
    /// By table name: the positions of its pipelines, and of the table in each.
    targets: BTreeMap<String, Vec<(usize, usize)>>,
    /// The condition of each table that a mirror has a state for, if it has no problem.
    mirrored: BTreeMap<String, Condition>,
    /// By name; none if they could not be read in time.
    views: Option<BTreeMap<String, ViewStatus>>,
    /// The latest batch of each table that failed, with its time.
    failed_batches: BTreeMap<TableId, (i64, Arc<Error>)>,
}

impl<'a> Survey<'a> {
    pub(super) async fn take(site: &'a Site, caller: &'a Caller) -> Result<Self> {
        let serving = site.serving()?;
        let (pipelines, pipelines_error) = match &site.pipelines {
            Some(monitor) => match monitor.pipelines().await {
                Ok(pipelines) => (pipelines, None),
                Err(error) => (Vec::new(), Some(error)),
            },
            None => (Vec::new(), None),
        };
        let views = within(WARNINGS_TIMEOUT, serving.embedded.view_survey().list(None)).await;
        let mut targets = BTreeMap::<_, Vec<_>>::new();
        for (outer, pipeline) in pipelines.iter().enumerate() {
            for (inner, table) in pipeline.tables.iter().enumerate() {
                targets
                    .entry(table.table.clone())
                    .or_default()
                    .push((outer, inner));
            }
        }
        let mut failures = Vec::new();
        for record in serving.records().all() {
            // A statement's author has seen its error, which says nothing about the table unless the lake failed.
            if let BatchStatus::Failed(error, time_ms) = record.status()
                && (!record.is_statement
                    || error.code().is_io_failure()
                    || error.code() == Code::Corrupt)
            {
                failures.push((record.table_id.clone(), (time_ms, error)));
            }
        }
        let state = serving.embedded.member().state();
        let recorded = state.jobs.failed_batches();
        failures.extend(recorded.map(|(table, time_ms, failure)| {
            (table.clone(), (time_ms, Arc::new(failure.to_error())))
        }));
        failures.sort_by_key(|(_, (time_ms, _))| *time_ms);
        let tables = state
            .tables
            .iter()
            .filter(|(_, table)| table.head.is_some());
        Ok(Self {
            serving,
            caller,
            tables: tables
                .map(|(id, table)| (table.name.clone(), (id.clone(), Arc::clone(table))))
                .collect(),
            mirrored: problems::mirrored_conditions(&pipelines),
            views: views.map(|list| {
                list.views
                    .into_iter()
                    .map(|view| (view.name.clone(), view))
                    .collect()
            }),
            pipelines,
            pipelines_error,
            targets,
            failed_batches: failures.into_iter().collect(),
        })
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.serving.embedded.options.clock.now_ms()
    }

    /// Whether the table exists and the caller may open its page.
    pub(super) fn has_page(&self, table: &str) -> bool {
        self.tables.contains_key(table) && self.caller.allows(Permission::Inspect(table))
    }

    pub(super) fn can_read(&self, table: &str) -> bool {
        self.caller.allows(Permission::Read(table))
    }

    pub(super) fn view(&self, table: &str) -> Option<&ViewStatus> {
        self.views.as_ref()?.get(table)
    }

    /// The condition of a table that has no problem.
    pub(super) fn resting_condition(&self, table: &str) -> Condition {
        if self
            .view(table)
            .is_some_and(|view| view.state == ViewState::Stale)
        {
            return Condition::Stale;
        }
        self.mirrored
            .get(table)
            .copied()
            .unwrap_or(Condition::Active)
    }

    /// The pipelines that write a table, each with the table's status in it.
    pub(super) fn feeds(&self, table: &str) -> Vec<(&PipelineView, &PipelineTableView)> {
        let positions = self.targets.get(table).into_iter().flatten();
        let feeds = positions.filter_map(|&(outer, inner)| {
            let pipeline = self.pipelines.get(outer)?;
            Some((pipeline, pipeline.tables.get(inner)?))
        });
        feeds.collect()
    }

    /// A table's problems, worst first. `stored` are those that reading the table revealed.
    pub(super) fn problems(&self, table: &str, stored: StoredProblems) -> Vec<Problem> {
        let (feeds, can_monitor) = (self.feeds(table), self.caller.allows(Permission::Monitor));
        let mut found = Vec::new();
        for (pipeline, target) in &feeds {
            found.extend(problems::of_target(
                pipeline,
                target,
                &stored.stops,
                can_monitor,
            ));
        }
        if self.pipelines_error.is_some() {
            let message = "The status of the pipelines cannot be read.";
            found.push(Problem::new(Condition::Unknown, message));
        }
        found.extend(self.view(table).and_then(problems::of_view));
        let stops = stored.stops.shown(Vec::new());
        let has_stops = !stops.is_empty();
        found.extend(stops.into_iter().map(Problem::of_stop));
        if let Some((id, state)) = self.tables.get(table) {
            if self.views.is_none() && may_be_view(state) {
                let message = "The state of views could not be read in time.";
                found.push(Problem::new(Condition::Unknown, message));
            }
            match &state.status {
                TableStatus::Dropping { .. } => {
                    return vec![Problem::new(
                        Condition::Dropping,
                        "The table is being dropped.",
                    )];
                }
                TableStatus::Quarantined { reason } => {
                    let error = Refusal::Quarantined {
                        reason: reason.clone(),
                    }
                    .into_error(table);
                    found.push(Problem::of_error(Condition::Quarantined, &error));
                }
                // A pipeline reports its own failed batches.
                TableStatus::Active if feeds.is_empty() => {
                    // The table's own record of a stop also tells whether it has been accepted.
                    let is_recorded = |problem: &Problem| {
                        has_stops && matches!(problem.remedy, Some(StopRemedy::Acknowledge { .. }))
                    };
                    let failed = self.failed_batch(id, state);
                    found.extend(failed.filter(|problem| !is_recorded(problem)));
                }
                TableStatus::Active => {}
            }
        }
        found.extend(stored.others);
        found.sort_by_key(|problem| problem.state);
        found
    }

    /// The problems of several tables, including their warnings.
    pub(super) async fn read_problems<'n>(
        &self,
        tables: BTreeSet<&'n str>,
    ) -> BTreeMap<&'n str, Vec<Problem>> {
        let reads: Vec<_> = tables
            .iter()
            .map(|table| self.read_warnings(table))
            .collect();
        let reads = futures::stream::iter(reads).buffer_unordered(CONCURRENT_TABLES);
        let mut reads = pin!(reads.take_until(pause(WARNINGS_TIMEOUT)));
        let mut stored = BTreeMap::new();
        while let Some((table, problems)) = reads.next().await {
            stored.insert(table, problems);
        }
        let message = "The table's warnings could not be read in time.";
        let late = || StoredProblems::unread(Problem::new(Condition::Unknown, message));
        let all = |table| {
            (
                table,
                self.problems(table, stored.remove(table).unwrap_or_else(late)),
            )
        };
        tables.iter().copied().map(all).collect()
    }

    async fn read_warnings(&self, table: &str) -> (String, StoredProblems) {
        let snapshot = self.serving.embedded.cluster().known_snapshot(table).await;
        let problems = match snapshot.and_then(|snapshot| TableProblems::of(&snapshot)) {
            Ok(found) => StoredProblems::new(&found.warnings.into_vec(), found.stops),
            // A pipeline can fail on a table before it has created it.
            Err(error) if error.code() == Code::TableNotFound => StoredProblems::default(),
            Err(error) => StoredProblems::unread(Problem::of_error(Condition::Unreadable, &error)),
        };
        (table.to_owned(), problems)
    }

    fn failed_batch(&self, id: &TableId, state: &TableState) -> Option<Problem> {
        let (time_ms, error) = self.failed_batches.get(id)?;
        let problem = Problem::of_error(Condition::Failing, error);
        let is_latest = state.marks.iter().all(|mark| mark.time_ms < *time_ms);
        (is_latest && self.now_ms() - time_ms < FAILURE_SHOWN_MS).then(|| Problem {
            message: format!("The last batch failed: {}", problem.message),
            since_ms: Some(*time_ms),
            ..problem
        })
    }
}

/// What reading a table has revealed.
#[derive(Default)]
pub(super) struct StoredProblems {
    stops: StopRecord,
    others: Vec<Problem>,
}

impl StoredProblems {
    pub(super) fn new(warnings: &[LastingWarning], stops: StopRecord) -> Self {
        let others = warnings.iter().map(Problem::of_warning).collect();
        Self { stops, others }
    }

    /// Those of a table that could not be read, for this reason.
    pub(super) fn unread(problem: Problem) -> Self {
        Self {
            others: vec![problem],
            ..Self::default()
        }
    }
}
