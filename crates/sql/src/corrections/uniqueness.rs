//! DataFusion takes a group's key to be unique after a join or a generator has repeated it, and an aggregate has grouped
//! by it and by other columns. It would then drop a `DISTINCT`, a join, or a key of `GROUP BY` or `ORDER BY`, and ignore
//! ties in a window:
//!
//! ```sql
//! SELECT DISTINCT g FROM (SELECT l.g, n FROM (SELECT g FROM t GROUP BY g) l JOIN t r ON l.g = r.g GROUP BY l.g, n)
//! ```
//!
//! It derives these functional dependencies whenever it rebuilds an operator, so they are corrected before each use.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{Dependency, FunctionalDependence, FunctionalDependencies, Result};
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan};

use super::any_node;

/// The input position of a column that is not a copy of an input column.
const COMPUTED: usize = usize::MAX;

pub(super) fn correct_distinct_or_sort(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match node {
        LogicalPlan::Distinct(_) | LogicalPlan::Sort(_) => correct(node),
        _ => Ok(Transformed::no(node)),
    }
}

pub(crate) fn correct(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if any_node(&plan, repeats_keys)? {
        plan.transform_up_with_subqueries(derive)
    } else {
        Ok(Transformed::no(plan))
    }
}

fn dependencies(plan: &LogicalPlan) -> &FunctionalDependencies {
    plan.schema().functional_dependencies()
}

fn repeats_keys(node: &LogicalPlan) -> bool {
    match node {
        // An aggregate with grouping sets has no dependencies.
        LogicalPlan::Aggregate(aggregate) if !dependencies(node).is_empty() => {
            let mut keys = dependencies(&aggregate.input).iter();
            keys.any(|key| key.mode == Dependency::Multi)
        }
        _ => false,
    }
}

/// Replaces an operator's dependencies, and reports no change, because the optimizer would then derive them again.
fn derive(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut derived = match &node {
        LogicalPlan::Aggregate(aggregate) if repeats_keys(&node) => after_aggregate(aggregate),
        _ => dependencies(&node.clone().recompute_schema()?).clone(),
    };
    let schema = match &mut node {
        LogicalPlan::Unnest(node) => &mut node.schema,
        LogicalPlan::Aggregate(node) => &mut node.schema,
        LogicalPlan::Projection(node) => &mut node.schema,
        LogicalPlan::SubqueryAlias(node) => &mut node.schema,
        LogicalPlan::Window(node) => &mut node.schema,
        LogicalPlan::Join(node) => &mut node.schema,
        _ => return Ok(Transformed::no(node)),
    };
    // Decorrelation adds columns to an input without updating the schemas above it.
    if !derived.is_valid(schema.fields().len()) {
        derived = FunctionalDependencies::empty();
    }
    if *schema.functional_dependencies() != derived {
        *schema = Arc::new((**schema).clone().with_functional_dependencies(derived)?);
    }
    Ok(Transformed::no(node))
}

/// A key of the input is unique only if it determines all the groups.
fn after_aggregate(node: &Aggregate) -> FunctionalDependencies {
    let position = |group: &Expr| {
        node.input
            .schema()
            .maybe_index_of_column(group.try_as_col()?)
    };
    let positions = Vec::from_iter(
        node.group_expr
            .iter()
            .map(|group| position(group).unwrap_or(COMPUTED)),
    );
    let (groups, width) = (
        Vec::from_iter(0..positions.len()),
        node.schema.fields().len(),
    );
    let mut keys = dependencies(&node.input)
        .project_functional_dependencies(&positions, width)
        .to_vec();
    let determines_groups = |key: &FunctionalDependence| {
        groups
            .iter()
            .all(|group| key.target_indices.contains(group))
    };
    if !keys.iter().any(determines_groups) {
        let is_nullable = groups
            .iter()
            .any(|group| node.schema.field(*group).is_nullable());
        keys.push(FunctionalDependence::new(
            groups.clone(),
            groups.clone(),
            is_nullable,
        ));
    }
    for key in keys.iter_mut().filter(|key| determines_groups(key)) {
        (key.mode, key.target_indices) = (Dependency::Single, (0..width).collect());
    }
    FunctionalDependencies::new(keys)
}
