//! Runs `NOT IN` with several columns as a hash join.
//!
//! It excludes the rows that are equal to one of the subquery, or may be because of a NULL. `(a = x) IS NOT FALSE` is no
//! hash key, so DataFusion would compare all pairs. But only rows with a NULL need that:
//!
//! ```text
//! outer rows without a NULL   ANTI JOIN all rows ON a = x AND b = y,   then ANTI JOIN the rows with a NULL in a loop
//! outer rows with a NULL      ANTI JOIN all rows in a loop
//! ```
//!
//! The rewrite follows the optimizer, so a view keeps its state, which is named by the optimized plan.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::{
    can_hash, conjunction, disjunction, find_valid_equijoin_key_pair, split_conjunction,
};
use datafusion::logical_expr::{Expr, ExprSchemable, Join, JoinType, LogicalPlan, Operator, Union};

use super::materialized::{SharedRows, can_be_copied};
use super::operators::filter;

/// Divides an anti join whose condition has tests for "equal or NULL" and no hash key.
pub(crate) fn split_exclusion(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join) = &node else {
        return Ok(Transformed::no(node));
    };
    let is_loop = join.join_type == JoinType::LeftAnti && join.on.is_empty() && !join.null_aware;
    let Some(condition) = join
        .filter
        .as_ref()
        .filter(|own| is_loop && !own.is_volatile())
    else {
        return Ok(Transformed::no(node));
    };
    let (mut keys, mut others) = (Vec::new(), Vec::new());
    for test in split_conjunction(condition) {
        match key_pair(test, join)? {
            Some(pair) => keys.push(pair),
            None => others.push(test.clone()),
        }
    }
    let outer_nulls = disjunction(keys.iter().map(|(outer, _)| outer.clone().is_null()));
    let inner_nulls = disjunction(keys.iter().map(|(_, inner)| inner.clone().is_null()));
    let Some((outer_nulls, inner_nulls)) = outer_nulls.zip(inner_nulls) else {
        return Ok(Transformed::no(node));
    };

    // Each side is used several times, and must have the same rows each time.
    let mut shared = Vec::new();
    let mut reusable = |side: &LogicalPlan| -> Result<LogicalPlan> {
        if can_be_copied(side)? {
            return Ok(side.clone());
        }
        let rows = SharedRows::new(side);
        shared.push((rows.clone(), side.clone()));
        Ok(rows.scan())
    };
    let (outer, inner) = (reusable(&join.left)?, reusable(&join.right)?);

    let anti = |left, right| Join {
        left: Arc::new(left),
        right: Arc::new(right),
        ..join.clone()
    };
    let unequal = LogicalPlan::Join(Join {
        on: keys,
        filter: conjunction(others),
        ..anti(
            filter(outer.clone(), [!outer_nulls.clone()])?,
            inner.clone(),
        )
    });
    let parts = [
        anti(unequal, filter(inner.clone(), [inner_nulls])?),
        anti(filter(outer, [outer_nulls])?, inner),
    ];
    let mut plan = LogicalPlan::Union(Union {
        inputs: parts.map(|part| Arc::new(LogicalPlan::Join(part))).into(),
        schema: Arc::clone(&join.schema),
    });
    for (rows, body) in shared {
        plan = rows.around(body, plan)?;
    }
    Ok(Transformed::yes(plan))
}

/// The outer and the inner value of `(outer = inner) IS NOT FALSE`.
fn key_pair(test: &Expr, join: &Join) -> Result<Option<(Expr, Expr)>> {
    let Expr::IsNotFalse(operand) = test else {
        return Ok(None);
    };
    match operand.as_ref() {
        // The comparison of nested values has its own rules for the NULLs inside them.
        Expr::BinaryExpr(equal) if equal.op == Operator::Eq => {
            let (left, right) = (join.left.schema(), join.right.schema());
            let pair = find_valid_equijoin_key_pair(&equal.left, &equal.right, left, right)?;
            let is_key = |own: &_| can_hash(own) && !own.is_nested();
            Ok(pair.filter(|(outer, _)| outer.get_type(left).is_ok_and(|own| is_key(&own))))
        }
        _ => Ok(None),
    }
}
