//! Follows a join's key down a plan. A key is the position of a column, because names change on the way.

use datafusion::common::{Column, NullEquality};
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan};

use crate::sources::TableRows;
use crate::subqueries::{has_term, subquery_of};

/// The input from which an operator copies a column, and the column's position there.
///
/// Invariant: removing the input's rows with some value there removes the output's rows with that value, and changes
/// no others. That excludes limits, windows, volatile expressions, and the side that an outer join pads with NULLs.
pub(super) fn origin(node: &LogicalPlan, key: usize) -> Option<(usize, usize)> {
    if node.expressions().iter().any(Expr::is_volatile) {
        return None;
    }
    match node {
        LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => Some((0, key)),
        LogicalPlan::Projection(own) => Some((0, position(&own.input, own.expr.get(key)?)?)),
        LogicalPlan::Aggregate(own) => {
            let has_sets = matches!(own.group_expr[..], [Expr::GroupingSet(_), ..]);
            let group = own.group_expr.get(key).filter(|_| !has_sets)?;
            Some((0, position(&own.input, group)?))
        }
        LogicalPlan::Join(join) => {
            let right_key = key.checked_sub(join.left.schema().fields().len());
            match (join.join_type, right_key) {
                (JoinType::Inner | JoinType::Left | JoinType::LeftSemi, None) => Some((0, key)),
                (JoinType::Inner, Some(key)) => Some((1, key)),
                _ => None,
            }
        }
        _ => None,
    }
}

/// The position of a value, if it is a column of the plan.
fn position(plan: &LogicalPlan, value: &Expr) -> Option<usize> {
    match value {
        Expr::Alias(alias) => position(plan, &alias.expr),
        Expr::Column(column) => plan.schema().maybe_index_of_column(column),
        _ => None,
    }
}

pub(super) fn column(plan: &LogicalPlan, key: usize) -> Expr {
    Expr::Column(Column::from(plan.schema().qualified_field(key)))
}

/// The columns of the left and the right input that are equal, and not NULL, in each match of a join.
pub(super) fn equal_keys(join: &Join) -> Vec<[usize; 2]> {
    if join.null_equality == NullEquality::NullEqualsNull || join.null_aware {
        return Vec::new();
    }
    let pair = |(left, right): &(Expr, Expr)| {
        let keys = [position(&join.left, left)?, position(&join.right, right)?];
        let left_type = join.left.schema().field(keys[0]).data_type();
        (left_type == join.right.schema().field(keys[1]).data_type()).then_some(keys)
    };
    join.on.iter().filter_map(pair).collect()
}

/// Whether a plan is the scan of a table with a condition, which gives the same rows each time.
pub(super) fn is_filtered_table(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Filter(filter) if is_table(&filter.input) && is_repeatable(&filter.predicate))
}

pub(super) fn is_table(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::TableScan(scan) if scan.fetch.is_none() && TableRows::of(scan).is_some())
}

/// Whether a value depends only on its row.
pub(super) fn is_repeatable(value: &Expr) -> bool {
    let needs_plan =
        |term: &Expr| subquery_of(term).is_some() || matches!(term, Expr::OuterReferenceColumn(..));
    !has_term(value, needs_plan) && !value.is_volatile()
}

/// The filtered tables that have every value of a key, each with its own column.
///
/// In `lineitem JOIN part ON l_partkey = p_partkey WHERE p_size = 1`, the filtered `part` has every `l_partkey`.
pub(super) fn bounds(plan: &LogicalPlan, key: usize) -> Vec<(&LogicalPlan, usize)> {
    if is_filtered_table(plan) {
        return vec![(plan, key)];
    }
    let Some((side, key)) = origin(plan, key) else {
        return Vec::new();
    };

    let inputs = plan.inputs();
    let mut found = bounds(inputs[side], key);
    if let LogicalPlan::Join(join) = plan
        && join.join_type != JoinType::Left
        && let Some(keys) = equal_keys(join).into_iter().find(|keys| keys[side] == key)
    {
        found.extend(bounds(inputs[1 - side], keys[1 - side]));
    }
    found
}
