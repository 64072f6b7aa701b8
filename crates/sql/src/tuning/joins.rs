//! Removes rows before the joins and aggregates that would otherwise process them in vain.
//!
//! DataFusion joins tables in the order of the query, and computes a correlated aggregate for every key. Without
//! statistics of columns, another order could be far worse, because a join may multiply rows. A semi-join never does.
//! So a small table with a condition is read a second time, for a semi-join at the scan that its key restricts:
//!
//! ```sql
//! SELECT * FROM part JOIN (SELECT l_partkey, avg(l_tax) FROM lineitem GROUP BY 1) ON l_partkey = p_partkey WHERE p_size = 1
//! -- aggregates only
//! lineitem SEMI JOIN (SELECT p_partkey FROM part WHERE p_size = 1) ON l_partkey = p_partkey
//! ```
//!
//! A query's own semi-join, such as that of `IN`, moves below the joins of larger tables that have no condition.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{NullEquality, Result};
use datafusion::logical_expr::{Join, JoinConstraint, JoinType, LogicalPlan, Projection};

use super::keys::{bounds, column, equal_keys, is_filtered_table, is_table, origin};
use crate::corrections::any_node;
use crate::sources::TableRows;

/// A table is read again only for a plan with one that is this many times larger, which bounds the loss if it removes nothing.
const SIZE_RATIO_MIN: u64 = 8;

/// The way from an operator down to one of its descendants: the number of each input.
type InputPath = Vec<usize>;

pub(super) fn restrict_inputs(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join) = &node else {
        return Ok(Transformed::no(node));
    };
    if let Some(moved) = lowered_semi_join(join)? {
        return Ok(Transformed::yes(moved));
    }

    // These are the inputs whose rows without a match do not affect the result.
    let sides: &[usize] = match join.join_type {
        JoinType::Inner | JoinType::LeftSemi => &[0, 1],
        JoinType::Left | JoinType::LeftAnti | JoinType::LeftMark => &[1],
        _ => &[],
    };
    let (inputs, pairs) = (node.inputs(), equal_keys(join));
    let mut result = Transformed::no(node.clone());
    for &side in sides {
        // The smallest table is the likeliest to be a dimension with a selective condition.
        let candidates = pairs.iter().flat_map(|keys| {
            let tables = bounds(inputs[1 - side], keys[1 - side]).into_iter();
            tables.filter_map(|table| Some((stored_bytes(table.0)?, table, keys[side])))
        });
        let Some((bytes, table, key)) = candidates.min_by_key(|(bytes, ..)| *bytes) else {
            continue;
        };
        let is_small = stored_bytes(inputs[side]).is_some_and(|own| own / SIZE_RATIO_MIN >= bytes);
        let is_applied = || bounds(inputs[side], key).contains(&table);
        if is_small
            && !is_applied()
            && let Some((path, key)) = path_to_scan(inputs[side], key)
        {
            let path = [vec![side], path].concat();
            let restricted = replace(result.data, &path, &|scan| semi_join(scan, key, table));
            result = Transformed::yes(restricted?);
        }
    }
    Ok(result)
}

/// The way to the lowest operator at which a key can be restricted, if it passes a join or an aggregate.
fn path_to_scan(mut plan: &LogicalPlan, mut key: usize) -> Option<(InputPath, usize)> {
    let (mut path, mut saves_work) = (Vec::new(), false);
    while !is_filtered_table(plan)
        && let Some((input, lower_key)) = origin(plan, key)
    {
        saves_work |= matches!(plan, LogicalPlan::Join(_) | LogicalPlan::Aggregate(_));
        path.push(input);
        (plan, key) = (plan.inputs()[input], lower_key);
    }
    saves_work.then_some((path, key))
}

/// A semi-join with a condition in its subquery, below the joins that only add columns of larger tables.
fn lowered_semi_join(semi: &Join) -> Result<Option<LogicalPlan>> {
    let (&[[mut key, right_key]], 1) = (&equal_keys(semi)[..], semi.on.len()) else {
        return Ok(None);
    };
    if semi.join_type != JoinType::LeftSemi || semi.filter.is_some() || !has_condition(&semi.right)?
    {
        return Ok(None);
    }

    let (mut plan, mut path, mut lowest) = (semi.left.as_ref(), Vec::new(), None);
    while let Some((input, lower_key)) = origin(plan, key) {
        let inputs = plan.inputs();
        let is_join = match plan {
            LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_) => false,
            LogicalPlan::Join(_)
                if !has_condition(inputs[1 - input])?
                    && stored_bytes(inputs[input])
                        .is_some_and(|own| Some(own) <= stored_bytes(inputs[1 - input])) =>
            {
                true
            }
            _ => break,
        };
        path.push(input);
        (plan, key) = (inputs[input], lower_key);
        if is_join {
            lowest = Some((path.clone(), key));
        }
    }

    let lowered = lowest.map(|(path, key)| {
        let restrict = |rows| semi_join(rows, key, (&semi.right, right_key));
        replace(semi.left.as_ref().clone(), &path, &restrict)
    });
    lowered.transpose()
}

pub(super) fn has_condition(plan: &LogicalPlan) -> Result<bool> {
    any_node(plan, |node| matches!(node, LogicalPlan::Filter(_)))
}

/// The size of the largest table that a plan reads. It is unknown if the plan reads anything else.
fn stored_bytes(plan: &LogicalPlan) -> Option<u64> {
    match plan {
        LogicalPlan::TableScan(scan) if is_table(plan) => TableRows::of(scan)?.stored_bytes(),
        _ => {
            let sizes: Option<Vec<u64>> = plan.inputs().into_iter().map(stored_bytes).collect();
            sizes?.into_iter().max()
        }
    }
}

/// The rows whose key is in a column of another plan.
fn semi_join(rows: LogicalPlan, key: usize, wanted: (&LogicalPlan, usize)) -> Result<LogicalPlan> {
    // Both plans may read the same table under the same name.
    let values = vec![column(wanted.0, wanted.1).alias("__tidegate_wanted")];
    let wanted = LogicalPlan::Projection(Projection::try_new(values, Arc::new(wanted.0.clone()))?);
    let on = vec![(column(&rows, key), column(&wanted, 0))];
    let join = Join::try_new(
        Arc::new(rows),
        Arc::new(wanted),
        on,
        None,
        JoinType::LeftSemi,
        JoinConstraint::On,
        NullEquality::NullEqualsNothing,
        false,
    );
    join.map(LogicalPlan::Join)
}

/// Replaces a descendant by a plan with the same columns.
fn replace(
    plan: LogicalPlan,
    path: &[usize],
    change: &dyn Fn(LogicalPlan) -> Result<LogicalPlan>,
) -> Result<LogicalPlan> {
    let Some((&next, rest)) = path.split_first() else {
        return change(plan);
    };
    let mut numbers = 0..;
    let replaced = plan.map_children(|input| match numbers.next() == Some(next) {
        true => replace(input, rest, change).map(Transformed::yes),
        false => Ok(Transformed::no(input)),
    });
    Ok(replaced?.data)
}
