//! `MERGE` as a join of the source with the target.
//!
//! The source is evaluated once and kept in memory. If `ON` equates every key column with a source expression, the
//! key index selects the target rows; otherwise the target is scanned.

use std::sync::Arc;

use arrow::array::{ArrayRef, new_empty_array};
use arrow::compute::concat;
use arrow::datatypes::{DataType, Field};
use datafusion::common::DFSchema;
use datafusion::datasource::MemTable;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Case, Expr, ExprSchemable, JoinType, LogicalPlanBuilder, Operator, ident, lit,
};
use futures::StreamExt;
use tidegate_apply::edit::RowEdits;
use tidegate_change::Result;
use tidegate_query::ScanPlan;

use super::edits::{EditQuery, Matches, project};
use super::target::Target;
use crate::error::{from_arrow, from_datafusion};
use crate::functions::{Function, table_type};
use crate::plan::Planner;
use crate::sources::{ROW_ID, scan_of};
use crate::syntax::statement::{Action, Merge, MergeClause, When};

/// Never NULL in a source row, whose other columns may all be.
const IN_SOURCE: &str = "__tidegate_in_source";

pub(super) async fn edits(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    merge: &Merge,
) -> Result<RowEdits> {
    let (source, memory) = materialize(planner, merge).await?;
    let (source_columns, target_columns) = (
        Arc::clone(source.schema()),
        Arc::clone(target.rows(None)?.schema()),
    );
    let both = source_columns
        .join(&target_columns)
        .map_err(from_datafusion)?;
    let on = planner.expression(&merge.on, &both).await?;
    let (mut kinds, mut clauses) = (Vec::new(), Vec::new());
    let (in_source, in_target) = (|| ident(IN_SOURCE), || target.column(ROW_ID));
    // The nested CASE evaluates a condition only for the rows of its kind, which AND would not guarantee.
    for (when, scope, is_of_kind) in [
        (
            When::Matched,
            &both,
            in_source().is_not_null().and(in_target().is_not_null()),
        ),
        (When::NotMatched, &*source_columns, in_target().is_null()),
        (
            When::NotMatchedBySource,
            &*target_columns,
            in_source().is_null(),
        ),
    ] {
        let mut branches = Vec::new();
        for clause in &merge.clauses {
            if clause.when != when {
                continue;
            }
            let applies = match &clause.condition {
                Some(condition) => planner.expression(condition, scope).await?,
                None => lit(true),
            };
            branches.push((Box::new(applies), Box::new(lit(clauses.len() as i64))));
            let values = target.values(planner, &clause.action, scope, &source_columns);
            clauses.push((clause.action.clone(), values.await?));
        }
        if !branches.is_empty() {
            let first = Expr::Case(Case::new(None, branches, None));
            kinds.push((Box::new(is_of_kind), Box::new(first)));
        }
    }
    let query = EditQuery {
        rows: join(planner, target, merge, source, on).await?,
        clause: Expr::Case(Case::new(None, kinds, None)),
        clauses,
        matches: matches(&merge.clauses),
    };
    let edits = query.run(planner, target).await?;
    Ok(edits
        .inspect(move |_| {
            let _held_until_the_end = &memory;
        })
        .boxed())
}

/// The pairs of rows that match, and the unmatched rows that some clause applies to.
async fn join(
    planner: &Planner<'_>,
    target: &Target,
    merge: &Merge,
    source: LogicalPlanBuilder,
    on: Expr,
) -> Result<LogicalPlanBuilder> {
    let has = |when| merge.clauses.iter().any(|clause| clause.when == when);
    let join = match (has(When::NotMatched), has(When::NotMatchedBySource)) {
        (false, false) => JoinType::Inner,
        (true, false) => JoinType::Left,
        (false, true) => JoinType::Right,
        (true, true) => JoinType::Full,
    };
    let located = if has(When::NotMatchedBySource) {
        None
    } else {
        locate(planner, target, &source, &on).await?
    };
    let rows = target
        .rows(located)?
        .build()
        .and_then(|rows| source.join_on(rows, join, [on]));
    rows.map_err(from_datafusion)
}

