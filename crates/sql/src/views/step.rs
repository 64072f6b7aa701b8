//! One commit of a refresh: incremental if that is possible, and otherwise recomputed, with the reason.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use datafusion::logical_expr::LogicalPlan;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tidegate_change::spec::{OnViolation, ResolvedSpec};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_engine::lineage::Lineage;
use tidegate_query::{Rows, Scan};

use super::appended;
use super::columns::Columns;
use super::incremental::{Attempt, Evaluator, StateTable, Stop};
use super::query::{ViewQuery, definition_digest};
use crate::dml::{Deleted, Derivation, Derived, Unmatched, stored_rows};
use crate::error::MEMORY_HINT;
use crate::plan::Executor;
use crate::sources::TableRows;
use crate::syntax::policy::Policy;
use crate::versions::has_changed_since;

/// The table that a step writes.
#[derive(Debug)]
pub(super) enum Stored {
    State(StateTable),
    View {
        /// The view's lineage when the refresh began.
        previous: Option<Lineage>,
        /// Whether changes pass through all operators above the state.
        is_maintained: bool,
        /// Why its state was recomputed.
        state_reason: Option<String>,
    },
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) view: ViewQuery,
    pub(super) executor: Executor,
    pub(super) plan: LogicalPlan,
    pub(super) columns: Columns,
    pub(super) lineage: Lineage,
    pub(super) stored: Stored,
    /// Whether it continues a streaming table.
    pub(super) may_append: bool,
    /// A reason to recompute that is known in advance.
    pub(super) forced_reason: Option<String>,
    /// Whether it was cancelled because the refresh must be planned again.
    pub(super) is_superseded: AtomicBool,
    /// Why the latest attempt recomputed.
    pub(super) reason: Mutex<Option<String>>,
}

/// A table's lineage if its rows are still the result of the wanted plan at those versions, and otherwise the reason.
pub(super) async fn continued_lineage(
    table: &Scan,
    wanted: &Lineage,
) -> Result<std::result::Result<Lineage, String>> {
    let recorded = Lineage::of(&table.snapshot)?.unwrap_or_default();
    let reason = match recorded.refresh.as_ref().zip(wanted.refresh.as_ref()) {
        None => "it has no recorded input versions",
        Some((last, next)) if last.definition != next.definition => "its definition changed",
        Some((last, next)) if last.plan != next.plan || recorded.has_other_inputs => {
            "its query plan changed"
        }
        Some((last, _)) if has_changed_since(table, last.version).await? => {
            "its rows were changed outside of a refresh"
        }
        Some(_) => return Ok(Ok(recorded)),
    };
    Ok(Err(reason.to_owned()))
}

impl Derivation for Step {
    fn derive<'a>(&'a self, table: &'a Scan) -> BoxFuture<'a, Result<Derived>> {
        Box::pin(async move {
            self.check_not_superseded(table)?;
            let (mut derived, reason) = self.compute(table).await?;
            if matches!(self.stored, Stored::View { .. }) {
                let columns = self.columns.clone();
                let schema = Arc::clone(derived.rows.schema());
                let checked = derived
                    .rows
                    .into_stream()
                    .map(move |rows| columns.check_values(rows?));
                derived.rows = Rows::new(schema, checked);
            }
            if let Some(refresh) = &mut derived.lineage.refresh {
                refresh.recompute_reason.clone_from(&reason);
            }
            *self.reason.lock().unwrap_or_else(PoisonError::into_inner) = reason;
            Ok(derived)
        })
    }
}

