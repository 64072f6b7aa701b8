//! Refreshes a materialized view: first its state tables, from the bottom of the plan up, and then its own table.
//!
//! Each of these tables commits the versions that it has read, and continues from them. A crash between two commits
//! therefore loses nothing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::LogicalPlan;
use futures::FutureExt;
use futures::future::BoxFuture;
use tidegate_change::{BatchResult, Code, Error, Result, TableVersion};
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::{Lineage, LineageInput, RefreshRecord, trigger};
use tidegate_engine::view_state;
use tidegate_query::Scan;

use super::compare::compare;
use super::incremental::{StateTable, is_stateful};
use super::query::{Planned, ViewQuery, definition_digest};
use super::rewrites::{rewritten, undone};
use super::step::{Step, Stored, continued_lineage};
use crate::context::Context;
use crate::dml::{self, NewTable};
use crate::error::from_datafusion;
use crate::outcome::Outcome;
use crate::plan::lineage::input_of;
use crate::sources::TableRows;
use crate::syntax::policy::Policy;
use crate::syntax::statement::Name;
use crate::versions::{input_versions, is_modified};

/// How often a refresh starts again after a concurrent one, on another node, came first.
const RETRIES: usize = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    /// The view's table, if it is created or replaced.
    pub(crate) new: Option<NewTable>,
    /// The versions to read, by table id, if the caller has chosen them.
    pub(crate) versions: Option<BTreeMap<String, u64>>,
    pub(crate) is_full: bool,
}

/// `REFRESH MATERIALIZED VIEW`.
pub(crate) async fn refresh(context: &Context, name: Name, is_full: bool) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let table = context.session.namespace.table(&name, &reader);
    context.caller.require(Permission::Write(&table))?;
    run(
        context,
        &table,
        Request {
            is_full,
            ..Request::default()
        },
    )
    .await
}

pub(crate) fn run<'a>(
    context: &'a Context,
    table: &'a str,
    request: Request,
) -> BoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let _turn = turn_of(table).lock_owned().await;
        let mut first_wanted = None;
        let mut result = attempt(context, table, &request, &mut first_wanted)
            .boxed()
            .await;
        for _ in 0..RETRIES {
            if result
                .as_ref()
                .is_err_and(|error| error.code() == Code::CommitConflict)
            {
                result = attempt(context, table, &request, &mut first_wanted)
                    .boxed()
                    .await;
            }
        }
        if result.is_err() && context.engine.host.reader().await?.identify(table).is_err() {
            let writer = context.engine.host.writer().await?;
            writer
                .drop_state_tables(&writer.state_tables(table))
                .await?;
        }
        result
    })
}

/// The lock that keeps this process from computing the same refresh twice.
fn turn_of(view: &str) -> Arc<tokio::sync::Mutex<()>> {
    static TURNS: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>> =
        Mutex::new(BTreeMap::new());
    let mut turns = TURNS.lock().unwrap_or_else(PoisonError::into_inner);
    turns.retain(|_, turn| turn.strong_count() > 0);
    let turn = turns.get(view).and_then(Weak::upgrade).unwrap_or_default();
    turns.insert(view.to_owned(), Arc::downgrade(&turn));
    turn
}

pub(crate) async fn scan_table(
    context: &Context,
    table: &str,
    version: Option<TableVersion>,
) -> Result<Scan> {
    let reader = context.engine.host.reader().await?;
    Ok(Scan {
        root: reader.root(table)?,
        snapshot: Arc::new(reader.snapshot(table, version).await?),
    })
}

