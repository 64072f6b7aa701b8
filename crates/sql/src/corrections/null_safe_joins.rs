//! In DataFusion, either all keys of a join match NULLs (`<=>`) or none does (`=`). It ignores this when it adds a key to
//! a join, so that `=` matches NULLs here:
//!
//! ```sql
//! SELECT count(*) FROM t l LEFT JOIN t r ON l.g <=> r.g WHERE l.n = r.n
//! ```

use datafusion::common::tree_node::Transformed;
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{LogicalPlan, Operator, binary_expr};

use super::any_node;

fn is_null_safe(node: &LogicalPlan) -> bool {
    matches!(node, LogicalPlan::Join(join) if join.null_equality == NullEquality::NullEqualsNull)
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

/// Whether an optimized plan has adjacent joins of different kinds. DataFusion 55 confused their kinds, which the text
/// of a plan does not show.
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
