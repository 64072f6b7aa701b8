//! Builds operators whose columns are already resolved and typed. DataFusion's builder would look them up by name.

use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, DataFusionError, NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Aggregate, Expr, Filter, Join, JoinConstraint, JoinType, LogicalPlan, Operator, Projection,
    Union, binary_expr, lit,
};

/// The most operators in a plan that is copied. Each level of nested subqueries may triple them.
pub(super) const COPIED_OPERATORS_MAX: usize = 5_000;

pub(super) fn columns_of(plan: &LogicalPlan) -> Vec<Column> {
    plan.schema().columns()
}

pub(super) fn values_of(columns: &[Column]) -> Vec<Expr> {
    columns.iter().cloned().map(Expr::Column).collect()
}

/// A value under the name and the qualifier of a column.
pub(super) fn named(value: Expr, column: &Column) -> Expr {
    if value.try_as_col() == Some(column) {
        return value;
    }
    value.alias_qualified(column.relation.clone(), &column.name)
}

pub(super) fn project(
    input: LogicalPlan,
    values: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    Projection::try_new(values.into_iter().collect(), Arc::new(input)).map(LogicalPlan::Projection)
}

/// Adds values after the columns of a plan.
pub(super) fn extend(
    input: LogicalPlan,
    values: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    let columns = values_of(&columns_of(&input));
    project(input, columns.into_iter().chain(values))
}

pub(super) fn filter(
    input: LogicalPlan,
    conditions: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    match conjunction(conditions) {
        Some(condition) => Filter::try_new(condition, Arc::new(input)).map(LogicalPlan::Filter),
        None => Ok(input),
    }
}

pub(super) fn aggregate(
    input: LogicalPlan,
    groups: Vec<Expr>,
    calls: Vec<Expr>,
) -> Result<LogicalPlan> {
    Aggregate::try_new(Arc::new(input), groups, calls).map(LogicalPlan::Aggregate)
}

pub(super) fn union(inputs: Vec<LogicalPlan>) -> Result<LogicalPlan> {
    if let [only] = inputs.as_slice() {
        return Ok(only.clone());
    }
    Union::try_new(inputs.into_iter().map(Arc::new).collect()).map(LogicalPlan::Union)
}

pub(super) fn join(
    left: LogicalPlan,
    right: LogicalPlan,
    kind: JoinType,
    conditions: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    // Only an inner join may lack a condition.
    let always = (kind != JoinType::Inner).then(|| lit(true));
    let join = Join::try_new(
        Arc::new(left),
        Arc::new(right),
        Vec::new(),
        conjunction(conditions).or(always),
        kind,
        JoinConstraint::On,
        NullEquality::NullEqualsNothing,
        false,
    );
    join.map(LogicalPlan::Join)
}

/// The conditions under which two lists of keys are the same, including their NULLs.
pub(super) fn same_keys(left: &[Column], right: &[Column]) -> Vec<Expr> {
    let pairs = values_of(left).into_iter().zip(values_of(right));
    pairs
        .map(|(left, right)| binary_expr(left, Operator::IsNotDistinctFrom, right))
        .collect()
}

/// An operator over other inputs, which have at least the columns that it uses.
pub(super) fn with_inputs(
    node: LogicalPlan,
    inputs: impl IntoIterator<Item = LogicalPlan>,
) -> Result<LogicalPlan> {
    let mut inputs = inputs.into_iter();
    let node = node.map_children(|old| Ok(Transformed::yes(inputs.next().unwrap_or(old))))?;
    node.data.recompute_schema()
}

/// Counts the operators of a plan and its subqueries.
pub(super) fn size_of(plan: &LogicalPlan) -> Result<usize> {
    let mut operators = 0;
    plan.apply_with_subqueries(|_| {
        operators += 1;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(operators)
}

/// Another use of a plan.
pub(super) fn copy(plan: &LogicalPlan) -> Result<LogicalPlan> {
    if size_of(plan)? > COPIED_OPERATORS_MAX {
        return Err(too_large());
    }
    Ok(plan.clone())
}

pub(super) fn too_large() -> DataFusionError {
    DataFusionError::Plan(format!(
        "the statement is too large: its nested subqueries expand to more than the limit of {COPIED_OPERATORS_MAX} operators"
    ))
}
