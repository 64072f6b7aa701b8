//! DataFusion fails on a lateral relation whose outer references it has simplified away:
//!
//! ```sql
//! SELECT * FROM c, LATERAL (SELECT v FROM o WHERE cid = c.id AND 1 = 0)
//! ```

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::logical_expr::LogicalPlan;

use super::any_node;

/// Makes such a relation an ordinary side of its join.
pub(super) fn unmark(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match node {
        LogicalPlan::Join(_) => node.map_children(unmark_side),
        other => Ok(Transformed::no(other)),
    }
}

fn unmark_side(side: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match side {
        LogicalPlan::SubqueryAlias(_) => side.map_children(unmark_side),
        LogicalPlan::Subquery(lateral)
            if !any_node(&lateral.subquery, LogicalPlan::contains_outer_reference)? =>
        {
            Ok(Transformed::yes(Arc::unwrap_or_clone(lateral.subquery)))
        }
        other => Ok(Transformed::no(other)),
    }
}
