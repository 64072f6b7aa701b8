//! Carries the source's order through a query, so that its result can break ties as its input would (R-T7).
//!
//! The order is a hidden column of the streamed relation. It is added to a finished plan, after `*` and natural joins have been
//! resolved, so no query can see it. Nothing is sorted.
//!
//! - A filter, a projection, a view, a window and `UNION ALL` keep it.
//! - A join and a generator give each copy of a row that row's number, so the copies have no order among themselves.
//! - `DISTINCT` keeps the least number.
//! - An aggregate has none.

use std::sync::Arc;

use datafusion::common::{DFSchema, Result as PlanResult, ScalarValue};
use datafusion::datasource::source_as_provider;
use datafusion::functions_aggregate::expr_fn::min;
use datafusion::logical_expr::{
    Distinct, DistinctOn, Expr, JoinType, LogicalPlan, LogicalPlanBuilder, Projection, TableScan,
    Union, lit,
};
use tidegate_change::Result;
use tidegate_change::hidden::ORDER;

use super::new_rows::with_inputs;
use crate::error::from_datafusion;
use crate::plan::Planner;
use crate::plan::incremental::scans;
use crate::plan::relations::Provider;
use crate::sources::{StreamedRows, TableRows, scan_of, with_order};

/// The columns of a plan without its order, and that order, which is NULL if it has none.
pub(in crate::plan) fn split_order(plan: &LogicalPlan) -> (Vec<Expr>, Expr) {
    let (mut order, columns): (Vec<_>, Vec<_>) = plan
        .schema()
        .columns()
        .into_iter()
        .partition(|column| column.name == ORDER);
    let order = order
        .pop()
        .map_or_else(|| lit(ScalarValue::Int64(None)), Expr::Column);
    (
        columns.into_iter().map(Expr::Column).collect(),
        order.alias(ORDER),
    )
}

fn with_order_last(plan: LogicalPlan) -> PlanResult<LogicalPlan> {
    let (mut columns, order) = split_order(&plan);
    columns.push(order);
    LogicalPlanBuilder::from(plan).project(columns)?.build()
}

/// The same operator over numbered inputs. None if its rows have no order.
fn carry(node: LogicalPlan) -> PlanResult<Option<LogicalPlan>> {
    Ok(Some(match node {
        LogicalPlan::Projection(mut projection) => {
            projection.expr.push(split_order(&projection.input).1);
            LogicalPlan::Projection(Projection::try_new(projection.expr, projection.input)?)
        }
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let (columns, order) = split_order(&input);
            LogicalPlanBuilder::from(input)
                .aggregate(columns, [min(order.unalias()).alias(ORDER)])?
                .build()?
        }
        LogicalPlan::Distinct(Distinct::On(mut first)) => {
            first.select_expr.push(split_order(&first.input).1);
            let first = DistinctOn::try_new(
                first.on_expr,
                first.select_expr,
                first.sort_expr,
                first.input,
            )?;
            LogicalPlan::Distinct(Distinct::On(first))
        }
        LogicalPlan::Union(Union { inputs, schema }) => {
            let inputs = inputs
                .into_iter()
                .map(|input| with_order_last(Arc::unwrap_or_clone(input)).map(Arc::new));
            let order = DFSchema::try_from(with_order(&arrow::datatypes::Schema::empty()))?;
            LogicalPlan::Union(Union {
                inputs: inputs.collect::<PlanResult<_>>()?,
                schema: Arc::new(schema.join(&order)?),
            })
        }
        LogicalPlan::Filter(_)
        | LogicalPlan::Join(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Unnest(_)
        | LogicalPlan::Window(_) => node.recompute_schema()?,
        _ => return Ok(None),
    }))
}

impl Planner<'_> {
    /// The plan with the source's order as its last column, or None if its rows have no order.
    ///
    /// The source is the batch of a transform. Without a batch, it is the first relation that has an order.
    pub(crate) fn with_order(&mut self, plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
        let numbered = self.numbered(plan)?;
        numbered
            .map(with_order_last)
            .transpose()
            .map_err(from_datafusion)
    }

    fn numbered(&mut self, plan: &LogicalPlan) -> Result<Option<LogicalPlan>> {
        if let LogicalPlan::TableScan(scan) = plan {
            return self.numbered_scan(scan);
        }
        let mut inputs = Vec::new();
        for input in plan.inputs() {
            inputs.push(self.numbered(input)?);
        }
        if let (LogicalPlan::Join(join), [left, right]) = (plan, &mut inputs[..]) {
            let prefers_right = matches!(
                join.join_type,
                JoinType::Right | JoinType::RightSemi | JoinType::RightAnti
            );
            let hides_right = matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti);
            match (prefers_right, hides_right || left.is_some()) {
                (true, _) => *left = None,
                (false, true) => *right = None,
                (false, false) => {}
            }
        }

        // The numbers of different relations cannot be compared.
        if inputs.iter().flatten().count() != 1 {
            return Ok(None);
        }
        carry(with_inputs(plan, inputs)?).map_err(from_datafusion)
    }

    fn numbered_scan(&mut self, scan: &TableScan) -> Result<Option<LogicalPlan>> {
        let relation = |rows: Provider| {
            scan_of(scan.table_name.clone(), rows)?
                .build()
                .map_err(from_datafusion)
        };
        if let Some(view) = self.streams.view(scan) {
            let Some(query) = self.with_order(&view)? else {
                return Ok(None);
            };
            if let Some(rows) = self.tested_with_order(scan, &query)? {
                return relation(Arc::new(rows)).map(Some);
            }
            let (columns, order) = split_order(&query);
            let named = columns.into_iter().zip(scan.projected_schema.fields());
            let named = named
                .map(|(column, field)| column.alias(field.name()))
                .chain([order]);
            let rows = LogicalPlanBuilder::from(query).project(named);
            return rows
                .and_then(|rows| rows.alias(scan.table_name.clone())?.build())
                .map(Some)
                .map_err(from_datafusion);
        }

        if self.streams.input.is_some()
            && !self.streams.batch().is_some_and(|batch| scans(scan, batch))
        {
            return Ok(None);
        }
        let provider = source_as_provider(&scan.source).ok();
        let streamed =
            provider.and_then(|rows| rows.downcast_ref::<StreamedRows>()?.with_numbers());
        match (
            streamed,
            TableRows::of(scan).and_then(TableRows::with_numbers),
        ) {
            (Some(rows), _) => relation(Arc::new(rows)).map(Some),
            (None, Some(rows)) => relation(Arc::new(rows)).map(Some),
            (None, None) => Ok(None),
        }
    }
}
