//! DataFusion moves a condition below an aggregate if all its columns are grouped, which also holds if it has none. A
//! total then still returns its row, for no input:
//!
//! ```sql
//! SELECT * FROM (SELECT 'orders' AS k, count(*) FROM o UNION ALL SELECT 'revenue', sum(v) FROM o) WHERE k = 'revenue'
//! ```

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Aggregate, Expr, GroupingSet, LogicalPlan};

/// Keeps the rule from a filter of a total that has such a condition. No other condition could pass a total either.
pub(super) fn keep_filter(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut has_constant = false;
    let mut below = &node;
    while let LogicalPlan::Filter(filter) = below {
        let conjuncts = split_conjunction(&filter.predicate);
        has_constant |= conjuncts.iter().any(|test| !test.any_column_refs());
        below = &filter.input;
    }

    if has_constant && matches!(below, LogicalPlan::Aggregate(total) if has_total(total)) {
        return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump));
    }
    Ok(Transformed::no(node))
}

/// Whether an aggregate returns a row for no input.
pub(crate) fn has_total(node: &Aggregate) -> bool {
    match node.group_expr.as_slice() {
        [] | [Expr::GroupingSet(GroupingSet::Rollup(_) | GroupingSet::Cube(_))] => true,
        [Expr::GroupingSet(GroupingSet::GroupingSets(sets))] => sets.iter().any(Vec::is_empty),
        _ => false,
    }
}
