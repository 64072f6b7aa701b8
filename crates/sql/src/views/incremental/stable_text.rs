//! Keeps the text that DataFusion 55 gave two common forms of plans.
//!
//! A view's state is named by the text of its plan. Without this, an upgrade would recompute every view that selects
//! the latest row of each key, or that calls a generator.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, binary_expr, lit};

/// Starts the name of a generator's column.
const GENERATED: &str = "__unnest_placeholder";

/// Takes one operator of an optimized plan. Its result stays the same.
pub(super) fn restore(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let [input] = node.inputs()[..] else {
        return Ok(Transformed::no(node));
    };
    let schema = Arc::clone(input.schema());
    let is_filter = matches!(node, LogicalPlan::Filter(_));
    let names = NamePreserver::new(&node);
    node.map_expressions(|value| {
        let name = names.save(&value);
        let value = value.transform_up(|term| match compare_rank(&term, &schema) {
            Some(comparison) if is_filter => Ok(Transformed::yes(comparison)),
            _ => term.map_children(|argument| Ok(without_generator_alias(argument))),
        });
        Ok(value?.update_data(|value| name.restore(value)))
    })
}

/// `CAST(rank AS INT) = 1` as `rank = 1`. Only ranks are unsigned.
fn compare_rank(term: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = term else {
        return None;
    };
    let (Expr::Cast(cast), Expr::Literal(ScalarValue::Int32(Some(bound)), _)) = (&**left, &**right)
    else {
        return None;
    };
    let is_rank = cast.expr.get_type(schema).ok()? == DataType::UInt64;
    let bound = lit(u64::try_from(*bound).ok()?);
    (is_rank && op.negate().is_some()).then(|| binary_expr((*cast.expr).clone(), *op, bound))
}

fn without_generator_alias(argument: Expr) -> Transformed<Expr> {
    let is_generated = |value: &Expr| {
        value
            .try_as_col()
            .is_some_and(|column| column.name.starts_with(GENERATED))
    };
    match argument {
        Expr::Alias(alias) if is_generated(&alias.expr) => Transformed::yes(*alias.expr),
        other => Transformed::no(other),
    }
}
