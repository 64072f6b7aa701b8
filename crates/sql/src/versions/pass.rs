//! One visit of some views and their inputs. A view with a trigger is refreshed before the views that read it.
//!
//! All versions of mirrored tables come from one state of the cluster, and so from one transaction of each mirror.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{Code, Error, Result, TableSpec, TableVersion, Warning, WarningCode};
use tidegate_cluster::metadata::State;
use tidegate_engine::access::Caller;
use tidegate_engine::lineage::{Lineage, VIEW_DEFINITION, VIEW_PREFIX, trigger};
use tidegate_engine::views::{next_period_ms, schedule};
use tidegate_pipeline::derived::{MirroredTable, Point, mirrored_table};
use tidegate_pipeline::{Failure, Host};
use tidegate_query::Scan;
use tidegate_stream::host::{ViewReport, backoff};

use super::choice::{Choice, Input, Versions};
use super::modified::is_modified;
use crate::context::{Context, Engine};
use crate::error::without_value;
use crate::execution::spawn;

/// A failed refresh is not repeated for this many times its duration.
const FAILURE_PAUSE_FACTOR: u32 = 10;
/// The longest pause after an error in the data, while the inputs stay the same.
const UNCHANGED_PAUSE_MAX: Duration = Duration::from_secs(900);
/// The pause after an error that came before the refresh, such as a dropped input. A commit ends it earlier.
const PLANNING_PAUSE: Duration = Duration::from_secs(5);

/// The last refresh of a view that this process started.
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    /// The versions that it was given, and those that the view then recorded. Time travel makes them differ.
    given: Versions,
    recorded: Versions,
    /// The version of the view up to which no other writer has changed its rows.
    checked_version: u64,
    error: Option<Failure>,
    /// The version of the last refresh before that error.
    failed_after: Option<u64>,
    failures: u32,
    /// The versions at which it failed.
    failed_at: Versions,
    /// When it may run again with other versions, and with the same.
    retry_at: Duration,
    repeat_at: Duration,
}

/// The pauses after a failure that took so long: until a refresh with other versions, and one with the same.
fn pauses(code: Code, failures: u32, elapsed: Duration) -> (Duration, Duration) {
    let least = elapsed * FAILURE_PAUSE_FACTOR;
    if code.is_io_failure() || code.is_outage() || code.is_interruption() {
        let pause = backoff(failures).max(least);
        return (pause, pause);
    }
    let growing = Duration::from_secs(1 << failures.saturating_sub(1).min(16));
    (least, growing.min(UNCHANGED_PAUSE_MAX).max(least))
}

impl Attempt {
    fn next_try(&self, versions: &Versions) -> Duration {
        if *versions == self.failed_at {
            self.repeat_at
        } else {
            self.retry_at
        }
    }
}

pub(crate) struct Pass {
    pub(crate) host: Host,
    pub(crate) state: Arc<State>,
    /// Whether `AT MOST EVERY` applies.
    pub(crate) is_scheduled: bool,
    /// By the view's id.
    pub(crate) attempts: BTreeMap<String, Attempt>,
    /// One for each visited view that has a trigger, in the order of their dependencies.
    pub(crate) reports: Vec<ViewReport>,
    /// Whether a refresh was left for a later time.
    pub(crate) has_postponed: bool,
    /// When the next schedule or retry is due.
    pub(crate) next_due_ms: Option<i64>,
    /// By the table's name.
    pub(crate) visited: BTreeMap<String, Input>,
    /// Why mirrored tables cannot be followed, by name.
    table_obstacles: BTreeMap<String, String>,
    /// The views whose inputs are being visited, outermost first.
    path: Vec<String>,
    /// The views that read themselves through other views.
    cyclic: BTreeSet<String>,
    /// The ids of the failed views whose retry is scheduled.
    retried: BTreeSet<String>,
    context: Context,
    start_ms: i64,
}

/// The beginning of a table's visit.
pub(crate) enum VisitStart {
    Done(Input),
    /// The caller must refresh the view, and then call [`Pass::finish`]. It may begin other views meanwhile.
    Due(Box<DueRefresh>),
}

/// A view whose inputs are ready, and that is behind them.
pub(crate) struct DueRefresh {
    pub(crate) report: ViewReport,
    pub(crate) choice: Choice,
    /// How long its last refresh took.
    pub(crate) last_duration: Duration,
    input: Input,
    started: Duration,
}

/// What a view with a trigger needs in a pass.
enum ViewNeed {
    /// It has the versions of this pass, or is only postponed.
    Nothing,
    /// It must wait for an input.
    Input,
    Refresh(Choice),
}