async fn attempt(
    context: &Context,
    table: &str,
    request: &Request,
    first_wanted: &mut Option<Lineage>,
) -> Result<Outcome> {
    // The view is read before its inputs, so that they are at least as new as what it has recorded.
    let (view, current) = match &request.new {
        Some(new) => (ViewQuery::new(context, new.spec.clone())?, None),
        None => (
            ViewQuery::open(context, table).await?,
            Some(scan_table(context, table, None).await?),
        ),
    };
    let previous = current
        .as_ref()
        .map(|current| Lineage::of(&current.snapshot))
        .transpose()?
        .flatten();
    // A refresh without a caller may only run a definition that an admin has run with its trigger.
    let last = previous
        .as_ref()
        .and_then(|lineage| lineage.refresh.as_ref());
    let is_redefined = last.is_none_or(|last| last.definition != definition_digest(&view.spec));
    if is_redefined && trigger(&view.spec).is_some() {
        context
            .caller
            .require_on(Permission::Admin, table)
            .map_err(|error| {
                error.with_hint(
                    "a new trigger needs the admin role; declare the view again without it",
                )
            })?;
    }
    if is_redefined && request.versions.is_some() {
        let message = format!("view {table}: its definition has changed since its last refresh");
        return Err(
            Error::new(Code::InvalidSpec, message).with_hint("run REFRESH MATERIALIZED VIEW")
        );
    }
    let latest = view.plan(&[]).await?;
    let (versions, mut notes) = match &request.versions {
        Some(versions) => (versions.clone(), Vec::new()),
        None => {
            input_versions(context, table, &latest.lineage)
                .boxed()
                .await?
        }
    };
    let mut planned = view.plan_at(latest, &versions).await?;
    notes.append(&mut planned.columns.warnings);
    let mut refresh = Refresh {
        view,
        planned,
        is_full: request.is_full,
        is_modified: false,
        state: Vec::new(),
        reason: None,
    };
    let lineage = refresh.lineage_of(
        &refresh.planned.strategy.plan,
        refresh.planned.lineage.clone(),
    )?;
    // A concurrent refresh that has read what the first attempt wanted has done its work.
    let wanted = first_wanted.get_or_insert_with(|| lineage.clone());
    if let Some(current) = current.as_ref().filter(|_| !request.is_full)
        && let Ok(recorded) = continued_lineage(current, &lineage).await?
        && (has_read(&recorded, wanted) || has_read(&recorded, &lineage))
    {
        return Ok(Outcome::status(format!("{table}: no new input"))?.with_notes(notes));
    }
    let appends = refresh
        .planned
        .stream
        .as_ref()
        .is_some_and(|stream| stream.appends);
    if let Some(current) = current.as_ref().filter(|_| !appends)
        && is_modified(current, 0).await?
    {
        // An erasure that only deleted history leaves the view equal. If that cannot be shown, the refresh warns.
        let comparison = compare(context, table).boxed().await;
        refresh.is_modified = !comparison.is_ok_and(|comparison| comparison.is_equal());
    }
    let outcome = refresh
        .commit(request.new.clone(), previous, lineage)
        .boxed()
        .await?;
    Ok(outcome.with_notes(notes))
}

/// Whether a view has read these versions, or a later one of any input. A view never goes back.
fn has_read(recorded: &Lineage, wanted: &Lineage) -> bool {
    let compare =
        |input: &LineageInput| Some(recorded.input(&input.id)?.version.cmp(&input.version));
    let orders: Option<Vec<_>> = wanted.inputs.iter().map(compare).collect();
    !wanted.has_other_inputs
        && orders.is_some_and(|orders| {
            orders.iter().all(|order| order.is_eq()) || orders.iter().any(|order| order.is_gt())
        })
}

struct Refresh {
    view: ViewQuery,
    planned: Planned,
    is_full: bool,
    /// Whether another writer may have made the view differ from its query.
    is_modified: bool,
    /// The state tables that are current so far.
    state: Vec<LineageInput>,
    /// Why the first of them that was recomputed had to be.
    reason: Option<String>,
}

impl Refresh {
    fn lineage_of(&self, plan: &LogicalPlan, inputs: Lineage) -> Result<Lineage> {
        let refresh = RefreshRecord {
            definition: definition_digest(&self.view.spec),
            plan: self.view.plan_digest(plan, &self.planned.lineage)?,
            ..RefreshRecord::default()
        };
        Ok(Lineage {
            refresh: Some(refresh),
            ..inputs
        })
    }

