//! The subqueries that DataFusion joins correctly.
//!
//! They are left to it, because it needs no keys for them, and because their views then keep their state. A correlated
//! one has a single correlated filter, with at most a select list and one aggregate above it:
//!
//! ```sql
//! WHERE EXISTS (SELECT 1 FROM orders WHERE client = c.id AND day > c.since)
//! SELECT (SELECT max(day) FROM orders WHERE client = c.id)
//! ```

use std::collections::HashMap;

use datafusion::common::tree_node::TreeNode;
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::utils::{can_hash, split_conjunction};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprSchemable, FetchType, Filter, Join, JoinType, LogicalPlan,
    Operator, Projection, lit,
};

use super::references::{has_term, is_correlated, subquery_of};
use crate::corrections::has_total;

/// Where a subquery is in its operator.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    /// In a filter, with nothing but `AND` and `OR` above it. NULL and false are the same there.
    Condition,
    /// Elsewhere in a filter.
    Operand,
    /// In a select list.
    Selected,
    Other,
}

fn is_closed(plan: &LogicalPlan) -> bool {
    matches!(is_correlated(plan), Ok(false))
}

/// Whether a term is a subquery that someone must join. An uncorrelated scalar subquery runs by itself.
pub(super) fn needs_join(term: &Expr) -> bool {
    match term {
        Expr::ScalarSubquery(rows) => !is_closed(&rows.subquery),
        other => subquery_of(other).is_some(),
    }
}

/// Whether DataFusion can join all subqueries of a filter's conjunct.
pub(super) fn is_condition(conjunct: &Expr, schema: &DFSchema) -> bool {
    is_not_in(conjunct, schema) || are_native(conjunct, Position::Condition)
}

fn are_native(value: &Expr, position: Position) -> bool {
    match value {
        Expr::BinaryExpr(both) if matches!(both.op, Operator::And | Operator::Or) => {
            are_native(&both.left, position) && are_native(&both.right, position)
        }
        Expr::InSubquery(_) => is_native(value, position),
        _ => !has_term(value, |term| {
            needs_join(term) && !is_native(term, Position::Operand)
        }),
    }
}

/// Whether a conjunct is a `NOT IN` that becomes a hash join on its value alone.
pub(super) fn is_not_in(conjunct: &Expr, schema: &DFSchema) -> bool {
    let Expr::InSubquery(test) = conjunct else {
        return false;
    };
    test.negated
        && is_closed(&test.subquery.subquery)
        && !groups_a_total(&test.subquery.subquery)
        && test.expr.any_column_refs()
        && !has_term(&test.expr, |term| subquery_of(term).is_some())
        && test.expr.get_type(schema).is_ok_and(|key| can_hash(&key))
}

/// Whether DataFusion can join a term for which [`needs_join`] holds.
pub(super) fn is_native(term: &Expr, position: Position) -> bool {
    match (term, position) {
        (_, Position::Other) => false,
        (Expr::ScalarSubquery(rows), _) => is_total(&rows.subquery),
        (Expr::Exists(test), Position::Condition | Position::Operand) => {
            let rows = significant_for_exists(&test.subquery.subquery);
            is_closed(rows) || is_selection(rows)
        }
        (Expr::InSubquery(test), Position::Condition)
            if !groups_a_total(&test.subquery.subquery) =>
        {
            let rows = match test.subquery.subquery.as_ref() {
                LogicalPlan::Distinct(Distinct::All(input)) => input,
                other => other,
            };
            !has_term(&test.expr, needs_join) && (is_closed(rows) || is_selection(rows))
        }
        _ => false,
    }
}

/// Whether a plan groups rows that come from a total. DataFusion refuses `IN` over it, even if it is uncorrelated.
fn groups_a_total(plan: &LogicalPlan) -> bool {
    let is_total =
        |node: &LogicalPlan| Ok(matches!(node, LogicalPlan::Aggregate(total) if has_total(total)));
    let found = plan.exists(|node| match node {
        LogicalPlan::Aggregate(Aggregate { input, .. })
        | LogicalPlan::Distinct(Distinct::All(input)) => input.exists(is_total),
        _ => Ok(false),
    });
    !matches!(found, Ok(false))
}

