//! `MERGE` as a join of the source with the target.
//!
//! The source is evaluated once, and kept in memory or in a temporary file (`kept`). `candidates` finds the target rows
//! that may match by the equalities of `ON` (`keys`), without reading other columns. `join` joins the source with those
//! rows, in pieces that fit in memory. `WHEN NOT MATCHED BY SOURCE` then scans the rows that nothing matched.

mod candidates;
mod join;
mod kept;
mod keys;

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::{Case, Expr, JoinType, lit};
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use roaring::RoaringTreemap;
use tidegate_apply::edit::RowEdits;
use tidegate_change::Result;
use tidegate_query::Rows;

use super::edits::{EditQuery, Matches, row_ids};
use super::lineage::record_merge;
use super::target::Target;
use crate::error::from_datafusion;
use crate::plan::comparisons::{PaddingRewriter, RowOrder};
use crate::plan::{Executor, Planner};
use crate::sources::{ROW_ID, Subset};
use crate::syntax::statement::{Action, Merge, MergeClause, When};
use join::Join;
use kept::Kept;
use keys::JoinKeys;

pub(super) async fn edits(
    planner: &mut Planner<'_>,
    target: &Arc<Target>,
    merge: &Merge,
) -> Result<RowEdits> {
    let plan = planner.query(&merge.source_query("*")?).await?;
    planner.warn_of_comparisons(&plan, RowOrder::Ignored)?;
    let qualifier = plan
        .schema()
        .iter()
        .next()
        .and_then(|(name, _)| name.cloned());
    let name = qualifier.unwrap_or_else(|| "__tidegate_source".into());
    let executor = planner.executor()?;
    let source = Kept::collect(&executor, name, executor.execute(&plan).await?);
    let source = source.boxed().await?;
    let source_columns = Arc::clone(source.rows()?.schema());
    let stored = target.rows(Subset::All)?;
    let target_columns = Arc::clone(stored.schema());
    planner.note_origins(&plan, &source_columns)?;
    planner.note_origins(stored.plan(), &target_columns)?;
    let both = source_columns
        .join(&target_columns)
        .map_err(from_datafusion)?;
    let mut on = planner.expression(&merge.on, &both).await?;
    let id = || target.column(ROW_ID);
    let kinds = [
        (When::Matched, &both, id().is_not_null()),
        (When::NotMatched, &*source_columns, id().is_null()),
    ];
    let mut joined = query(planner, (target, merge), &kinds, &source_columns).await?;
    let kinds = [(When::NotMatchedBySource, &*target_columns, lit(true))];
    let unmatched = query(planner, (target, merge), &kinds, &source_columns).await?;
    let clauses = Vec::from_iter(joined.clauses.iter().chain(&unmatched.clauses));
    record_merge(planner, target, &plan, &on, &clauses)?;

    // The kept rows no longer tell which columns are padded.
    let mut padding = PaddingRewriter::default();
    let mut ignore_padding = || {
        padding.add_rows(&source_columns, &plan)?;
        padding.add_rows(&target_columns, stored.plan())?;
        let values = joined.clauses.iter_mut().flat_map(|(_, values)| values);
        for value in values.chain([&mut joined.clause, &mut on]) {
            *value = padding.expression(std::mem::take(value))?;
        }
        let values = joined.clauses.iter().flat_map(|(_, values)| values);
        padding.messages(values.chain([&joined.clause, &on]))
    };
    planner.warn_of_differences(ignore_padding().map_err(from_datafusion)?);

    let (joined, executor) = (Arc::new(joined), planner.executor()?);
    let inserts = merge.clauses.iter().any(|own| own.when == When::NotMatched);
    let join = Join {
        keys: JoinKeys::of(target, &on, &source_columns, &target_columns),
        on,
        kind: if inserts {
            JoinType::Left
        } else {
            JoinType::Inner
        },
        query: Arc::clone(&joined),
        executor: executor.clone(),
        target: Arc::clone(target),
    };
    let results = join.results(source).boxed().await?;
    if unmatched.clauses.is_empty() {
        return Ok(joined.edits(untyped(results), target));
    }
    let matched = Arc::new(Mutex::new(RoaringTreemap::new()));
    let noted = Arc::clone(&matched);
    let results = results.inspect_ok(move |batch| {
        let mut noted = noted.lock().unwrap_or_else(PoisonError::into_inner);
        noted.extend(row_ids(batch).iter().flatten());
    });
    let (first, target) = (joined.edits(untyped(results), target), Arc::clone(target));
    let second = async move {
        let matched = std::mem::take(&mut *matched.lock().unwrap_or_else(PoisonError::into_inner));
        unmatched_edits(executor, &target, Arc::new(unmatched), matched)
    };
    Ok(first.chain(stream::once(second).flatten()).boxed())
}

/// The clauses of some kinds. Each kind has the columns that its clauses see, and the condition for its rows.
async fn query(
    planner: &mut Planner<'_>,
    (target, merge): (&Target, &Merge),
    kinds: &[(When, &DFSchema, Expr)],
    source: &DFSchema,
) -> Result<EditQuery> {
    let (mut cases, mut clauses) = (Vec::new(), Vec::new());
    // The nested CASE evaluates a condition only for the rows of its kind, which AND would not guarantee.
    for (when, scope, is_of_kind) in kinds {
        let mut branches = Vec::new();
        for clause in &merge.clauses {
            if clause.when != *when {
                continue;
            }
            let applies = match &clause.condition {
                Some(condition) => planner.expression(condition, scope).await?,
                None => lit(true),
            };
            branches.push((Box::new(applies), Box::new(lit(clauses.len() as i64))));
            let values = target.values(planner, &clause.action, scope, source);
            clauses.push((clause.action.clone(), values.await?));
        }
        if !branches.is_empty() {
            let first = Expr::Case(Case::new(None, branches, None));
            cases.push((Box::new(is_of_kind.clone()), Box::new(first)));
        }
    }
    Ok(EditQuery {
        clause: match cases.is_empty() {
            true => lit(ScalarValue::Int64(None)),
            false => Expr::Case(Case::new(None, cases, None)),
        },
        clauses,
        matches: matches(&merge.clauses),
    })
}

/// The edits of the target rows that no source row matched.
fn unmatched_edits(
    executor: Executor,
    target: &Arc<Target>,
    query: Arc<EditQuery>,
    matched: RoaringTreemap,
) -> RowEdits {
    let (planned, scanned) = (Arc::clone(&query), Arc::clone(target));
    let results = async move {
        let rows = scanned.rows(Subset::Except(Arc::new(matched)))?;
        let results = executor.execute(&planned.plan(rows, &scanned)?).await;
        results.map(Rows::into_stream)
    };
    query.edits(untyped(stream::once(results.boxed()).try_flatten()), target)
}

/// Results of queries that are not planned yet. Edits take their columns by position.
fn untyped(results: impl Stream<Item = Result<RecordBatch>> + Send + 'static) -> Rows {
    Rows::new(Arc::new(Schema::empty()), results)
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
