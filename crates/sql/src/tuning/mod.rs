//! Makes an optimized plan cheaper, without changing its rows.
//!
//! - `repeated` computes an expensive CTE once for all its uses.
//! - `joins` removes rows before the joins and aggregates that would otherwise process them in vain, with `keys`.
//! - `decimals` speeds up the casts that exact sums need.
//!
//! A view's state is named by the text of its optimized plan. These changes come after that, so they may depend on the
//! sizes of tables, and no view is recomputed because of them.

mod decimals;
mod joins;
mod keys;
mod repeated;

use datafusion::common::Result;
use datafusion::logical_expr::LogicalPlan;

pub(crate) fn tune(plan: LogicalPlan) -> Result<LogicalPlan> {
    let tuned = repeated::share(plan)?.transform_up_with_subqueries(|node| {
        decimals::widen_quickly(node)?.transform_data(joins::restrict_inputs)
    });
    Ok(tuned?.data)
}
