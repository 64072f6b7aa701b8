//! DataFusion rejects `DISTINCT` in an aggregate function of two values:
//!
//! ```sql
//! SELECT corr(DISTINCT x, y) FROM VALUES (1, 1), (2, 3), (2, 3), (3, 2) t (x, y)
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::config::ConfigOptions;
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, Expr, ExprFunctionExt, LogicalPlan, Window, ident, lit};
use datafusion::optimizer::AnalyzerRule;

use super::any_node;

/// Numbers the equal pairs of each group, and gives the function only the first.
#[derive(Debug)]
pub(crate) struct DistinctPairs;

impl AnalyzerRule for DistinctPairs {
    fn name(&self) -> &str {
        "distinct_pairs"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        if !any_node(&plan, has_distinct_pairs)? {
            return Ok(plan);
        }
        let rewritten = plan.transform_up_with_subqueries(|node| match &node {
            LogicalPlan::Aggregate(aggregate) if has_distinct_pairs(&node) => {
                keep_first_pairs(aggregate).map(Transformed::yes)
            }
            _ => Ok(Transformed::no(node)),
        });
        Ok(rewritten?.data)
    }
}

fn is_distinct_pair(term: &Expr) -> bool {
    matches!(term, Expr::AggregateFunction(call) if call.params.distinct
        && ["corr", "covar_", "regr_"].iter().any(|start| call.func.name().starts_with(start)))
}

/// With grouping sets, a row can be the first in one set and not in another. DataFusion's error then stays.
fn has_distinct_pairs(node: &LogicalPlan) -> bool {
    let LogicalPlan::Aggregate(aggregate) = node else {
        return false;
    };
    let has_pair = |call: &Expr| matches!(call.exists(|term| Ok(is_distinct_pair(term))), Ok(true));
    !matches!(aggregate.group_expr.as_slice(), [Expr::GroupingSet(_)])
        && aggregate.aggr_expr.iter().any(has_pair)
}

fn keep_first_pairs(node: &Aggregate) -> Result<LogicalPlan> {
    let mut input = Arc::clone(&node.input);
    let mut filter_call = |term: Expr| match (is_distinct_pair(&term), term) {
        (true, Expr::AggregateFunction(mut call)) => {
            let filter = call.params.filter.take().map(|filter| *filter);
            let equal = node
                .group_expr
                .iter()
                .chain(&call.params.args)
                .chain(&filter);
            let name = format!("__tidegate_pair_{}", input.schema().fields().len());
            let position = row_number()
                .partition_by(equal.cloned().collect())
                .build()?;
            let numbered = Window::try_new(vec![position.alias(&name)], Arc::clone(&input))?;
            input = Arc::new(LogicalPlan::Window(numbered));

            let is_first = ident(name).eq(lit(1_u64));
            call.params.filter = Some(Box::new(filter.into_iter().fold(is_first, Expr::and)));
            call.params.distinct = false;
            Ok(Transformed::yes(Expr::AggregateFunction(call)))
        }
        (_, other) => Ok(Transformed::no(other)),
    };

    let mut calls = Vec::new();
    for call in &node.aggr_expr {
        let name = NamePreserver::new_for_projection().save(call);
        calls.push(name.restore(call.clone().transform_up(&mut filter_call)?.data));
    }
    Aggregate::try_new(input, node.group_expr.clone(), calls).map(LogicalPlan::Aggregate)
}