    fn step(&self, plan: LogicalPlan, lineage: Lineage, stored: Stored) -> Step {
        Step {
            view: self.view.clone(),
            executor: self.planned.executor.clone(),
            columns: self.planned.columns.clone(),
            plan,
            lineage,
            stored,
            reason: Mutex::default(),
            may_append: false,
            is_superseded: AtomicBool::new(false),
            forced_reason: self
                .is_full
                .then(|| "a full refresh was requested".to_owned()),
        }
    }

    async fn commit(
        &mut self,
        new: Option<NewTable>,
        previous: Option<Lineage>,
        mut lineage: Lineage,
    ) -> Result<Outcome> {
        let table = self.view.spec.name.clone();
        let writer = self.view.context.engine.host.writer().await?;
        let mut strategy = self.planned.strategy.clone();
        if !writer.allows_view_state() && strategy.has_state() {
            strategy.maintained_depth = None;
            strategy.obstacle = Some("state tables need `tidegate cluster upgrade`".to_owned());
        }
        let mut unused = writer.state_tables(&table);
        let plan = match strategy.maintained_depth {
            Some(depth) => self.store_state(strategy.plan, depth).await?,
            None => strategy.plan,
        };
        lineage.state.clone_from(&self.state);
        let is_new = new.is_some();
        let stored = Stored::View {
            previous: previous.clone(),
            is_maintained: strategy.obstacle.is_none(),
            state_reason: self.reason.clone(),
        };
        let mut step = self.step(plan, lineage, stored);
        let obstacle = strategy
            .obstacle
            .filter(|_| strategy.maintained_depth.is_none());
        step.may_append = self.view.stored.is_streaming && !is_new && !self.is_full;
        let created = is_new.then(|| "its table is new".to_owned());
        step.forced_reason = obstacle.clone().or(created).or(step.forced_reason);
        let step = Arc::new(step);
        let result =
            dml::commit_derived(&self.view.context, &table, new, Arc::<Step>::clone(&step)).await;
        let result = match result {
            Err(error) if step.is_superseded.load(Ordering::Relaxed) => {
                return Err(Error::new(Code::CommitConflict, error.to_string()));
            }
            result => result?,
        };
        unused.retain(|name| self.state.iter().all(|state| state.name != *name));
        writer.drop_state_tables(&unused).await?;

        let previous = previous.unwrap_or_default();
        let mut notes = Vec::new();
        match step.reason() {
            None => notes.push(format!("{table} was refreshed incrementally")),
            Some(reason) => {
                notes.push(format!("{table} was recomputed in full, because {reason}"));
                let is_expected = obstacle.is_none() && (is_new || self.is_full);
                if Policy::of(&self.view.spec) == Policy::Incremental && !is_expected {
                    notes.push(format!(
                        "warning: REFRESH POLICY INCREMENTAL cannot be met, because {reason}"
                    ));
                }
            }
        }
        if self.view.stored.is_streaming {
            notes.push(format!(
                "the query of {table} spans batches; run the statement again to update it"
            ));
        }
        notes.extend(
            self.warn_of_rewrite(&step, &previous, &result)
                .boxed()
                .await?,
        );
        Ok(dml::summary(&table, &result)?.with_notes(notes))
    }

    /// A refresh without a caller also stores the warning.
    async fn warn_of_rewrite(
        &self,
        step: &Step,
        previous: &Lineage,
        result: &BatchResult,
    ) -> Result<Option<String>> {
        let table = &self.view.spec.name;
        let counts = &result.counters;
        let stream = self.planned.stream.as_ref().filter(|_| step.may_append);
        let reason =
            stream.and_then(|stream| stream.rewrite_reason(previous, step.reason(), counts));
        let warning = if self.is_modified {
            Some(undone(table))
        } else {
            reason.map(|reason| rewritten(table, &reason))
        };
        let Some(warning) = warning.filter(|_| counts.inserted + counts.deleted > 0) else {
            return Ok(None);
        };
        let warning = warning.at(format!("version {}", result.version));
        if self.view.context.is_triggered {
            let writer = self.view.context.engine.host.writer().await?;
            writer.warn(table, &warning).await?;
        }
        Ok(Some(warning.to_string()))
    }