/// Refreshes a view without a caller. In a task of its own, a panic fails only this view.
pub(crate) fn refresh_triggered(
    engine: &Engine,
    view: String,
    versions: Versions,
) -> BoxFuture<'static, Result<Option<String>>> {
    tracing::debug!(view, ?versions, "refreshing a view");
    let context = triggered_context(engine);
    let work = async move {
        let views = context.engine.views;
        Ok(views.refresh_at(&context, &view, versions).await?.message)
    };
    spawn(work.boxed())
}

fn triggered_context(engine: &Engine) -> Context {
    Context {
        is_triggered: true,
        ..engine.context(Caller::unrestricted())
    }
}

pub(crate) fn versions_of(lineage: &Lineage) -> Versions {
    lineage
        .inputs
        .iter()
        .map(|input| (input.id.clone(), input.version))
        .collect()
}

/// What a view's last refresh found inexact about its query.
fn query_warnings(lineage: &Lineage) -> Vec<Warning> {
    let messages = lineage.inexact.iter();
    messages
        .map(|message| Warning::new(WarningCode::ViewInexact, message))
        .collect()
}

impl Pass {
    pub(crate) async fn start(engine: &Engine) -> Result<Self> {
        let host = Host::embedded(engine.host.writer().await?);
        let state = host.sink.state().await?;
        Ok(Self::at(engine, host, state))
    }

    /// A pass over a state that includes every acknowledged commit.
    pub(crate) fn at(engine: &Engine, host: Host, state: Arc<State>) -> Self {
        Self {
            state,
            start_ms: host.now_ms(),
            host,
            is_scheduled: false,
            attempts: BTreeMap::new(),
            reports: Vec::new(),
            has_postponed: false,
            next_due_ms: None,
            table_obstacles: BTreeMap::new(),
            visited: BTreeMap::new(),
            path: Vec::new(),
            cyclic: BTreeSet::new(),
            retried: BTreeSet::new(),
            context: triggered_context(engine),
        }
    }

    /// Visits the inputs of a view.
    pub(crate) async fn choose(&mut self, view: &str, lineage: &Lineage) -> Result<Choice> {
        self.path.push(view.to_owned());
        let mut inputs = Vec::new();
        for input in &lineage.inputs {
            inputs.push(self.visit(&input.name).await);
        }
        self.path.pop();
        let mut choice = Choice::of(inputs.into_iter().collect::<Result<_>>()?);
        if self.cyclic.contains(view) {
            choice.not_ready = Some(format!(
                "view {view} depends on itself, so it is never current; redefine a view of the cycle"
            ));
        }
        Ok(choice)
    }

    pub(crate) fn visit<'a>(&'a mut self, table: &'a str) -> BoxFuture<'a, Result<Input>> {
        Box::pin(async move {
            match self.begin(table).await? {
                VisitStart::Done(input) => Ok(input),
                VisitStart::Due(due) => {
                    let versions = due.choice.versions.clone();
                    let outcome =
                        refresh_triggered(&self.context.engine, table.to_owned(), versions).await;
                    Ok(self.finish(*due, outcome).await)
                }
            }
        })
    }

    /// Visits a table, except for its own refresh.
    pub(crate) async fn begin(&mut self, table: &str) -> Result<VisitStart> {
        if let Some(start) = self.path.iter().position(|view| view == table) {
            self.cyclic.extend(self.path[start..].iter().cloned());
            return Ok(VisitStart::Done(Input::default()));
        }
        if let Some(input) = self.visited.get(table) {
            return Ok(VisitStart::Done(input.clone()));
        }
        let start = match mirrored_table(&self.state, table)? {
            Some(mirrored) => VisitStart::Done(self.mirrored(table, mirrored)?),
            None => self.unmirrored(table).await?,
        };
        if let VisitStart::Done(input) = &start {
            self.visited.insert(table.to_owned(), input.clone());
        }
        Ok(start)
    }

    /// Ends the visit of a view with the message or the error of its refresh.
    pub(crate) async fn finish(
        &mut self,
        mut due: DueRefresh,
        outcome: Result<Option<String>>,
    ) -> Input {
        // The error is stored where callers who may not read the inputs can see it.
        let is_ready = match outcome.map_err(without_value) {
            Ok(summary) => {
                due.report.summary = summary;
                self.note_refresh(&mut due).await
            }
            Err(error) => {
                self.note_failure(&due, &error);
                Err(error)
            }
        };
        let view = due.report.view.clone();
        let input = self.conclude(due.report, due.input, is_ready);
        self.visited.insert(view, input.clone());
        input
    }

