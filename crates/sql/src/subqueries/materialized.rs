//! Evaluates a plan once for all its uses, if two evaluations could return different rows.
//!
//! DataFusion copies a CTE into each place that uses it. With `WITH k AS (SELECT uuid() AS u FROM t)`, the two sides of
//! `k JOIN k USING (u)` would then not match. The same holds for the outer rows of a subquery and their keys.
//!
//! Only the analyzer shares rows, so lineage and the checks of streams still see every table where it is used.

use std::sync::{Arc, Mutex, PoisonError};

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Result, TableReference};
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, MaterializedCte,
    MaterializedCteId, MaterializedCtePlan, MaterializedCteScan, TableSource, TableType,
};
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::{OptimizerContext, OptimizerRule};

use super::operators::size_of;
use super::references::{has_term, is_correlated};
use crate::corrections::any_node;

/// Starts the alias that identifies the copies of a volatile CTE.
const SHARED_CTE: &str = "__tidegate_shared_";
/// A plan with more operators is shared too. Each subquery in a chain of lateral joins would otherwise double it.
const COPIED_OPERATORS_MAX: usize = 400;
/// The aggregates whose results do not depend on the order of their input, unless they are floats.
const EXACT_AGGREGATES: [&str; 3] = ["count", "sum", "avg"];
/// The aggregates whose results never do.
const SELECTING_AGGREGATES: [&str; 4] = ["min", "max", "bool_and", "bool_or"];

/// Rows that are computed once, and spill to disk if they must.
#[derive(Clone)]
pub(crate) struct SharedRows(MaterializedCteScan);

impl SharedRows {
    pub(crate) fn new(body: &LogicalPlan) -> Self {
        let schema = Arc::clone(body.schema());
        Self(MaterializedCteScan::new(
            MaterializedCteId::next(),
            "shared",
            schema,
        ))
    }

    pub(crate) fn scan(&self) -> LogicalPlan {
        LogicalPlan::MaterializedCte(MaterializedCtePlan::Scan(self.0.clone()))
    }

    /// Computes the rows for the scans in a plan.
    pub(crate) fn around(self, body: LogicalPlan, plan: LogicalPlan) -> Result<LogicalPlan> {
        let shared =
            MaterializedCte::try_new(self.0.id, self.0.name, Arc::new(body), Arc::new(plan));
        Ok(LogicalPlan::MaterializedCte(MaterializedCtePlan::Cte(
            shared?,
        )))
    }
}

/// Whether a plan is small, and returns the same rows each time.
pub(super) fn can_be_copied(plan: &LogicalPlan) -> Result<bool> {
    if size_of(plan)? > COPIED_OPERATORS_MAX {
        return Ok(false);
    }
    if !any_node(plan, may_vary)? {
        return Ok(true);
    }

    // A column that varies does no harm if nothing uses it.
    let pruned = OptimizeProjections::new().rewrite(plan.clone(), &OptimizerContext::new());
    Ok(!any_node(&pruned?.data, may_vary)?)
}

fn is_volatile(node: &LogicalPlan) -> bool {
    node.expressions().iter().any(Expr::is_volatile)
}

fn may_vary(node: &LogicalPlan) -> bool {
    match node {
        // A stream can be read only once.
        LogicalPlan::TableScan(scan) => scan.source.table_type() != TableType::Base,
        // These choose among ties.
        LogicalPlan::Limit(_) | LogicalPlan::Window(_) | LogicalPlan::Distinct(Distinct::On(_)) => {
            true
        }
        LogicalPlan::Aggregate(aggregate) => {
            let varies = |term: &Expr| {
                let Expr::AggregateFunction(call) = term else {
                    return false;
                };
                let result = term.get_type(aggregate.input.schema());
                let is_exact = EXACT_AGGREGATES.contains(&call.func.name())
                    && result.is_ok_and(|result| !result.is_floating());
                !is_exact && !SELECTING_AGGREGATES.contains(&call.func.name())
            };
            is_volatile(node)
                || aggregate
                    .aggr_expr
                    .iter()
                    .any(|call| has_term(call, varies))
        }
        other => is_volatile(other),
    }
}

/// Marks the uses of volatile CTEs while one query is planned.
#[derive(Debug, Default)]
pub(crate) struct SharedCtes(Mutex<Vec<(Arc<LogicalPlan>, String)>>);

impl SharedCtes {
    /// The plan for one use of a CTE, if it is volatile. All uses have the same body in memory.
    pub(crate) fn mark(&self, cte: &LogicalPlan) -> Result<Option<LogicalPlan>> {
        let LogicalPlan::SubqueryAlias(named) = cte else {
            return Ok(None);
        };
        if !any_node(cte, is_volatile)? {
            return Ok(None);
        }

        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let found = known
            .iter()
            .find(|(body, _)| Arc::ptr_eq(body, &named.input));
        let mark = match found {
            Some((_, mark)) => mark.clone(),
            None => {
                let mark = format!("{SHARED_CTE}{}", MaterializedCteId::next());
                known.push((Arc::clone(&named.input), mark.clone()));
                mark
            }
        };
        let marked =
            LogicalPlanBuilder::from(Arc::clone(&named.input)).alias(TableReference::bare(mark))?;
        marked.alias(named.alias.clone())?.build().map(Some)
    }
}

/// Whether a node is one use of a volatile CTE.
fn is_shared_cte(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::SubqueryAlias(named) if named.alias.table().starts_with(SHARED_CTE))
}

/// Computes each volatile CTE that is used more than once at the root of the plan.
pub(super) fn materialize_ctes(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut uses = Vec::new();
    plan.apply_with_subqueries(|node| {
        if is_shared_cte(node) && !is_correlated(node)? {
            uses.push(node.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    // A streaming table reads other versions of its streams in some copies, which therefore stay apart.
    let is_copy = |node: &LogicalPlan, cte: &LogicalPlan| {
        is_shared_cte(node) && node == cte && has_same_sources(node, cte)
    };
    let is_repeated =
        |cte: &&LogicalPlan| uses.iter().filter(|node| is_copy(node, cte)).count() > 1;
    let Some(body) = uses.iter().find(is_repeated) else {
        return Ok(plan);
    };

    let shared = SharedRows::new(body);
    let plan = plan.transform_down_with_subqueries(|node| {
        Ok(if is_copy(&node, body) {
            Transformed::yes(shared.scan())
        } else {
            Transformed::no(node)
        })
    })?;
    // A CTE that this one uses is wrapped around it next.
    materialize_ctes(shared.around(body.clone(), plan.data)?)
}

fn has_same_sources(left: &LogicalPlan, right: &LogicalPlan) -> bool {
    let sources = |plan: &LogicalPlan| {
        let mut sources = Vec::<Arc<dyn TableSource>>::new();
        let visited = plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(scan) = node {
                sources.push(Arc::clone(&scan.source));
            }
            Ok(TreeNodeRecursion::Continue)
        });
        visited.map(|_| sources)
    };
    matches!((sources(left), sources(right)), (Ok(left), Ok(right))
        if left.iter().zip(&right).all(|(left, right)| Arc::ptr_eq(left, right)))
}
