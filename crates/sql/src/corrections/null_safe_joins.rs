//! In DataFusion, either all keys of a join match NULLs (`<=>`) or none does (`=`). Its rules ignore this when they
//! add a key to a join, and when they reorder adjacent joins.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{JoinType, LogicalPlan, Operator, Projection, binary_expr};

use super::any_node;

fn is_null_safe(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull)
}

fn is_inner_join(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Join(join) if join.join_type == JoinType::Inner)
}

/// Lets DataFusion choose keys of one kind from the whole condition.
pub(super) fn move_keys_to_filter(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let matches_nulls = is_null_safe(&node);
    match node {
        LogicalPlan::Join(mut join) if matches_nulls && join.filter.is_some() => {
            let keys = join.on.drain(..);
            let keys =
                keys.map(|(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right));
            join.filter = conjunction(keys.chain(join.filter.take()));
            join.null_equality = NullEquality::NullEqualsNothing;
            Ok(Transformed::yes(LogicalPlan::Join(join)))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Puts a projection, which reordering does not cross, between conditions of different kinds. A later rule removes it.
pub(super) fn separate(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !any_node(&plan, is_null_safe)? {
        return Ok(Transformed::no(plan));
    }
    plan.transform_up_with_subqueries(|node| {
        let has_keys = is_inner_join(&node) || matches!(node, LogicalPlan::Filter(_));
        let matches_nulls = is_null_safe(&node);
        node.map_children(|input| {
            if !has_keys || !is_inner_join(&input) || is_null_safe(&input) == matches_nulls {
                return Ok(Transformed::no(input));
            }
            let schema = Arc::clone(input.schema());
            let projection = Projection::new_from_schema(Arc::new(input), schema);
            Ok(Transformed::yes(LogicalPlan::Projection(projection)))
        })
    })
}

/// Whether an optimized plan has adjacent joins of different kinds. Its text does not show a join's kind, so it may be
/// the same as without the correction.
pub(crate) fn has_mixed_joins(plan: &LogicalPlan) -> Result<bool> {
    // An inner join may have become a semi join.
    let was_inner =
        |node: &LogicalPlan| matches!(node, LogicalPlan::Join(join) if !join.join_type.is_outer());
    any_node(plan, |node| {
        was_inner(node)
            && node.inputs().into_iter().any(|mut input| {
                while let LogicalPlan::Projection(projection) = input {
                    input = projection.input.as_ref();
                }
                was_inner(input) && is_null_safe(input) != is_null_safe(node)
            })
    })
}