    /// Updates the state of each aggregate and window from `depth` down, and returns a plan that reads it instead.
    fn store_state(
        &mut self,
        plan: LogicalPlan,
        depth: usize,
    ) -> BoxFuture<'_, Result<LogicalPlan>> {
        Box::pin(async move {
            let mut inputs = Vec::new();
            for input in plan.inputs() {
                inputs.push(
                    self.store_state(input.clone(), depth.saturating_sub(1))
                        .await?,
                );
            }
            let mut inputs = inputs.into_iter();
            let plan =
                plan.map_children(|input| Ok(Transformed::yes(inputs.next().unwrap_or(input))));
            let plan = plan.map_err(from_datafusion)?.data;
            if depth > 0 || !is_stateful(&plan) {
                return Ok(plan);
            }
            let state = StateTable::new(plan);
            let rows = self
                .update(&state)
                .boxed()
                .await
                .map_err(|error| match error.code() {
                    Code::TableExists | Code::TableNotFound => Error::new(
                        Code::CommitConflict,
                        "the view's state was changed concurrently",
                    )
                    .with_source(error),
                    _ => error,
                })?;
            self.state.push(input_of(&rows.name, &rows.scan));
            state.read(rows).map_err(from_datafusion)
        })
    }

    async fn update(&mut self, state: &StateTable) -> Result<TableRows> {
        let context = &self.view.context;
        let tables = TableRows::all_in(&state.node)?;
        let inputs: BTreeMap<_, _> = tables
            .iter()
            .map(|table| (&table.name, input_of(&table.name, &table.scan)))
            .collect();
        let lineage = Lineage {
            inputs: inputs.into_values().collect(),
            ..Lineage::default()
        };
        let lineage = self.lineage_of(&state.node, lineage)?;
        let name = view_state::prefix_of(&self.view.spec.name)
            + &self.view.plan_digest(&state.node, &self.planned.lineage)?;
        let mut step = self.step(state.node.clone(), lineage, Stored::State(state.clone()));
        let new = match scan_table(context, &name, None).await {
            Ok(current) => {
                let recorded = continued_lineage(&current, &step.lineage).await?;
                if !self.is_full
                    && recorded.is_ok_and(|recorded| recorded.inputs == step.lineage.inputs)
                {
                    return TableRows::visible(name, current);
                }
                None
            }
            Err(error) if error.code() == Code::TableNotFound => {
                step.forced_reason = Some("its state had to be rebuilt".to_owned());
                Some(NewTable {
                    spec: state.spec(&name, &self.view.spec)?,
                    replaces: false,
                })
            }
            Err(error) => return Err(error),
        };
        let step = Arc::new(step);
        let result = dml::commit_derived(context, &name, new, Arc::<Step>::clone(&step)).await?;
        self.reason = self.reason.take().or_else(|| step.reason());
        let committed = scan_table(context, &name, Some(result.version)).await?;
        TableRows::visible(name, committed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(versions: [(&str, u64); 2]) -> Lineage {
        let inputs = versions.map(|(id, version)| LineageInput {
            id: id.to_owned(),
            version,
            ..LineageInput::default()
        });
        Lineage {
            inputs: inputs.into(),
            ..Lineage::default()
        }
    }

    #[test]
    fn a_view_only_moves_forward() {
        let recorded = lineage([("a", 2), ("b", 2)]);
        assert!(has_read(&recorded, &recorded));
        assert!(has_read(&recorded, &lineage([("a", 1), ("b", 3)])));
        assert!(!has_read(&recorded, &lineage([("a", 2), ("b", 3)])));
        assert!(!has_read(&recorded, &lineage([("a", 2), ("recreated", 0)])));
    }
}
