//! Uncorrelated scalar subqueries in filters and projections.
//!
//! A subquery is a constant with an earlier and a current value. If they differ, the operator's input is scanned for the
//! rows whose result differs too.

use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{Result as PlanResult, ScalarValue, internal_err};
use datafusion::logical_expr::{Expr, LogicalPlan, lit};

use super::evaluator::slices;
use super::rows::{Change, conform, nullable, subtract, union};
use super::{Attempt, Evaluator, Stop};
use crate::dml::encode_rows;
use crate::sources::TableRows;

/// The subqueries in the expressions of one operator.
pub(super) fn subqueries_of(node: &LogicalPlan) -> Vec<Arc<LogicalPlan>> {
    let mut plans = Vec::new();
    let _infallible = node.apply_subqueries(|subquery| {
        if let LogicalPlan::Subquery(subquery) = subquery {
            plans.push(Arc::clone(&subquery.subquery));
        }
        Ok(TreeNodeRecursion::Continue)
    });
    plans
}

/// The values of subqueries, by the address of their plans. Plans that read different tables can be equal.
#[derive(Default)]
pub(super) struct SubqueryValues(Mutex<Vec<(Arc<LogicalPlan>, ScalarValue)>>);

impl SubqueryValues {
    fn insert(&self, plan: &Arc<LogicalPlan>, rows: &RecordBatch) -> Attempt<()> {
        let value = match rows.num_rows() {
            0 => ScalarValue::try_from(rows.schema_ref().field(0).data_type())?,
            1 => ScalarValue::try_from_array(rows.column(0), 0)?,
            _ => {
                let reason = "a scalar subquery has several rows";
                return Err(Stop::Recompute(reason.to_owned()));
            }
        };
        let mut values = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        values.push((Arc::clone(plan), value));
        Ok(())
    }

    /// Replaces the subqueries of an expression with their values.
    pub(super) fn bind(&self, expression: Expr) -> PlanResult<Transformed<Expr>> {
        let values = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        expression.transform_up(|part| {
            let Expr::ScalarSubquery(wanted) = &part else {
                return Ok(Transformed::no(part));
            };
            match values
                .iter()
                .find(|(plan, _)| Arc::ptr_eq(plan, &wanted.subquery))
            {
                Some((_, value)) => Ok(Transformed::yes(lit(value.clone()))),
                None => internal_err!("a subquery was used before its change was computed"),
            }
        })
    }
}

impl Evaluator {
    /// The change of an operator with subqueries. Later lookups through it use their current values.
    pub(super) async fn subquery_change(
        &self,
        plan: &LogicalPlan,
        input: &LogicalPlan,
    ) -> Attempt<Change> {
        let earlier_values = SubqueryValues::default();
        let mut has_changed = false;
        for subquery in subqueries_of(plan) {
            let change = self.change(&subquery).await?.consolidated()?;
            let current = self.run(LogicalPlan::clone(&subquery)).await?;
            let earlier = union(&subtract(&current, &change.added)?, &change.removed)?;
            self.subqueries.insert(&subquery, &current)?;
            earlier_values.insert(&subquery, &earlier)?;
            has_changed |= change.all_rows()?.num_rows() > 0;
        }
        let earlier = plan
            .clone()
            .map_expressions(|value| earlier_values.bind(value))?
            .data;
        let mut change = self.change(input).await?.consolidated()?;
        if has_changed {
            let affected = self.affected_rows(&earlier, plan, input).await?;
            let affected = subtract(&affected, &change.added)?;
            change.removed = union(&change.removed, &affected)?;
            change.added = union(&change.added, &affected)?;
        }
        Ok(Change {
            removed: self.apply(&earlier, change.removed).await?,
            added: self.apply(plan, change.added).await?,
        })
    }

    /// The current rows of the input for which the expressions of two operators differ.
    async fn affected_rows(
        &self,
        earlier: &LogicalPlan,
        current: &LogicalPlan,
        input: &LogicalPlan,
    ) -> Attempt<RecordBatch> {
        let earlier = self.compile(&earlier.expressions(), input.schema())?;
        let current = self.compile(&current.expressions(), input.schema())?;
        let tables = TableRows::all_in(input)?;
        let rows_max = tables.iter().map(|table| self.rows_max(table)).max();
        let schema = nullable(input.schema());
        let mut affected = self.collector(input.schema());
        let mut count = 0;
        let mut batches = self.scan(input.clone()).await?;
        while let Some(batch) = batches.next_batch().await? {
            for rows in slices(conform(&schema, batch.columns(), batch.num_rows())?) {
                let before = encode_rows(&earlier.evaluate(&rows)?)?;
                let after = encode_rows(&current.evaluate(&rows)?)?;
                let differs: BooleanArray = (0..rows.num_rows())
                    .map(|row| Some(before.row(row).data() != after.row(row).data()))
                    .collect();
                count += differs.true_count() as u64;
                affected.push(&filter_record_batch(&rows, &differs)?)?;
            }
            if rows_max.is_some_and(|rows_max| count > rows_max) {
                let reason =
                    "a subquery's new value affects so many rows that recomputing is cheaper";
                return Err(Stop::Recompute(reason.to_owned()));
            }
        }
        affected.finish()
    }
}
