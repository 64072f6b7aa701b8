//! Finds the plans for which release 0.7.0 could compute other rows, although their text is the same.

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan};
use tidegate_change::types::contains;
use tidegate_change::variant::has_variant;

use super::floats::had_bitwise_comparison;

/// The kernels that parse JSON, and return NULL for a value that does not fit.
const TOLERANT_READERS: [&str; 2] = ["from_json<", "try_variant_get<"];
/// The casts that return NULL for a value that does not fit.
const TOLERANT_CASTS: [&str; 3] = ["try_cast<", "lenient_cast<", "lenient_parse<"];

/// Whether a plan compares floats where that release compared their bits, or may read one of MongoDB's wrapped numbers
/// or dates where it returned NULL.
pub(crate) fn has_changed_results(plan: &LogicalPlan) -> Result<bool> {
    let mut is_found = false;
    plan.apply_with_subqueries(|node| {
        is_found = is_found || had_bitwise_comparison(node)? || may_unwrap_json(node)?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

fn may_unwrap_json(node: &LogicalPlan) -> Result<bool> {
    let schema = match node {
        LogicalPlan::TableScan(_) => node.schema().as_ref().clone(),
        other => merge_schema(&other.inputs()),
    };
    let is_wrapped = |leaf: &DataType| leaf.is_numeric() || leaf.is_temporal();
    let may_unwrap = |term: &Expr| {
        let Expr::ScalarFunction(call) = term else {
            return Ok(false);
        };
        let is_one_of = |kinds: &[&str]| kinds.iter().any(|kind| call.name().starts_with(kind));
        let casts_variant = is_one_of(&TOLERANT_CASTS)
            && call.args[0]
                .get_type(&schema)
                .is_ok_and(|from| has_variant(&from));
        Ok((casts_variant || is_one_of(&TOLERANT_READERS))
            && term
                .get_type(&schema)
                .is_ok_and(|to| contains(&to, &is_wrapped)))
    };

    for value in node.expressions() {
        if value.exists(may_unwrap)? {
            return Ok(true);
        }
    }
    Ok(false)
}