/// Delta allows several matches of one row only for an unconditional `DELETE` and for an insert-only merge.
fn matches(clauses: &[MergeClause]) -> Matches {
    match clauses.iter().find(|clause| clause.when == When::Matched) {
        Some(MergeClause {
            condition: None,
            action: Action::Delete,
            ..
        }) => Matches::Distinct,
        _ if clauses.iter().all(|clause| clause.when == When::NotMatched) => Matches::Distinct,
        _ => Matches::Unique,
    }
}

async fn materialize(
    planner: &mut Planner<'_>,
    merge: &Merge,
) -> Result<(LogicalPlanBuilder, MemoryReservation)> {
    let plan = planner
        .query(&merge.source_query(&format!("*, true AS {IN_SOURCE}"))?)
        .await?;
    let name = plan
        .schema()
        .qualified_field(0)
        .0
        .cloned()
        .unwrap_or_else(|| "__tidegate_source".into());
    let memory = MemoryConsumer::new("the source of MERGE")
        .register(&planner.state.runtime_env().memory_pool);
    let (mut rows, mut batches) = (planner.execute(&plan).await?, Vec::new());
    while let Some(batch) = rows.next_batch().await? {
        for column in batch.columns() {
            memory
                .try_grow(
                    column
                        .to_data()
                        .get_slice_memory_size()
                        .map_err(from_arrow)?,
                )
                .map_err(from_datafusion)?;
        }
        batches.push(batch);
    }
    let table =
        MemTable::try_new(Arc::clone(rows.schema()), vec![batches]).map_err(from_datafusion)?;
    Ok((scan_of(name, Arc::new(table))?, memory))
}

/// The target rows that have a key of the source, if the index can find them.
async fn locate(
    planner: &Planner<'_>,
    target: &Target,
    source: &LogicalPlanBuilder,
    on: &Expr,
) -> Result<Option<ScanPlan>> {
    let keys = target.scan.indexed_keys()?;
    let values: Option<Vec<_>> = keys
        .iter()
        .map(|key| key_value(target, key, source.schema(), on))
        .collect();
    let Some(values) = values.filter(|values| !values.is_empty()) else {
        return Ok(None);
    };
    let mut parts: Vec<Vec<ArrayRef>> = keys
        .iter()
        .map(|key| vec![new_empty_array(key.data_type())])
        .collect();
    let mut rows = planner.execute(&project(source.clone(), values)?).await?;
    while let Some(batch) = rows.next_batch().await? {
        parts
            .iter_mut()
            .zip(batch.columns())
            .for_each(|(parts, column)| parts.push(Arc::clone(column)));
    }
    let columns = parts
        .iter()
        .map(|parts| concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>()));
    let columns = columns.collect::<Result<Vec<_>, _>>().map_err(from_arrow)?;
    target.scan.plan_keys(&columns).await
}

/// The source expression that `ON` equates with a key column, as a value of that column's type.
fn key_value(target: &Target, key: &Field, source: &DFSchema, on: &Expr) -> Option<Expr> {
    let column = target.column(key.name());
    split_conjunction(on).into_iter().find_map(|term| {
        let Expr::BinaryExpr(BinaryExpr {
            left,
            op: Operator::Eq | Operator::IsNotDistinctFrom,
            right,
        }) = term
        else {
            return None;
        };
        let (_, value) = [(left, right), (right, left)]
            .into_iter()
            .find(|(side, _)| ***side == column)?;
        let is_of_source = value
            .column_refs()
            .iter()
            .all(|column| source.has_column(column));
        // Equal values must convert to exactly the stored key.
        let is_exact = |own: &DataType| own.is_integer() || matches!(own, DataType::Decimal128(..));
        let from = table_type(&value.get_type(source).ok()?);
        let converts = from == *key.data_type() || (is_exact(&from) && is_exact(key.data_type()));
        (is_of_source && converts && !value.is_volatile())
            .then(|| Function::TryCast(key.data_type().clone()).call(vec![*value.clone()]))
    })
}
