//! Bounds the size of an expression after the optimizer has rewritten it.
//!
//! `coalesce(a, b)` becomes `CASE WHEN a IS NOT NULL THEN a ELSE b END`, which contains `a` twice, so nested
//! calls grow exponentially. `BETWEEN`, short `IN` lists and boolean `CASE` repeat operands too.

use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, Result, plan_err};
use datafusion_expr::Expr;

/// Most nodes of a rewritten expression.
const NODES_MAX: usize = 100_000;
/// Longest `IN` list that is rewritten to comparisons.
const INLINED_LIST_MAX: usize = 3;

/// Estimates the number of nodes of an expression after rewriting.
///
/// # Errors
/// A planning error if it exceeds the limit.
pub fn expanded_size(expression: &Expr) -> Result<usize> {
    inlined_size(expression, &|_| 1)
}

/// Like [`expanded_size`], if each column is replaced by a definition of the given size.
///
/// # Errors
/// A planning error if it exceeds the limit.
pub fn inlined_size(expression: &Expr, column: &dyn Fn(&Column) -> usize) -> Result<usize> {
    let (mut size, mut operand) = (expression.try_as_col().map_or(1, column), 0);
    expression.apply_children(|child| {
        size += inlined_size(child, column)? * copies(expression, operand);
        operand += 1;
        Ok(TreeNodeRecursion::Continue)
    })?;
    if size > NODES_MAX {
        return plan_err!("nested too deeply: it expands to more than {NODES_MAX} terms");
    }
    Ok(size)
}

/// How often the rewritten expression contains an operand.
fn copies(expression: &Expr, operand: usize) -> usize {
    match expression {
        Expr::ScalarFunction(call)
            if matches!(call.name(), "coalesce" | "nvl") && operand + 1 < call.args.len() =>
        {
            2
        }
        Expr::Between(_) if operand == 0 => 2,
        Expr::InList(test) if operand == 0 && test.list.len() <= INLINED_LIST_MAX => {
            test.list.len()
        }
        Expr::Case(case)
            if case.expr.is_none()
                && operand.is_multiple_of(2)
                && operand / 2 < case.when_then_expr.len() =>
        {
            2
        }
        _ => 1,
    }
}
