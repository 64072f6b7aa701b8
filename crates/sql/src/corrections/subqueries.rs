//! DataFusion turns `IN` and `EXISTS` into joins, with two faults. `NOT IN` respects NULLs only in its simplest form,
//! and a correlated aggregate without `GROUP BY` loses the row that it returns for no input.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, plan_err};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::expr::{Exists, InSubquery};
use datafusion::logical_expr::utils::can_hash;
use datafusion::logical_expr::{
    Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, Subquery, ident, in_subquery,
    lit, not_exists, scalar_subquery,
};

use super::any_node;
use super::scalar_subqueries::is_total;

/// Operators of a subquery that is copied. Each level of nesting may triple them.
const COPIED_OPERATORS_MAX: usize = 5_000;

/// Corrects a simplified operator, in which `NOT` has moved below `AND` and `OR`, and its subqueries.
pub(super) fn correct(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    node.map_subqueries(|subquery| subquery.transform_up_with_subqueries(correct_filter))?
        .transform_data(correct_filter)
}

fn correct_filter(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(filter) = &node else {
        return Ok(Transformed::no(node));
    };
    let schema = Arc::clone(filter.input.schema());
    node.map_expressions(|condition| {
        condition
            .transform_up(|term| Ok(move_negation(term)))?
            .transform_data(|condition| correct_conjunct(condition, &schema))
    })
}

/// Writes `NOT (x IN …)` as `x NOT IN …`.
fn move_negation(term: Expr) -> Transformed<Expr> {
    if let Expr::Not(inner) = &term
        && let Expr::InSubquery(test) = inner.as_ref()
    {
        let mut test = test.clone();
        test.negated = !test.negated;
        return Transformed::yes(Expr::InSubquery(test));
    }
    Transformed::no(term)
}

fn correct_conjunct(condition: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    match &condition {
        Expr::BinaryExpr(both) if both.op == Operator::And => {
            condition.map_children(|side| correct_conjunct(side, schema))
        }
        Expr::InSubquery(test) if is_null_aware_join(test, schema)? => {
            Ok(Transformed::no(condition))
        }
        _ => condition.transform_up(|term| {
            let corrected = correct_term(&term, schema)?;
            Ok(corrected.map_or_else(|| Transformed::no(term), Transformed::yes))
        }),
    }
}

/// Whether a test becomes a hash join on its value alone. DataFusion expects NULLs there if a column is nullable.
fn is_null_aware_join(test: &InSubquery, schema: &DFSchema) -> Result<bool> {
    let value = &test.expr;
    let is_nullable_column =
        |term: &Expr| Ok(term.try_as_col().is_some() && term.nullable(schema)?);
    Ok(test.subquery.outer_ref_columns.is_empty()
        && value.any_column_refs()
        && can_hash(&value.get_type(schema)?)
        && (value.exists(is_nullable_column)? || !value.nullable(schema)?))
}

fn correct_term(term: &Expr, schema: &DFSchema) -> Result<Option<Expr>> {
    Ok(match term {
        Expr::Exists(Exists { subquery, negated }) => {
            only_row(subquery)?.map(|row| if *negated { !row.exists } else { row.exists })
        }
        Expr::InSubquery(test) => match only_row(&test.subquery)? {
            Some(row) => {
                let is_found = row.exists.and(row.value.eq(test.expr.as_ref().clone()));
                Some(if test.negated { !is_found } else { is_found })
            }
            None if test.negated => Some(not_in(test, schema)?),
            None => None,
        },
        _ => None,
    })
}

/// `NOT IN` holds if no row is equal or NULL, and the value is not NULL unless there are no rows. As in Spark, it is
/// otherwise false, even where the standard has NULL.
fn not_in(test: &InSubquery, schema: &DFSchema) -> Result<Expr> {
    let (value, rows) = (test.expr.as_ref(), &test.subquery.subquery);
    let is_empty = |rows: LogicalPlanBuilder| -> Result<Expr> {
        if !test.subquery.outer_ref_columns.is_empty() {
            return Ok(not_exists(Arc::new(rows.build()?)));
        }
        // An uncorrelated `EXISTS` would visit every pair of rows.
        let counted = rows.aggregate(Vec::<Expr>::new(), [count(lit(1_i64))])?;
        Ok(scalar_subquery(Arc::new(counted.build()?)).eq(lit(0_i64)))
    };
    let member = Expr::from(rows.schema().qualified_field(0));
    // DataFusion fails to plan this join if the selected expression names a column of the subquery's result.
    let renamed = copy(rows)?
        .project([member.clone().alias("__member")])?
        .project([ident("__member").alias("__value")])?;
    let mut holds = in_subquery(value.clone(), Arc::new(renamed.build()?)).is_not_true();
    if member.nullable(rows.schema())? {
        holds = holds.and(is_empty(copy(rows)?.filter(member.is_null())?)?);
    }
    if value.nullable(schema)? {
        holds = holds.and(value.clone().is_not_null().or(is_empty(copy(rows)?)?));
    }
    Ok(holds)
}

/// The result of a correlated aggregate without `GROUP BY`, as scalar subqueries.
struct OnlyRow {
    /// Whether it passes `HAVING`.
    exists: Expr,
    value: Expr,
}

fn only_row(subquery: &Subquery) -> Result<Option<OnlyRow>> {
    let LogicalPlan::Projection(select) = subquery.subquery.as_ref() else {
        return Ok(None);
    };
    let (having, input) = match select.input.as_ref() {
        LogicalPlan::Filter(filter) => (Some(&filter.predicate), &filter.input),
        _ => (None, &select.input),
    };
    let Some(value) = select
        .expr
        .first()
        .filter(|_| is_total(input) && !input.all_out_ref_exprs().is_empty())
    else {
        return Ok(None);
    };
    // The aggregates become subqueries, so the rest of the expression is evaluated in the outer query.
    let lift = |expression: &Expr| {
        let lifted = expression
            .clone()
            .unalias_nested()
            .data
            .transform_up(|term| {
                Ok(Transformed::yes(match term {
                    Expr::Column(_) => {
                        let aggregate = copy(input)?.project([term.alias("__value")])?;
                        scalar_subquery(Arc::new(aggregate.build()?))
                    }
                    Expr::OuterReferenceColumn(_, column) => Expr::Column(column),
                    other => other,
                }))
            });
        lifted.map(|lifted| lifted.data)
    };
    Ok(Some(OnlyRow {
        exists: having
            .map(lift)
            .transpose()?
            .map_or_else(|| lit(true), Expr::is_true),
        value: lift(value)?,
    }))
}

fn copy(plan: &Arc<LogicalPlan>) -> Result<LogicalPlanBuilder> {
    let mut operators = 0;
    let exceeds_limit = |_: &LogicalPlan| {
        operators += 1;
        operators > COPIED_OPERATORS_MAX
    };
    if any_node(plan, exceeds_limit)? {
        return plan_err!(
            "the statement is too large: its nested subqueries expand to more than the limit of {COPIED_OPERATORS_MAX} operators"
        );
    }
    Ok(LogicalPlanBuilder::from(Arc::clone(plan)))
}
