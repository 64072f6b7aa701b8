//! Runs plans.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use datafusion::optimizer::Optimizer;
use datafusion::physical_plan::displayable;
use datafusion::sql::sqlparser::ast;
use futures::StreamExt;
use futures::future::BoxFuture;
use serde_json::json;
use tidegate_change::variant::{relabel_all, stored_schema};
use tidegate_change::{Error, Result};
use tidegate_query::Rows;

use super::Planner;
use super::columns::unique;
use super::comparisons::RowOrder;
use super::size;
use super::streams::outside_of_flow;
use crate::corrections::{correct_optimized, physical_plan};
use crate::error::{from_arrow, from_datafusion};
use crate::execution::aside;
use crate::functions::{convert, sql_type};
use crate::outcome::rows_of;
use crate::repetition;
use crate::subqueries::split_exclusion;
use crate::tuning::tune;

/// What running the plans of one statement needs.
#[derive(Clone, Debug)]
pub(crate) struct Executor {
    pub(crate) state: Box<SessionState>,
    is_restartable: bool,
}

impl Executor {
    /// A plan after type coercion and the rules of an optimizer.
    pub(crate) fn optimize(
        &self,
        plan: &LogicalPlan,
        optimizer: &Optimizer,
    ) -> Result<LogicalPlan> {
        size::check(plan)?;
        let optimized = aside(|| {
            let analyzer = self.state.analyzer();
            let plan =
                analyzer.execute_and_check(plan.clone(), self.state.config_options(), |_, _| {})?;
            optimizer.optimize(plan, &*self.state, |_, _| {})
        });
        optimized.map_err(from_datafusion)
    }

    /// Runs a result of [`Self::optimize`], in which operators may have been replaced by ones with nullable columns.
    pub(crate) fn execute_optimized(&self, plan: LogicalPlan) -> BoxFuture<'_, Result<Rows>> {
        Box::pin(async move {
            let plan = runnable(plan).map_err(from_datafusion)?;
            repetition::execute(self.state.clone(), plan, self.is_restartable).await
        })
    }

    /// As [`Planner::execute`].
    pub(crate) async fn execute(&self, plan: &LogicalPlan) -> Result<Rows> {
        let rewritten = optimized(&self.state, plan)?;
        let state = self.state.clone();
        Box::pin(repetition::execute(state, rewritten, self.is_restartable)).await
    }
}

impl Planner<'_> {
    /// The rows of a plan, with DataFusion's names and types.
    pub(crate) async fn execute(&self, plan: &LogicalPlan) -> Result<Rows> {
        self.executor()?.execute(plan).await
    }

    /// Runs plans of this statement, also after the planner is dropped.
    pub(crate) fn executor(&self) -> Result<Executor> {
        if self.streams.source.is_some() && self.streams.input.is_none() {
            return Err(outside_of_flow());
        }
        Ok(self.unchecked_executor())
    }

    fn unchecked_executor(&self) -> Executor {
        // A stream can be read only once, and a view with expectations counts every row that is read.
        let streams = &self.streams;
        Executor {
            state: self.state.clone(),
            is_restartable: streams.source.is_none()
                && streams.input.is_none()
                && streams.tested.is_empty(),
        }
    }

    /// The plan with its final types: those of `UNION` and `CASE` are only known after type coercion.
    pub(crate) fn coerced(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        size::check(&plan)?;
        let analyzer = self.state.analyzer();
        aside(|| analyzer.execute_and_check(plan, self.state.config_options(), |_, _| {}))
            .map_err(from_datafusion)
    }

    /// The columns that users see: unique names in their original spelling, and the types that tables can declare.
    pub(crate) fn result_schema(&self, plan: &LogicalPlan) -> Result<SchemaRef> {
        let (plan, mut taken) = (self.coerced(plan.clone())?, HashSet::new());
        let fields = plan.schema().fields().iter().map(|field| {
            let name = self
                .spellings
                .get(field.name())
                .unwrap_or_else(|| field.name());
            Field::new(unique(name, &mut taken), sql_type(field.data_type()), true)
        });
        Ok(Arc::new(Schema::new(fields.collect::<Vec<_>>())))
    }

    /// The rows that users see. Variants are JSON text.
    pub(crate) async fn result(&self, plan: LogicalPlan) -> Result<Rows> {
        let typed = self.result_schema(&plan)?;
        // A flow warns when it is defined, and not in each batch.
        if self.streams.input.is_none() {
            self.warn_of_comparisons(&plan, RowOrder::Used)?;
        }
        let schema = stored_schema(&typed);
        let own = Arc::clone(&schema);
        let batches = self.execute(&plan).await?.into_stream().map(move |batch| {
            let batch = batch?;
            let columns = batch
                .columns()
                .iter()
                .zip(typed.fields())
                .map(|(column, field)| convert(column, field.data_type(), false));
            let columns = columns.collect::<Result<Vec<_>, _>>().map_err(from_arrow)?;
            relabel_all(&own, &columns, batch.num_rows()).map_err(from_arrow)
        });
        Ok(Rows::new(schema, batches))
    }

    pub(crate) async fn explain(&self, plan: &LogicalPlan) -> Result<Rows> {
        let plan = optimized(&self.state, plan)?;
        let physical = physical_plan(&self.state, &plan).await;
        let text = displayable(physical.map_err(from_datafusion)?.as_ref())
            .indent(false)
            .to_string();
        rows_of(
            &[("plan", DataType::Utf8)],
            &text.lines().map(|line| json!([line])).collect::<Vec<_>>(),
        )
    }

    /// Evaluates an expression without columns.
    pub(super) async fn constant(&mut self, expression: ast::Expr) -> Result<ScalarValue> {
        let value = self
            .parsed_expression(expression, &DFSchema::empty())
            .await?;
        if let Some(literal) = value.as_literal() {
            return Ok(literal.clone());
        }
        let plan = LogicalPlanBuilder::empty(true)
            .project([value])
            .and_then(LogicalPlanBuilder::build);
        let row = self
            .unchecked_executor()
            .execute(&plan.map_err(from_datafusion)?)
            .await?
            .next_batch()
            .await?;
        let row = row.ok_or_else(|| Error::internal("a constant has no value"))?;
        ScalarValue::try_from_array(row.column(0), 0).map_err(from_datafusion)
    }
}

pub(super) fn optimized(state: &SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
    size::check(plan)?;
    let optimized = aside(|| state.optimize(plan).and_then(runnable));
    optimized.map_err(from_datafusion)
}

/// An optimized plan with the changes that must not affect the state of a view.
fn runnable(plan: LogicalPlan) -> datafusion::common::Result<LogicalPlan> {
    let plan = plan.transform_up_with_subqueries(split_exclusion)?.data;
    correct_optimized(tune(plan)?)
}
