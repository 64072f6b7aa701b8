//! Gives the maintained operators of an optimized plan the forms that the evaluator knows. The result stays the same.
//!
//! A state table is named by the text of its plan, so a change to these forms rebuilds the state of existing views.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprSchemable, Filter, Join, LogicalPlan, Projection, lit, scalar_subquery,
    when,
};

use super::aggregates::{self, canonical, column, project};
use super::grouping_sets;
use super::rows::column_name;
use super::state::is_stateful;

/// Rewrites a plan that has no obstacle.
pub(super) fn maintained(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up_with_subqueries(|node| match node {
        LogicalPlan::Aggregate(aggregate) => match grouping_sets::clause_of(&aggregate) {
            Some(clause) => grouping_sets::rewrite(&aggregate, clause).map(Transformed::yes),
            None => aggregates::rewrite(&aggregate).map(Transformed::yes),
        },
        LogicalPlan::Join(join) => rewrite_join(join).map(Transformed::yes),
        other => Ok(Transformed::no(other)),
    })
}

fn rewrite_join(mut join: Join) -> Result<LogicalPlan> {
    // The evaluator compares keys by their bytes.
    let canonicalize = |key: &mut Expr, schema: &DFSchema| -> Result<()> {
        if key.get_type(schema)?.is_floating() {
            *key = canonical(key.clone(), schema)?;
        }
        Ok(())
    };
    for (left, right) in &mut join.on {
        canonicalize(left, join.left.schema())?;
        canonicalize(right, join.right.schema())?;
    }
    if join.null_aware {
        return rewrite_not_in(join);
    }
    Ok(LogicalPlan::Join(join))
}

/// `NOT IN` keeps a row without a match if the subquery is empty, or if neither the row nor the subquery has a NULL.
///
/// One scalar subquery tells these cases apart. Unlike the counts that it comes from, it rarely changes.
fn rewrite_not_in(mut join: Join) -> Result<LogicalPlan> {
    const EMPTY: i32 = 0;
    const WITHOUT_NULL: i32 = 1;
    const WITH_NULL: i32 = 2;
    let (value, listed) = join.on[0].clone();
    let counts = vec![
        count(lit(1_i64)).alias(column_name(0)),
        count(listed).alias(column_name(1)),
    ];
    let counts = Aggregate::try_new(Arc::clone(&join.right), Vec::new(), counts)?;
    let content = when(column(0).eq(lit(0_i64)), lit(EMPTY))
        .when(column(0).eq(column(1)), lit(WITHOUT_NULL))
        .otherwise(lit(WITH_NULL))?;
    let content = project(Arc::new(aggregates::rewrite(&counts)?), vec![content])?;
    let allowed = when(value.is_null(), lit(EMPTY)).otherwise(lit(WITHOUT_NULL))?;
    join.null_aware = false;
    let is_kept = scalar_subquery(Arc::new(content)).lt_eq(allowed);
    Filter::try_new(is_kept, Arc::new(LogicalPlan::Join(join))).map(LogicalPlan::Filter)
}

/// Keeps different operators from sharing a state table. The text of a plan abbreviates binary constants, and omits
/// whether a join matches NULLs, so an operator whose text is taken gets a projection that changes nothing else.
pub(super) fn with_distinct_texts(plan: LogicalPlan) -> Result<LogicalPlan> {
    let text = |node: &LogicalPlan| node.display_indent_schema().to_string();
    let mut seen = Vec::<LogicalPlan>::new();
    let rewritten = plan.transform_up_with_subqueries(|mut node| {
        if !is_stateful(&node) {
            return Ok(Transformed::no(node));
        }
        while seen.iter().any(|other| {
            other.schema() == node.schema() && *other != node && text(other) == text(&node)
        }) {
            let wrapped = node.map_children(|input| {
                let schema = Arc::clone(input.schema());
                let same = Projection::new_from_schema(Arc::new(input), schema);
                Ok(Transformed::yes(LogicalPlan::Projection(same)))
            });
            node = wrapped?.data;
        }
        seen.push(node.clone());
        Ok(Transformed::yes(node))
    });
    Ok(rewritten?.data)
}
