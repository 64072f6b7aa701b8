//! Writes `NOT IN (subquery)` with tests that are never NULL.
//!
//! As in Spark, `IN` and `NOT IN` are false where the standard has NULL. `NOT` therefore moves down to them first:
//! `NOT (1 IN (SELECT NULL))` is false, like `1 NOT IN (SELECT NULL)`.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, lit};

use super::native;
use super::operators::{aggregate, copy, filter};
use super::references::{has_term, is_correlated, new_subquery};

/// Expands every `NOT IN` of an expression.
pub(super) fn expand(value: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    move_negations(value)?.transform_data(|value| expand_tests(value, schema))
}

/// Expands a filter's condition, except for the conjuncts that DataFusion runs as one hash join.
pub(super) fn expand_condition(condition: Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(expand_conjuncts(move_negations(condition)?.data, schema)?.data)
}

fn expand_conjuncts(condition: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    match &condition {
        Expr::BinaryExpr(both) if both.op == Operator::And => {
            condition.map_children(|side| expand_conjuncts(side, schema))
        }
        _ if native::is_not_in(&condition, schema) => Ok(Transformed::no(condition)),
        _ => expand_tests(condition, schema),
    }
}

fn expand_tests(value: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    value.transform_up(|term| match term {
        Expr::InSubquery(test) if test.negated => not_in(test, schema).map(Transformed::yes),
        other => Ok(Transformed::no(other)),
    })
}

fn move_negations(value: Expr) -> Result<Transformed<Expr>> {
    let is_test = |term: &Expr| matches!(term, Expr::InSubquery(_) | Expr::Exists(_));
    value.transform_down(|term| {
        let operand = match &term {
            Expr::Not(operand) => operand,
            Expr::BinaryExpr(test) if test.op == Operator::Eq && *test.right == lit(false) => {
                &test.left
            }
            _ => return Ok(Transformed::no(term)),
        };
        if !has_term(operand, is_test) {
            return Ok(Transformed::no(term));
        }
        Ok(Transformed::yes(negated(operand.as_ref().clone())))
    })
}

fn negated(value: Expr) -> Expr {
    match value {
        Expr::Not(operand) => match *operand {
            Expr::Not(inner) => negated(*inner),
            other => other,
        },
        Expr::InSubquery(mut test) => {
            test.negated = !test.negated;
            Expr::InSubquery(test)
        }
        Expr::Exists(mut test) => {
            test.negated = !test.negated;
            Expr::Exists(test)
        }
        Expr::BinaryExpr(both) if both.op == Operator::And => {
            negated(*both.left).or(negated(*both.right))
        }
        Expr::BinaryExpr(either) if either.op == Operator::Or => {
            negated(*either.left).and(negated(*either.right))
        }
        other => Expr::Not(Box::new(other)),
    }
}

/// `NOT IN` holds if no row is equal or NULL, and the value is not NULL unless there are no rows.
///
/// One test for "equal or NULL" would compare every pair of rows.
fn not_in(mut test: InSubquery, schema: &DFSchema) -> Result<Expr> {
    let value = test.expr.as_ref().clone();
    let rows = test.subquery.subquery.as_ref().clone();
    let member = Expr::from(rows.schema().qualified_field(0));

    test.negated = false;
    let mut holds = Expr::InSubquery(test).is_not_true();
    if member.nullable(rows.schema())? {
        holds = holds.and(is_empty(filter(copy(&rows)?, [member.is_null()])?)?);
    }
    if value.nullable(schema)? {
        holds = holds.and(value.is_not_null().or(is_empty(copy(&rows)?)?));
    }
    Ok(holds)
}

pub(super) fn is_empty(rows: LogicalPlan) -> Result<Expr> {
    if is_correlated(&rows)? {
        return Ok(Expr::Exists(Exists::new(new_subquery(rows), true)));
    }

    // An uncorrelated `EXISTS` would visit every pair of rows.
    let counted = aggregate(rows, Vec::new(), vec![count(lit(1_i64))])?;
    Ok(Expr::ScalarSubquery(new_subquery(counted)).eq(lit(0_i64)))
}
