//! One commit of a refresh: incremental if that is possible, and otherwise recomputed, with the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use datafusion::logical_expr::LogicalPlan;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use roaring::RoaringTreemap;
use tidegate_change::spec::{OnViolation, ResolvedSpec};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_engine::lineage::{Lineage, STATE_PREFIX};
use tidegate_query::{Rows, Scan};

use super::appended;
use super::columns::Columns;
use super::incremental::{Attempt, Evaluator, ReadBudget, StateTable, Stop};
use super::query::{ViewQuery, definition_digest, scan_table};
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
        previous: Option<Box<Lineage>>,
        /// Whether changes pass through all operators above the state.
        is_maintained: bool,
        /// Whether it had already read these versions of its tables when the refresh began.
        has_same_tables: bool,
        state_method: Method,
    },
}

/// How the rows of a table were computed.
#[derive(Clone, Debug, Default)]
pub(super) struct Method {
    /// Why they were recomputed.
    pub(super) reason: Option<String>,
    /// Otherwise, the inputs that were still scanned in full.
    pub(super) scanned: BTreeSet<String>,
    /// Whether nothing was computed, because nothing that the plan reads has changed.
    pub(super) kept_rows: bool,
}

impl Method {
    /// Adds a later step. The first reason counts.
    pub(super) fn include(&mut self, later: Self) {
        self.reason = self.reason.take().or(later.reason);
        self.scanned.extend(later.scanned);
    }
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) view: ViewQuery,
    pub(super) executor: Executor,
    pub(super) plan: LogicalPlan,
    pub(super) columns: Columns,
    pub(super) lineage: Lineage,
    pub(super) stored: Stored,
    /// The state tables of the earlier steps, by name.
    pub(super) state_tables: BTreeMap<String, StateTable>,
    /// The inputs that the operators above the state read whenever they run.
    pub(super) unmaintained_inputs: BTreeSet<String>,
    /// Whether it continues a streaming table.
    pub(super) may_append: bool,
    /// A reason to recompute that is known in advance.
    pub(super) forced_reason: Option<String>,
    /// Whether it was cancelled because the refresh must be planned again.
    pub(super) is_superseded: AtomicBool,
    /// How the latest attempt computed its rows.
    pub(super) method: Mutex<Method>,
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
        Some((last, _)) if !last.has_reliable_digest() => "an earlier release computed it",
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
            self.check_not_superseded(table).await?;
            let mut method = match &self.stored {
                Stored::View { state_method, .. } => state_method.clone(),
                Stored::State(_) => Method::default(),
            };
            let mut derived = self.compute(table, &mut method).await?;
            if method.reason.is_some() {
                method.scanned.clear();
            }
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
                refresh.recompute_reason.clone_from(&method.reason);
                refresh.scanned.clone_from(&method.scanned);
            }
            *self.method.lock().unwrap_or_else(PoisonError::into_inner) = method;
            Ok(derived)
        })
    }
}

impl Step {
    pub(super) fn method(&self) -> Method {
        self.method
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// The plan was made before the table was locked, and must not undo a later refresh or definition.
    async fn check_not_superseded(&self, table: &Scan) -> Result<()> {
        let Stored::View { previous, .. } = &self.stored else {
            return Ok(());
        };
        // A replacement is given an empty table, while the old one is locked.
        let table = match &self.view.replaced {
            Some(old) => scan_table(&self.view.context, &old.name, None).await?,
            None => table.clone(),
        };
        let resolved: Option<ResolvedSpec> = table.snapshot.domain(SPEC_DOMAIN)?;
        let is_same = |resolved: ResolvedSpec| match &self.view.replaced {
            Some(old) => resolved.spec == *old,
            None => {
                definition_digest(&resolved.spec) == definition_digest(&self.view.spec)
                    && resolved.spec.has_columns_of(&self.view.spec)
            }
        };
        let concurrent =
            Lineage::of(&table.snapshot)?.filter(|recorded| Some(recorded) != previous.as_deref());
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

    /// The next version. `method` starts as that of the state below.
    async fn compute(&self, table: &Scan, method: &mut Method) -> Result<Derived> {
        if self.may_append
            && let Some((derived, reason)) = appended::compute(self, table).boxed().await?
        {
            method.reason = reason;
            return Ok(derived);
        }
        let (is_maintained, has_same_tables) = match self.stored {
            Stored::View {
                is_maintained,
                has_same_tables,
                ..
            } => (is_maintained, has_same_tables),
            Stored::State(_) => (true, false),
        };
        method.reason = self.forced_reason.clone().or_else(|| method.reason.take());
        if !self.lineage.has_other_inputs && (self.forced_reason.is_none() || has_same_tables) {
            match continued_lineage(table, &self.lineage).await? {
                Err(reason) => method.reason = Some(reason),
                Ok(recorded) if self.reads_same_rows(&recorded).await? => {
                    method.kept_rows = true;
                    return Ok(Derived {
                        rows: Rows::new(Arc::clone(self.plan.schema().inner()), stream::empty()),
                        deleted: Deleted::Rows(RoaringTreemap::new()),
                        lineage: self.lineage.clone(),
                    });
                }
                Ok(_) if !is_maintained || method.reason.is_some() => {}
                Ok(recorded) => match self.incremental(table, recorded, method).boxed().await {
                    Ok(derived) => return Ok(derived),
                    Err(Stop::Recompute(reason)) => method.reason = Some(reason),
                    Err(Stop::Failed(error)) => return Err(error),
                },
            }
        }
        method
            .scanned
            .extend(self.unmaintained_inputs.iter().cloned());
        self.recompute(table).boxed().await
    }

    /// Whether the plan's tables have the rows that they had. An input can also change through its columns, so only a
    /// state table may have a later version.
    async fn reads_same_rows(&self, recorded: &Lineage) -> Result<bool> {
        for TableRows { name, scan, .. } in TableRows::all_in(&self.plan)? {
            let Some(read) = recorded.input(&scan.snapshot.metadata.id) else {
                return Ok(false);
            };
            let version = scan.snapshot.version.0;
            let is_later_state = read.version < version && name.starts_with(STATE_PREFIX);
            if read.version != version
                && (!is_later_state || has_changed_since(&scan, read.version).await?)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn incremental(
        &self,
        table: &Scan,
        recorded: Lineage,
        method: &mut Method,
    ) -> Attempt<Derived> {
        let spec = &self.view.spec;
        let budget = if Policy::of(spec) == Policy::Auto {
            ReadBudget::of_recomputing(&self.plan, table)?
        } else {
            ReadBudget::default()
        };
        let evaluator = Evaluator::new(&self.executor, recorded, budget, self.state_tables.clone());
        let name = match self.stored {
            Stored::State(_) => format!("{STATE_PREFIX}{}", spec.name),
            Stored::View { .. } => spec.name.clone(),
        };
        let table = TableRows::visible(name, table.clone())?;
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
        method.scanned.extend(evaluator.scanned());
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
        let mut rows = if self.lineage.has_other_inputs && self.lineage.state.is_empty() {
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