impl Step {
    pub(super) fn reason(&self) -> Option<String> {
        self.reason
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// The plan was made before the table was locked, and must not undo a later refresh or definition.
    fn check_not_superseded(&self, table: &Scan) -> Result<()> {
        let Stored::View { previous, .. } = &self.stored else {
            return Ok(());
        };
        let resolved: Option<ResolvedSpec> = table.snapshot.domain(SPEC_DOMAIN)?;
        let is_same = |resolved: ResolvedSpec| {
            definition_digest(&resolved.spec) == definition_digest(&self.view.spec)
                && resolved.spec.has_columns_of(&self.view.spec)
        };
        let concurrent =
            Lineage::of(&table.snapshot)?.filter(|recorded| Some(recorded) != previous.as_ref());
        let is_overtaken = concurrent
            .iter()
            .flat_map(|recorded| &recorded.inputs)
            .any(|read| {
                self.lineage
                    .input(&read.id)
                    .is_none_or(|planned| planned.version < read.version)
            });
        if resolved.is_some_and(is_same) && !is_overtaken {
            return Ok(());
        }
        let message = format!(
            "view {} was refreshed or redefined concurrently",
            self.view.spec.name
        );
        self.is_superseded.store(true, Ordering::Relaxed);
        // After a conflict, the coordinator would run this same plan again.
        Err(Error::new(Code::Cancelled, message))
    }

    /// The next version, and the reason if the view's inputs were read in full.
    async fn compute(&self, table: &Scan) -> Result<(Derived, Option<String>)> {
        if self.may_append
            && let Some(next) = appended::compute(self, table).boxed().await?
        {
            return Ok(next);
        }
        let recorded = match &self.forced_reason {
            Some(reason) => Err(reason.clone()),
            None => continued_lineage(table, &self.lineage).await?,
        };
        let reason = match (recorded, &self.stored) {
            (Err(reason), _) => Some(reason),
            (
                Ok(_),
                Stored::View {
                    is_maintained,
                    state_reason,
                    ..
                },
            ) if !is_maintained || state_reason.is_some() => state_reason.clone(),
            (Ok(recorded), _) => match self.incremental(table, recorded).boxed().await {
                Ok(derived) => return Ok((derived, None)),
                Err(Stop::Recompute(reason)) => Some(reason),
                Err(Stop::Failed(error)) => return Err(error),
            },
        };
        Ok((self.recompute(table).boxed().await?, reason))
    }

    async fn incremental(&self, table: &Scan, recorded: Lineage) -> Attempt<Derived> {
        let spec = &self.view.spec;
        let evaluator = Evaluator::new(&self.executor, recorded, Policy::of(spec) == Policy::Auto);
        let table = TableRows::visible(spec.name.clone(), table.clone())?;
        let (change, drops_rows) = match &self.stored {
            Stored::State(state) => (state.change(&evaluator, &table).boxed().await?, false),
            Stored::View { .. } => {
                let drops_rows = spec
                    .expectations
                    .iter()
                    .any(|rule| rule.on_violation == OnViolation::Drop);
                (
                    evaluator.change(&self.plan).await?.consolidated()?,
                    drops_rows,
                )
            }
        };
        let removed = stored_rows(&table.columns, &change.removed)?;
        let ids = evaluator.row_ids(&table, &removed).await?;
        if ids.len() < removed.num_rows() as u64 && !drops_rows {
            return Err(Stop::Recompute("a row to remove was not found".to_owned()));
        }
        Ok(Derived {
            rows: evaluator.into_rows(change.added),
            deleted: Deleted::Rows(ids),
            lineage: self.lineage.clone(),
        })
    }

    pub(super) async fn recompute(&self, table: &Scan) -> Result<Derived> {
        let stored = Unmatched::read(&self.executor.state, table).await?;
        // A stream that reads the table would stop at rows that are written again.
        if self.view.stored.is_streaming && !stored.overflow.is_empty() {
            let message =
                "the stored rows of the streaming table exceed the statement's memory limit";
            return Err(Error::new(Code::ResourceExhausted, message).with_hint(MEMORY_HINT));
        }
        let mut rows = if self.lineage.has_other_inputs {
            // Some of those inputs can be read only once, so each attempt opens them.
            let planned = self.view.plan(&self.lineage.inputs).await?;
            planned
                .executor
                .execute_optimized(planned.strategy.plan)
                .await?
        } else {
            self.executor.execute_optimized(self.plan.clone()).await?
        };
        if let Stored::State(state) = &self.stored {
            let state = state.clone();
            rows = Rows::new(
                state.columns(),
                rows.into_stream().map(move |batch| state.encode(&batch?)),
            );
        }
        Ok(Derived {
            rows,
            deleted: Deleted::Unmatched(stored),
            lineage: self.lineage.clone(),
        })
    }
}