pub(super) fn is_lateral(join: &Join) -> bool {
    let marked = match join.right.as_ref() {
        LogicalPlan::SubqueryAlias(named) => named.input.as_ref(),
        other => other,
    };
    let LogicalPlan::Subquery(lateral) = marked else {
        return false;
    };
    let keeps_all = join.filter.as_ref().is_none_or(|on| *on == lit(true));
    matches!(join.join_type, JoinType::Inner | JoinType::Left)
        && matches!(lateral.subquery.as_ref(), LogicalPlan::Projection(_))
        && (is_selection(&lateral.subquery) || (keeps_all && is_total(&lateral.subquery)))
}

/// Skips the operators at the top of a plan that do not decide whether it has a row.
pub(super) fn significant_for_exists(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Distinct(Distinct::All(input)) => significant_for_exists(input),
        LogicalPlan::Limit(limit)
            if limit.skip.is_none()
                && matches!(limit.get_fetch_type(), Ok(FetchType::Literal(Some(1..)))) =>
        {
            significant_for_exists(&limit.input)
        }
        other => other,
    }
}

/// `SELECT values FROM uncorrelated WHERE correlated`
fn is_selection(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(select) => match select.input.as_ref() {
            LogicalPlan::Filter(filter) => {
                is_plain(plan) && is_only_correlation(filter) && has_distinct_names(select, filter)
            }
            _ => false,
        },
        LogicalPlan::Filter(filter) => is_only_correlation(filter),
        _ => false,
    }
}

/// `SELECT aggregates FROM uncorrelated WHERE column = outer`
fn is_total(plan: &LogicalPlan) -> bool {
    let LogicalPlan::Projection(select) = plan else {
        return false;
    };
    let LogicalPlan::Aggregate(total) = select.input.as_ref() else {
        return false;
    };
    let LogicalPlan::Filter(filter) = total.input.as_ref() else {
        return false;
    };

    let mut conjuncts = split_conjunction(&filter.predicate).into_iter();
    total.group_expr.is_empty()
        && select.expr.iter().all(Expr::any_column_refs)
        && is_plain(plan)
        && is_plain(&select.input)
        && is_only_correlation(filter)
        && has_distinct_names(select, filter)
        && conjuncts.all(|test| !test.contains_outer() || is_equality(test, filter.input.schema()))
}

/// Whether an operator's own expressions have neither an outer column nor a subquery.
fn is_plain(node: &LogicalPlan) -> bool {
    let is_special =
        |term: &Expr| matches!(term, Expr::OuterReferenceColumn(..)) || subquery_of(term).is_some();
    let values = node.expressions();
    !values.iter().any(|value| has_term(value, is_special))
}

fn is_only_correlation(filter: &Filter) -> bool {
    // DataFusion turns an outer column into a plain one, which an inner column of the same name would capture.
    let is_captured = |term: &Expr| matches!(term, Expr::OuterReferenceColumn(_, column) if filter.input.schema().has_column(column));
    is_closed(&filter.input)
        && !has_term(&filter.predicate, needs_join)
        && !has_term(&filter.predicate, is_captured)
        && !filter.predicate.is_volatile()
}

/// DataFusion adds the correlated inner columns to the select list, and then finds them by their names alone.
fn has_distinct_names(select: &Projection, filter: &Filter) -> bool {
    // It also mistakes the cast of a column for that column, if the cast has no alias.
    if select
        .expr
        .iter()
        .any(|value| matches!(value, Expr::Cast(_)))
    {
        return false;
    }

    let selected = select.schema.columns();
    let correlated = split_conjunction(&filter.predicate)
        .into_iter()
        .filter(|test| test.contains_outer())
        .flat_map(Expr::column_refs);
    let mut by_name = HashMap::<&str, &Column>::new();
    let mut columns = selected.iter().chain(correlated);
    columns.all(|column| *by_name.entry(&column.name).or_insert(column) == column)
}

/// Whether a condition equates an inner column with outer ones, so that grouping by that column separates the outer rows.
fn is_equality(condition: &Expr, inner: &DFSchema) -> bool {
    let is_column = |side: &Expr| match side {
        Expr::Cast(widened) => {
            widened.expr.try_as_col().is_some()
                && [side, &widened.expr]
                    .iter()
                    .all(|value| value.get_type(inner).is_ok_and(|own| own.is_integer()))
        }
        other => other.try_as_col().is_some(),
    };
    let is_pair = |column: &Expr, outer: &Expr| is_column(column) && !outer.any_column_refs();
    matches!(condition, Expr::BinaryExpr(test) if test.op == Operator::Eq
        && (is_pair(&test.left, &test.right) || is_pair(&test.right, &test.left)))
}
