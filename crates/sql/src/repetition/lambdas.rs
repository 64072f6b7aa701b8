//! A physical lambda finds its parameters by their position after the columns of its input. DataFusion does not update
//! those positions when it moves the lambda to a wider input, so a plan with a lambda is not optimized in that way:
//!
//! ```sql
//! SELECT transform(l, x -> x + 1) FROM VALUES (1, array(1)), (2, array(2)) t (n, l)
//! ```

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::{Expr, LogicalPlan};

/// The physical optimizer rules that move expressions.
const MOVING_RULES: [&str; 2] = ["ProjectionPushdown", "FilterPushdown"];

/// The state in which to create the physical plan, if `state` is not suitable.
pub(super) fn planning_state(
    state: &SessionState,
    plan: &LogicalPlan,
) -> Result<Option<Box<SessionState>>> {
    let mut has_lambda = false;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expression| {
            has_lambda |= expression.exists(|part| Ok(matches!(part, Expr::Lambda(_))))?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    if !has_lambda {
        return Ok(None);
    }
    let mut rules = state.physical_optimizers().to_vec();
    rules.retain(|rule| {
        !MOVING_RULES
            .iter()
            .any(|name| rule.name().starts_with(name))
    });
    let builder =
        SessionStateBuilder::new_from_existing(state.clone()).with_physical_optimizer_rules(rules);
    Ok(Some(Box::new(builder.build())))
}

#[cfg(test)]
mod tests {
    use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;

    use super::*;

    #[test]
    fn every_moving_rule_exists() {
        let rules = PhysicalOptimizer::new().rules;
        for name in MOVING_RULES {
            assert!(
                rules.iter().any(|rule| rule.name().starts_with(name)),
                "{name}"
            );
        }
    }
}
