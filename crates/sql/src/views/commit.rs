//! Commits a planned refresh: first its state tables, from the bottom of the plan up, and then the view's own table.
//!
//! Each of these tables commits the versions that it has read, and continues from them. A crash between two commits
//! therefore loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use datafusion::logical_expr::LogicalPlan;
use futures::FutureExt;
use tidegate_change::{BatchResult, Code, Error, Result};
use tidegate_engine::lineage::{Lineage, LineageInput};
use tidegate_engine::view_state;

use super::incremental::StateTable;
use super::query::{Planned, ViewQuery, scan_table};
use super::rewrites::{rewritten, undone};
use super::step::{Method, Step, Stored, continued_lineage};
use crate::dml::{self, NewTable};
use crate::outcome::Outcome;
use crate::plan::lineage::input_of;
use crate::sources::TableRows;
use crate::syntax::policy::Policy;

pub(super) struct Refresh {
    view: ViewQuery,
    planned: Planned,
    is_full: bool,
    /// Whether another writer may have made the view differ from its query.
    pub(super) is_modified: bool,
    /// Whether the only news is that permanent views were replaced by equal ones.
    pub(super) has_same_tables: bool,
    /// The state tables that are current so far, and how they were computed.
    state: Vec<LineageInput>,
    state_tables: BTreeMap<String, StateTable>,
    state_method: Method,
}

pub(super) fn no_new_input(view: &str) -> Result<Outcome> {
    Outcome::status(format!("{view}: no new input"))
}

impl Refresh {
    pub(super) fn new(view: ViewQuery, planned: Planned, is_full: bool) -> Self {
        Self {
            view,
            planned,
            is_full,
            is_modified: false,
            has_same_tables: false,
            state: Vec::new(),
            state_tables: BTreeMap::new(),
            state_method: Method::default(),
        }
    }

    fn step(&self, plan: LogicalPlan, lineage: Lineage, stored: Stored) -> Step {
        Step {
            view: self.view.clone(),
            executor: self.planned.executor.clone(),
            columns: self.planned.columns.clone(),
            plan,
            lineage,
            stored,
            state_tables: self.state_tables.clone(),
            method: Mutex::default(),
            may_append: false,
            unmaintained_inputs: BTreeSet::new(),
            is_superseded: AtomicBool::new(false),
            forced_reason: self
                .is_full
                .then(|| "a full refresh was requested".to_owned()),
        }
    }

    pub(super) async fn commit(
        &mut self,
        new: Option<NewTable>,
        previous: Option<Lineage>,
        mut lineage: Lineage,
    ) -> Result<Outcome> {
        let table = self.view.spec.name.clone();
        let writer = self.view.context.engine.host.writer().await?;
        let mut unused = writer.state_tables(&table);
        self.store_state().boxed().await?;
        let strategy = &self.planned.strategy;
        lineage.state.clone_from(&self.state);
        let is_new = new.is_some();
        let stored = Stored::View {
            previous: previous.clone().map(Box::new),
            is_maintained: strategy.obstacle.is_none(),
            has_same_tables: self.has_same_tables,
            state_method: self.state_method.clone(),
        };
        let mut step = self.step(strategy.plan.clone(), lineage, stored);
        step.unmaintained_inputs = strategy.scanned_inputs()?;
        let obstacle = self.planned.obstacle();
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
        unused.retain(|name| !self.state_tables.contains_key(name));
        writer.drop_state_tables(&unused).await?;

        let method = step.method();
        if self.has_same_tables && method.kept_rows {
            return no_new_input(&table);
        }
        let previous = previous.unwrap_or_default();
        let mut notes = Vec::new();
        match &method.reason {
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
        if !method.scanned.is_empty() {
            let inputs = Vec::from_iter(method.scanned).join(", ");
            notes.push(format!("the refresh of {table} scanned {inputs} in full"));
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
            stream.and_then(|stream| stream.rewrite_reason(previous, step.method().reason, counts));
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

    /// Updates the state of each maintained aggregate and window, and makes the plan read it instead.
    async fn store_state(&mut self) -> Result<()> {
        while let Some(state) = self.planned.strategy.next_state()? {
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
            if self.state_tables.insert(rows.name.clone(), state).is_none() {
                self.state.push(input_of(&rows.name, &rows.scan));
            }
            self.planned.strategy.read_state(rows)?;
        }
        Ok(())
    }

    async fn update(&mut self, state: &StateTable) -> Result<TableRows> {
        let context = &self.view.context;
        let record = self.view.record(&state.node, &self.planned)?;
        let name = view_state::prefix_of(&self.view.spec.name) + &record.plan;
        // A common table expression can be used twice.
        if let Some(known) = self.state.iter().find(|known| known.name == name) {
            let scan = self.view.scan_at(&name, known.version).await?;
            return TableRows::visible(name, scan);
        }
        let tables = TableRows::all_in(&state.node)?;
        let inputs: BTreeMap<_, _> = tables
            .iter()
            .map(|table| (&table.name, input_of(&table.name, &table.scan)))
            .collect();
        let lineage = Lineage {
            inputs: inputs.into_values().collect(),
            refresh: Some(record),
            ..Lineage::default()
        };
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
        self.state_method.include(step.method());
        let committed = self.view.scan_at(&name, result.version.0).await?;
        TableRows::visible(name, committed)
    }
}
