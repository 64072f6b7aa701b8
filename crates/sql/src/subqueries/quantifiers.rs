//! Reduces the subqueries of `ANY` and `ALL`, which would otherwise be compared with every outer row.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::functions_aggregate::expr_fn::{max, min};
use datafusion::logical_expr::expr::{InSubquery, SetComparison, SetQuantifier};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator};

use super::membership::null_if_unknown;
use super::operators::{aggregate, project};
use super::references::is_correlated;

/// Rewrites the uncorrelated ones of an operator.
pub(super) fn reduce(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&node);
    node.map_expressions(|value| {
        let name = names.save(&value);
        let value = value.transform_up(|term| match term {
            Expr::SetComparison(test) if !is_correlated(&test.subquery.subquery)? => reduced(test),
            other => Ok(Transformed::no(other)),
        })?;
        Ok(value.update_data(|value| name.restore(value)))
    })
}

fn reduced(test: SetComparison) -> Result<Transformed<Expr>> {
    let is_all = test.quantifier == SetQuantifier::All;
    let is_nested = test
        .subquery
        .subquery
        .schema()
        .field(0)
        .data_type()
        .is_nested();
    let reduced = match test.op {
        _ if is_nested => return Ok(Transformed::no(Expr::SetComparison(test))),
        Operator::Eq if !is_all => as_membership(&test, true),
        Operator::NotEq if is_all => as_membership(&test, false),
        Operator::Gt | Operator::GtEq => with_extreme(test, is_all),
        Operator::Lt | Operator::LtEq => with_extreme(test, !is_all),
        _ => return Ok(Transformed::no(Expr::SetComparison(test))),
    };
    reduced.map(Transformed::yes)
}

/// `= ANY` and `<> ALL` are NULL where neither `IN` nor `NOT IN` holds.
fn as_membership(test: &SetComparison, if_member: bool) -> Result<Expr> {
    null_if_unknown(InSubquery::new(
        test.expr.clone(),
        test.subquery.clone(),
        !if_member,
    ))
}

/// Keeps only the rows that can decide an inequality: one extreme, and one NULL.
///
/// For example, `v >= ALL (1, 5, NULL, 3)` has the same result as `v >= ALL (5, NULL)`.
fn with_extreme(mut test: SetComparison, needs_max: bool) -> Result<Expr> {
    let rows = test.subquery.subquery.as_ref().clone();
    let member = Expr::from(rows.schema().qualified_field(0));
    let extreme = if needs_max { max } else { min };
    let extremes = aggregate(rows, vec![member.clone().is_null()], vec![extreme(member)])?;

    let column = Expr::from(extremes.schema().qualified_field(1)).alias("__tidegate_extreme");
    test.subquery.subquery = Arc::new(project(extremes, vec![column])?);
    Ok(Expr::SetComparison(test))
}
