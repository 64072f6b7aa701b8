//! Runs plans so that large or repeated values cannot exhaust memory.
//!
//! DataFusion sizes batches by rows, and its memory pool does not count them. A join, a generator, a window function
//! or a constant can copy one large value into every row of a batch. Such operators get a `watch` on their input,
//! which predicts the copies (`joins`, `generators`, `constants`), or they count what they produce (`windows`).
//!
//! A plan that has returned no rows yet starts again with fewer rows per batch. Otherwise it fails if the copies
//! exceed the `budget`. Stored values only need `collecting`.
//!
//! The operators that multiply rows can also run for long, so they get `stops`.

mod budget;
mod collecting;
mod constants;
mod generators;
mod joins;
mod lambdas;
mod sizes;
mod stops;
mod watch;
mod window_functions;
mod windows;

use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::Result as PlanResult;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    SendableRecordBatchStream, execute_stream, replace_children_if_necessary,
};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::Result;
use tidegate_query::Rows;

use crate::corrections::physical_plan;
use crate::error::from_datafusion;
use crate::execution::EndSignal;
use crate::spilling::{spilling_join, with_declared_schema};
use budget::{Budget, Growth};
use constants::Constants;
use joins::Join;
use watch::{Plan, metered};

/// One execution of a plan.
struct Run {
    state: Box<SessionState>,
    plan: LogicalPlan,
    budget: Arc<Budget>,
    batches: SendableRecordBatchStream,
    signal: EndSignal,
}

/// The rows of an optimized plan. It is restartable if all its relations can be read again.
pub(crate) async fn execute(
    state: Box<SessionState>,
    plan: LogicalPlan,
    is_restartable: bool,
) -> Result<Rows> {
    let run = Run::start(state, plan, is_restartable).await;
    let run = run.map_err(from_datafusion)?;
    let schema = run.batches.schema();
    let batches = stream::try_unfold(run, Run::next).map_err(from_datafusion);
    Ok(Rows::new(schema, batches))
}

impl Run {
    fn start(
        state: Box<SessionState>,
        plan: LogicalPlan,
        is_restartable: bool,
    ) -> BoxFuture<'static, PlanResult<Self>> {
        Box::pin(async move {
            let budget = Arc::new(Budget::of(&state, is_restartable));
            let counted = window_functions::counted(plan.clone(), &budget)?;
            let restricted = lambdas::planning_state(&state, &counted)?;
            let planning: &SessionState = restricted.as_ref().unwrap_or(&state);
            let physical = physical_plan(planning, &counted).await?;
            let physical = physical.transform_up(|node| {
                let watched = stops::stoppable(node, &budget, |node| watched(node, &budget));
                watched.map(Transformed::yes)
            })?;
            Ok(Self {
                batches: execute_stream(physical.data, state.task_ctx())?,
                signal: EndSignal(Arc::clone(&budget.has_ended)),
                state,
                plan,
                budget,
            })
        })
    }

    fn next(mut self) -> BoxFuture<'static, PlanResult<Option<(RecordBatch, Self)>>> {
        Box::pin(async move {
            loop {
                let next = self.batches.next().await.transpose();
                if matches!(&next, Ok(Some(batch)) if batch.num_rows() == 0) {
                    continue;
                }
                let Some(rows) = self.budget.take_restart() else {
                    return Ok(next?.map(|batch| (batch, self)));
                };
                drop((next, self.batches, self.signal));
                let config = self.state.config_mut();
                *config = config.clone().with_batch_size(rows);
                self = Self::start(self.state, self.plan, true).await?;
            }
        })
    }
}

/// An operator with the checks that it needs.
fn watched(node: Plan, budget: &Arc<Budget>) -> PlanResult<Plan> {
    let shared = Arc::clone(budget);
    if let Some(join) = spilling_join(&node, move |join| watched_join(join, &shared))? {
        return Ok(join);
    }
    if Join::of(&node).is_some() {
        return watched_join(node, budget);
    }
    let constants = Constants::of(node.as_ref())?;
    let mut inputs: Vec<_> = node.children().into_iter().cloned().collect();
    let Some(input) = inputs.first_mut() else {
        let columns = sizes::variable_columns(&node.schema());
        return Ok(metered(
            with_declared_schema(node),
            columns,
            Growth::Stored,
            budget,
        ));
    };
    if node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>() {
        return windows::watched(node, Arc::clone(input), constants, budget);
    }
    let growth = match constants.is_empty() {
        true => Growth::Stored,
        false => Growth::Copied,
    };
    *input = match node.downcast_ref::<UnnestExec>() {
        Some(unnest) => generators::watched(unnest, budget),
        None => constants.sliced(Arc::clone(input)),
    };
    let computed = node.downcast_ref::<ProjectionExec>();
    let computed = computed.map(sizes::computed_columns).unwrap_or_default();
    let node = replace_children_if_necessary(node, inputs)?;
    let node = collecting::collecting_by_bytes(node, budget.batch_rows)?;
    Ok(metered(node, computed, growth, budget))
}

/// A join with the checks that it needs. Any other operator stays as it is.
fn watched_join(node: Plan, budget: &Arc<Budget>) -> PlanResult<Plan> {
    let Some(join) = Join::of(&node) else {
        return Ok(node);
    };
    let inputs = join.watched(Constants::of(node.as_ref())?, budget);
    replace_children_if_necessary(node, inputs)
}
