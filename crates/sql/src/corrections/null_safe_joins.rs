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