    /// A table and all that it is derived from.
    pub(crate) async fn upstream(&self, table: &str) -> Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        let mut pending = vec![table.to_owned()];
        while let Some(table) = pending.pop() {
            if found.insert(table.clone()) && self.head(&table).is_ok() {
                let (snapshot, _) = self.host.sink.latest(&table).await?;
                let inputs = Lineage::of(&snapshot)?.unwrap_or_default().inputs;
                pending.extend(inputs.into_iter().map(|input| input.name));
            }
        }
        Ok(found)
    }

    /// The latest version of a table when the pass started.
    pub(crate) fn head(&self, table: &str) -> Result<Input> {
        let head = self
            .state
            .table_named(table)
            .and_then(|(id, stored)| Some((id, stored.head?)));
        let (id, version) = head.ok_or_else(|| {
            Error::new(
                Code::TableNotFound,
                format!("table {table}: does not exist"),
            )
        })?;
        Ok(Input {
            id: id.0.clone(),
            version: version.0,
            ..Input::default()
        })
    }

    fn mirrored(&mut self, table: &str, mirrored: MirroredTable) -> Result<Input> {
        let mut input = self.head(table)?;
        let head = input.version;
        input.mirrors.insert(mirrored.pipeline);
        match mirrored.point {
            Point::Exact(version) => input.version = version.0,
            Point::Partial(version, reason) => {
                input.version = version.0;
                input.unaligned = Some(reason);
            }
            Point::NotReady(reason) => input.not_ready = Some(reason),
            Point::Frozen(reason) => {
                input.unaligned = Some(reason.clone());
                input.stale = Some(reason);
            }
            Point::Inexact => {
                input.unaligned = Some(format!("table {table} does not follow the database's log"));
            }
        }
        input.is_withheld = input.version < head;
        if let Some(reason) = input.not_ready.as_ref().or(input.stale.as_ref()) {
            self.table_obstacles
                .insert(table.to_owned(), reason.clone());
        }
        Ok(input)
    }

    async fn unmirrored(&mut self, table: &str) -> Result<VisitStart> {
        let (snapshot, spec) = self.host.sink.latest(table).await?;
        let mut input = Input {
            id: snapshot.metadata.id.clone(),
            version: snapshot.version.0,
            ..Input::default()
        };
        let recorded = Lineage::of(&snapshot)?;
        if !spec.properties.contains_key(VIEW_DEFINITION) || table.starts_with(VIEW_PREFIX) {
            if recorded.is_some() {
                input.unaligned =
                    Some(format!("table {table} is written by a flow or a statement"));
                for source in self.upstream(table).await? {
                    input
                        .mirrors
                        .extend(mirrored_table(&self.state, &source)?.map(|found| found.pipeline));
                }
            }
            return Ok(VisitStart::Done(input));
        }
        if trigger(&spec).is_none() {
            return self
                .untriggered(table, input, recorded)
                .await
                .map(VisitStart::Done);
        }
        let recorded = recorded.unwrap_or_default();
        let mut report = ViewReport {
            view: table.to_owned(),
            last_refresh: recorded.refresh.as_ref().map(|refresh| refresh.version),
            query_warnings: query_warnings(&recorded),
            ..ViewReport::default()
        };
        let is_ready = match self.need(&mut report, &mut input, &recorded, &spec).await {
            Ok(ViewNeed::Refresh(choice)) => {
                let last_ms = recorded.refresh.and_then(|last| last.duration_ms);
                return Ok(VisitStart::Due(Box::new(DueRefresh {
                    report,
                    choice,
                    last_duration: Duration::from_millis(last_ms.unwrap_or_default()),
                    input,
                    started: self.host.elapsed(),
                })));
            }
            other => other.map(|need| matches!(need, ViewNeed::Nothing)),
        };
        Ok(VisitStart::Done(self.conclude(report, input, is_ready)))
    }

    /// Reports on a view with a trigger, and returns what it offers to the views that read it.
    fn conclude(
        &mut self,
        mut report: ViewReport,
        mut input: Input,
        is_ready: Result<bool>,
    ) -> Input {
        let table = &report.view;
        if !matches!(is_ready, Ok(true)) {
            input.not_ready = Some(format!("view {table} is behind its inputs"));
        }
        if is_ready.is_err() && !self.retried.contains(&input.id) {
            self.wake_after(PLANNING_PAUSE);
        }
        report.error = is_ready
            .err()
            .map(|error| Failure::from(&error.context(format!("view {table}"))));
        self.reports.push(report);
        input
    }

    /// A view that only statements refresh is read as it is.
    async fn untriggered(
        &mut self,
        view: &str,
        mut input: Input,
        recorded: Option<Lineage>,
    ) -> Result<Input> {
        let mut is_behind = true;
        if let Some(recorded) = recorded.filter(|recorded| self.has_tables_of(recorded)) {
            let choice = self.choose(view, &recorded).await?;
            inherit(view, &mut input, &choice);
            is_behind = choice.not_ready.is_some();
            let reader = self.host.sink.tables().reader();
            for read in &recorded.inputs {
                let chosen = choice.versions.get(&read.id).copied().unwrap_or_default();
                let change = reader.first_change_ms(
                    &read.name,
                    TableVersion(read.version),
                    TableVersion(chosen),
                );
                is_behind = is_behind || change.await?.is_some();
            }
            is_behind |= self.is_redefined(&recorded);
            if is_behind || choice.is_before(&versions_of(&recorded)) {
                input.unaligned = Some(format!("view {view} was refreshed at another transaction"));
            }
        }
        if is_behind {
            input.stale = Some(format!(
                "view {view} does not record the latest versions of its inputs; refresh it, or declare it with TRIGGER ON UPDATE"
            ));
        }
        Ok(input)
    }

    fn has_tables_of(&self, lineage: &Lineage) -> bool {
        lineage
            .inputs
            .iter()
            .all(|input| self.head(&input.name).is_ok_and(|head| head.id == input.id))
    }

    /// Whether a permanent view among the inputs has changed.
    fn is_redefined(&self, lineage: &Lineage) -> bool {
        let mut views = lineage
            .inputs
            .iter()
            .filter(|input| input.name.starts_with(VIEW_PREFIX));
        views.any(|view| {
            self.head(&view.name)
                .is_ok_and(|head| head.version != view.version)
        })
    }

    /// Visits the inputs of a view, and decides whether a refresh is needed and possible.
    async fn need(
        &mut self,
        report: &mut ViewReport,
        input: &mut Input,
        recorded: &Lineage,
        spec: &TableSpec,
    ) -> Result<ViewNeed> {
        let view = report.view.clone();
        let has_same_tables = recorded.refresh.is_some()
            && self.has_tables_of(recorded)
            && !self.is_redefined(recorded);
        let tables = if has_same_tables {
            recorded.clone()
        } else {
            let views = self.context.engine.views;
            views.inputs(&self.context, &view).await?
        };
        let choice = self.choose(&view, &tables).await?;
        inherit(&view, input, &choice);
        report.inexact = choice.inexact();
        report.waits_for = choice.not_ready.clone().or_else(|| choice.stale.clone());
        report.obstacle = if self.cyclic.contains(&view) {
            choice.not_ready.clone()
        } else {
            tables
                .inputs
                .iter()
                .find_map(|input| self.table_obstacles.get(&input.name))
                .cloned()
        };
        if choice.not_ready.is_some() {
            return Ok(ViewNeed::Input);
        }
        let read = versions_of(recorded);
        let is_modified = self.is_modified(&view, &input.id).await?;
        // A query that reads only tables has the same result until one of them changes.
        let period = schedule(spec).filter(|_| recorded.has_other_inputs);
        let next_ms = period.map(|period| next_period_ms(self.start_ms, period));
        self.next_due_ms = self.next_due_ms.into_iter().chain(next_ms).min();
        let has_expired = period.is_some_and(|period| self.is_due(&view, period));
        let last = self.attempts.get(&input.id);
        // A view of an earlier release is planned once, because this release may compute it differently.
        let is_planned = recorded.refresh.as_ref().is_some_and(|last| {
            last.is_planner_current() && (recorded.has_other_inputs || last.fingerprint.is_some())
        });
        let has_read = (read == choice.versions && is_planned)
            || last.is_some_and(|last| last.given == choice.versions && last.recorded == read);
        if has_read && !is_modified && !has_expired {
            // A mirror can offer an earlier version again, and having read that says nothing about a failure at a later
            // one. The failed attempt cannot decide this, because another process may have made it.
            report.has_caught_up = !choice.is_withheld;
            return Ok(ViewNeed::Nothing);
        }
        if choice.is_before(&read) {
            report.waits_for =
                Some("its mirror has not completed the changes that the view has read".to_owned());
            return Ok(ViewNeed::Input);
        }
        if let Some(last) = last.filter(|last| last.failed_after == report.last_refresh)
            && let Some(error) = &last.error
            && self.host.elapsed() < last.next_try(&choice.versions)
        {
            let error = error.into();
            self.note_retry(&input.id, &choice.versions);
            return Err(error);
        }
        let is_due = has_expired
            || !self.is_scheduled
            || self.is_due(&view, trigger(spec).unwrap_or_default());
        if (choice.is_postponed && choice.combines_mirrored) || !is_due {
            self.has_postponed = true;
            input.is_postponed = true;
            return Ok(ViewNeed::Nothing);
        }
        self.attempts
            .entry(input.id.clone())
            .or_default()
            .failed_after = report.last_refresh;
        Ok(ViewNeed::Refresh(choice))
    }

    /// Records a refresh that succeeded. Returns whether the view has the versions of this pass.
    async fn note_refresh(&mut self, due: &mut DueRefresh) -> Result<bool> {
        let DueRefresh {
            report,
            choice,
            input,
            ..
        } = due;
        report.has_caught_up = true;
        // A concurrent refresh may have gone further, so the version and its inputs are read together.
        let (snapshot, _) = self.host.sink.latest(&report.view).await?;
        let lineage = Lineage::of(&snapshot)?.unwrap_or_default();
        report.query_warnings = query_warnings(&lineage);
        let recorded = versions_of(&lineage);
        input.version = snapshot.version.0;
        if choice.is_before(&recorded) {
            return Ok(false);
        }
        let attempt = Attempt {
            given: choice.versions.clone(),
            recorded,
            ..Attempt::default()
        };
        self.attempts.insert(input.id.clone(), attempt);
        Ok(true)
    }

    async fn is_modified(&mut self, view: &str, id: &str) -> Result<bool> {
        let (snapshot, _) = self.host.sink.latest(view).await?;
        let root = self.host.sink.tables().reader().root(view)?;
        let scan = Scan::new(root, snapshot);
        let attempt = self.attempts.entry(id.to_owned()).or_default();
        let is_modified = is_modified(&scan, attempt.checked_version).await?;
        if !is_modified {
            attempt.checked_version = scan.snapshot.version.0;
        }
        Ok(is_modified)
    }

    /// Whether the last refresh was in an earlier period.
    fn is_due(&self, view: &str, interval: Duration) -> bool {
        let last = self
            .state
            .table_named(view)
            .and_then(|(_, stored)| stored.marks.back());
        interval.is_zero()
            || last.is_none_or(|batch| next_period_ms(batch.time_ms, interval) <= self.start_ms)
    }

    fn note_failure(&mut self, due: &DueRefresh, error: &Error) {
        let now = self.host.elapsed();
        let attempt = self.attempts.entry(due.input.id.clone()).or_default();
        attempt.failures = attempt.failures.saturating_add(1);
        let (retry, repeat) = pauses(
            error.code(),
            attempt.failures,
            now.saturating_sub(due.started),
        );
        attempt.retry_at = now + retry;
        attempt.repeat_at = now + repeat;
        attempt.failed_at.clone_from(&due.choice.versions);
        attempt.error = Some(error.into());
        self.note_retry(&due.input.id, &due.choice.versions);
    }

    /// Makes a pass due when a failed view may be refreshed again.
    fn note_retry(&mut self, id: &str, versions: &Versions) {
        let next = self.attempts.get(id).map(|last| last.next_try(versions));
        self.wake_after(next.unwrap_or_default().saturating_sub(self.host.elapsed()));
        self.retried.insert(id.to_owned());
    }

    fn wake_after(&mut self, pause: Duration) {
        let due_ms = self.host.now_ms() + pause.as_millis() as i64;
        self.next_due_ms = Some(self.next_due_ms.map_or(due_ms, |known| known.min(due_ms)));
    }
}

/// A reason names only a direct input, because the reader of a view need not have access to the indirect ones.
fn inherit(view: &str, input: &mut Input, choice: &Choice) {
    input.mirrors.clone_from(&choice.mirrors);
    input.is_postponed = choice.is_postponed;
    input.is_inexact = choice.inexact().is_some();
    input.unaligned = choice
        .unaligned
        .as_ref()
        .map(|_| format!("view {view} is not as of a source transaction"));
    input.stale = choice
        .stale
        .as_ref()
        .map(|_| format!("view {view} reads an input that is behind"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_input_or_a_growing_pause_retries_an_error_in_the_data() {
        let seconds = |code, failures| {
            let (retry, repeat) = pauses(code, failures, Duration::from_millis(20));
            (retry.as_secs(), repeat.as_secs())
        };
        let invalid = [1, 4, 10, 100].map(|failures| seconds(Code::InvalidExpression, failures));
        assert_eq!(invalid, [(0, 1), (0, 8), (0, 512), (0, 900)]);
        assert_eq!(seconds(Code::Io, 100), (16, 16));
    }
}
