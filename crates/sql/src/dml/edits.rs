//! Runs the query of `UPDATE`, `DELETE` or `MERGE`, and converts its rows to edits.
//!
//! A result row holds the number of the clause that applies, the target row's id, its stored columns, and the new
//! values.

use std::sync::Arc;

use arrow::array::{AsArray, BooleanArray, RecordBatch, UInt64Array};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;
use datafusion::logical_expr::{Case, Expr, LogicalPlan, LogicalPlanBuilder, ident, lit};
use futures::{StreamExt, TryStreamExt, stream};
use roaring::RoaringTreemap;
use tidegate_apply::edit::{RowEdit, RowEdits, TargetRows};
use tidegate_change::{Code, Error, Result};
use tidegate_query::Rows;

use super::target::{Target, as_stored};
use crate::error::{from_arrow, from_datafusion};
use crate::sources::ROW_ID;
use crate::syntax::statement::Action;

const CLAUSE: &str = "__tidegate_clause";

/// What it means that a target row appears more than once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Matches {
    /// It is edited once.
    Distinct,
    /// The statement fails.
    Unique,
}

pub(super) struct EditQuery {
    /// The position in `clauses` of the one that applies to a row, or NULL.
    pub(super) clause: Expr,
    /// Each action, with its value for every visible column.
    pub(super) clauses: Vec<(Action, Vec<Expr>)>,
    pub(super) matches: Matches,
}

pub(super) fn project(rows: LogicalPlanBuilder, values: Vec<Expr>) -> Result<LogicalPlan> {
    let named = values
        .into_iter()
        .enumerate()
        .map(|(number, value)| value.alias(format!("__tidegate_{number}")));
    rows.project(named.collect::<Vec<_>>())
        .and_then(LogicalPlanBuilder::build)
        .map_err(from_datafusion)
}

impl EditQuery {
    /// The query over some rows of the target, or of its join with a source.
    pub(super) fn plan(&self, rows: LogicalPlanBuilder, target: &Target) -> Result<LogicalPlan> {
        let mut values = vec![ident(CLAUSE), target.column(ROW_ID)];
        values.extend(
            target
                .stored
                .fields()
                .iter()
                .map(|field| target.old_value(field)),
        );
        for (position, field) in target.visible.fields().iter().enumerate() {
            values.push(self.new_value(position, target.old_value(field)));
        }
        let mut inputs: Vec<_> = rows
            .schema()
            .columns()
            .into_iter()
            .map(Expr::Column)
            .collect();
        inputs.push(self.clause.clone().alias(CLAUSE));
        project(rows.project(inputs).map_err(from_datafusion)?, values)
    }

    /// Converts the results of one or more such queries, and computes them on the SQL threads.
    pub(super) fn edits(&self, results: Rows, target: &Arc<Target>) -> RowEdits {
        let mut converter = Converter {
            target: Arc::clone(target),
            files: target
                .scan
                .snapshot
                .files
                .iter()
                .map(|file| file.path.as_str().into())
                .collect(),
            actions: self
                .clauses
                .iter()
                .map(|(action, _)| action.clone())
                .collect(),
            matches: self.matches,
            seen: RoaringTreemap::new(),
        };
        let batches = target.deadline.stream(results).into_stream();
        let edits = batches.map(move |batch| converter.convert(&batch?));
        let edits = edits.map_ok(|edits| stream::iter(edits).map(Ok));
        edits.try_flatten().boxed()
    }

    /// `CASE` evaluates a clause's value only for the rows of that clause, so a condition can guard it.
    fn new_value(&self, position: usize, stored: Expr) -> Expr {
        let values = (0_i64..)
            .zip(&self.clauses)
            .filter(|(_, (action, _))| !matches!(action, Action::Delete))
            .map(|(number, (_, values))| (number, &values[position]));
        let changes = values.filter(|(_, value)| **value != stored);
        let branches: Vec<_> = changes
            .map(|(number, value)| (Box::new(lit(number)), Box::new(value.clone())))
            .collect();
        if branches.is_empty() {
            stored
        } else {
            Expr::Case(Case::new(
                Some(Box::new(ident(CLAUSE))),
                branches,
                Some(Box::new(stored)),
            ))
        }
    }
}

/// The id of each result row's target row; NULL for a source row without a match.
pub(super) fn row_ids(results: &RecordBatch) -> &UInt64Array {
    results.column(1).as_primitive()
}

struct Converter {
    target: Arc<Target>,
    files: Vec<Arc<str>>,
    actions: Vec<Action>,
    matches: Matches,
    seen: RoaringTreemap,
}

impl Converter {
    fn convert(&mut self, batch: &RecordBatch) -> Result<Vec<RowEdit>> {
        let mut clauses: Vec<_> = batch.column(0).as_primitive::<Int64Type>().iter().collect();
        for (clause, id) in clauses.iter_mut().zip(row_ids(batch)) {
            // As in Databricks Runtime 16, a match counts only if a clause applies to it.
            if clause.is_some() && id.is_some_and(|id| !self.seen.insert(id)) {
                if self.matches == Matches::Unique {
                    return Err(multiple_matches());
                }
                *clause = None;
            }
        }
        let mut edits = Vec::new();
        for (number, action) in (0..).zip(&self.actions) {
            let applies: BooleanArray = clauses
                .iter()
                .map(|clause| Some(*clause == Some(number)))
                .collect();
            if applies.true_count() > 0 {
                edits.push(self.edit(
                    action,
                    &filter_record_batch(batch, &applies).map_err(from_arrow)?,
                )?);
            }
        }
        Ok(edits)
    }

    fn edit(&self, action: &Action, batch: &RecordBatch) -> Result<RowEdit> {
        let (stored, new) = batch.columns()[2..].split_at(self.target.stored.fields().len());
        let old = || -> Result<TargetRows> {
            let ids = row_ids(batch).values().iter();
            Ok(TargetRows {
                rows: as_stored(&self.target.stored, stored)?,
                omits_values: self.target.omits_values,
                addresses: ids
                    .map(|id| (Arc::clone(&self.files[(id >> 32) as usize]), *id as u32))
                    .collect(),
            })
        };
        Ok(match action {
            Action::Insert(_) => RowEdit::Insert(self.target.new_rows(new)?),
            Action::Update(_) => RowEdit::Update(old()?, self.target.new_rows(new)?),
            Action::Delete => RowEdit::Delete(old()?),
        })
    }
}

fn multiple_matches() -> Error {
    Error::new(Code::DuplicateKey, "multiple source rows match the same target row in MERGE")
        .with_hint("keep one source row for each key: QUALIFY row_number() OVER (PARTITION BY key ORDER BY sequence DESC) = 1")
}
