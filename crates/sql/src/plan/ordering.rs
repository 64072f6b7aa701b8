//! Rejects sort keys that have no order. DataFusion would sort variants by their text.

use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, SortExpr};
use tidegate_change::Result;
use tidegate_change::variant::{UNORDERED, has_variant};

use crate::error::from_datafusion;

pub(super) fn check(plan: &LogicalPlan) -> Result<()> {
    let check_keys = |keys: &[SortExpr], input: &LogicalPlan| {
        // The analyzer reports a key without a type.
        let mut types = keys
            .iter()
            .flat_map(|key| key.expr.get_type(input.schema()));
        match types.any(|own| has_variant(&own)) {
            true => plan_err!("{UNORDERED}"),
            false => Ok(TreeNodeRecursion::Continue),
        }
    };
    let visited = plan.apply_with_subqueries(|node| match node {
        LogicalPlan::Sort(sort) => check_keys(&sort.expr, &sort.input),
        LogicalPlan::Window(window) => node.apply_expressions(|expression| {
            expression.apply(|part| match part {
                Expr::WindowFunction(call) => check_keys(&call.params.order_by, &window.input),
                _ => Ok(TreeNodeRecursion::Continue),
            })
        }),
        _ => Ok(TreeNodeRecursion::Continue),
    });
    visited.map(drop).map_err(from_datafusion)
}
