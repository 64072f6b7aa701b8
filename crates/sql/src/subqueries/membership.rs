//! Writes `NOT IN (subquery)` with tests that are never NULL.
//!
//! As in Spark, `IN` and `NOT IN` are false where the standard has NULL. `NOT` therefore moves down to them first:
//! `NOT (1 IN (SELECT NULL))` is false, like `1 NOT IN (SELECT NULL)`. In a join's condition, both are NULL as in the
//! standard, which is written as a `CASE` over the two tests.

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, lit, when};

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

/// Makes the tests of a join's condition NULL where neither `IN` nor `NOT IN` holds.
pub(super) fn three_valued(condition: Expr) -> Result<Expr> {
    Ok(in_condition(move_negations(condition)?.data)?.data)
}

/// Rewrites a value for which NULL and false are the same, so that a test at its top can stay.
fn in_condition(value: Expr) -> Result<Transformed<Expr>> {
    match &value {
        Expr::BinaryExpr(both) if matches!(both.op, Operator::And | Operator::Or) => {
            value.map_children(in_condition)
        }
        _ => in_operands(value),
    }
}

fn in_operands(value: Expr) -> Result<Transformed<Expr>> {
    // The children of a `CASE` without an operand are its pairs of a condition and a result, and then the default.
    let conditions = match &value {
        Expr::IsTrue(_) | Expr::IsNotTrue(_) => 1,
        Expr::Case(case) if case.expr.is_none() => case.when_then_expr.len(),
        _ => 0,
    };
    let mut are_conditions = [true, false].into_iter().cycle().take(2 * conditions);
    value.map_children(|operand| {
        if are_conditions.next() == Some(true) {
            return in_condition(operand);
        }
        in_operands(operand)?.transform_data(|term| match term {
            Expr::InSubquery(test) => null_if_unknown(test).map(Transformed::yes),
            other => Ok(Transformed::no(other)),
        })
    })
}

/// A test that is NULL where neither it nor its negation holds.
pub(super) fn null_if_unknown(test: InSubquery) -> Result<Expr> {
    let if_member = !test.negated;
    let member = |negated| {
        Expr::InSubquery(InSubquery {
            negated,
            ..test.clone()
        })
    };
    when(member(false), lit(if_member))
        .when(member(true), lit(!if_member))
        .end()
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
