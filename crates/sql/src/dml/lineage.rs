//! The tables that `MERGE`, `UPDATE` and `DELETE` read, and the target columns that receive or match their columns.

use datafusion::common::Column;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use tidegate_change::Result;
use tidegate_engine::lineage::LineageInput;

use super::target::Target;
use crate::error::from_datafusion;
use crate::plan::Planner;
use crate::plan::lineage::{
    Origins, column_position, equalities, exact_origins, input_of, scanned_inputs,
};
use crate::syntax::statement::Action;

/// Records a `MERGE`. Each clause has a value for every column of the target.
pub(super) fn record_merge(
    planner: &Planner<'_>,
    target: &Target,
    source: &LogicalPlan,
    on: &Expr,
    clauses: &[&(Action, Vec<Expr>)],
) -> Result<()> {
    let origins = exact_origins(source);
    let origins_of = |value: &Expr| match value {
        Expr::Column(column) if target_column(target, column).is_none() => {
            let position = source
                .schema()
                .index_of_column_by_name(None, &column.name)?;
            Some(origins[position].clone())
        }
        _ => None,
    };
    let mut read = Vec::new();
    let mut reassigned = Vec::new();
    for (action, values) in clauses.iter().copied() {
        if matches!(action, Action::Update(_)) {
            reassigned.extend(assigned_columns(target, values, |value| {
                origins_of(value).is_none()
            }));
        }
        read.extend(read_by_subqueries(target, values)?);
        let mut used = values.iter().flat_map(Expr::column_refs);
        if used.all(|column| target_column(target, column).is_some()) {
            continue;
        }
        let mut columns = Vec::new();
        for (field, value) in target.visible.fields().iter().zip(values) {
            let copied = assigned(value).and_then(origins_of);
            columns.extend(copied.map(|origins| (field.name().clone(), origins)));
        }
        if matches!(action, Action::Update(_)) {
            for (left, right) in equalities(on) {
                if let Expr::Column(column) = left {
                    columns.extend(target_column(target, column).zip(origins_of(right)));
                }
            }
        }
        read.extend(scanned_inputs(source, &columns)?);
    }
    record(planner, target, read, &reassigned)
}

/// Records an `UPDATE` with these values, or a `DELETE`.
pub(super) fn record_modification(
    planner: &Planner<'_>,
    target: &Target,
    values: &[Expr],
) -> Result<()> {
    let reassigned = assigned_columns(target, values, |_| true);
    record(
        planner,
        target,
        read_by_subqueries(target, values)?,
        &reassigned,
    )
}

/// Every other table of the statement has only selected rows.
fn record(
    planner: &Planner<'_>,
    target: &Target,
    mut read: Vec<LineageInput>,
    reassigned: &[String],
) -> Result<()> {
    read.extend(planner.pinned.iter().map(|(name, scan)| LineageInput {
        is_filter: true,
        ..input_of(name, scan)
    }));
    planner.extend_lineage(&target.name, read, reassigned)
}

/// The columns that get a value for which `is_new` holds.
fn assigned_columns(
    target: &Target,
    values: &[Expr],
    is_new: impl Fn(&Expr) -> bool,
) -> Vec<String> {
    let columns = target.visible.fields().iter().zip(values);
    columns
        .filter(|(_, value)| assigned(value).is_some_and(&is_new))
        .map(|(field, _)| field.name().clone())
        .collect()
}

/// The value of an assignment, without its conversion to the column's type. None if the column keeps its value.
fn assigned(value: &Expr) -> Option<&Expr> {
    match value {
        Expr::ScalarFunction(conversion) => conversion.args.first(),
        _ => None,
    }
}

fn target_column(target: &Target, column: &Column) -> Option<String> {
    let mut names = target.visible.fields().iter().map(|field| field.name());
    let name = names.find(|name| name.eq_ignore_ascii_case(&column.name))?;
    (column.relation.as_ref() == Some(&target.qualifier)).then(|| name.clone())
}

fn read_by_subqueries(target: &Target, values: &[Expr]) -> Result<Vec<LineageInput>> {
    let mut subqueries = Vec::new();
    for value in values {
        let visited = value.apply(|node| {
            if let Expr::ScalarSubquery(scalar) = node {
                subqueries.push(scalar.subquery.as_ref());
            }
            Ok(TreeNodeRecursion::Continue)
        });
        visited.map_err(from_datafusion)?;
    }
    let mut read = Vec::new();
    for subquery in subqueries {
        read.extend(scanned_inputs(
            subquery,
            &correlated_columns(target, subquery),
        )?);
    }
    Ok(read)
}

/// The target columns that a subquery compares for equality with its own.
fn correlated_columns(target: &Target, plan: &LogicalPlan) -> Vec<(String, Origins)> {
    let inputs = plan.inputs().into_iter();
    let mut columns = Vec::from_iter(inputs.flat_map(|input| correlated_columns(target, input)));
    if let LogicalPlan::Filter(filter) = plan {
        let origins = exact_origins(plan);
        for (left, right) in equalities(&filter.predicate) {
            if let Expr::OuterReferenceColumn(_, column) = left {
                let position = column_position(right, plan.schema());
                let matched = position.map(|position| origins[position].clone());
                columns.extend(target_column(target, column).zip(matched));
            }
        }
    }
    columns
}
