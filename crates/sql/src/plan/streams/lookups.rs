//! Limits the other side of a join to the rows that a stream's new rows can match: through the key index if the join
//! covers a table's key, and otherwise by the bounds of the join values, which skip files.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::Field;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    Distinct, Expr, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, Operator, TableScan,
    Volatility, lit,
};
use tidegate_change::Result;
use tidegate_query::Scan;

use super::new_rows::{numbered, with_inputs};
use super::versions::{conformed, plan_of};
use crate::error::{from_arrow, from_datafusion};
use crate::functions::table_type;
use crate::plan::Planner;
use crate::plan::deduplication::{has_statistics, within_bounds};
use crate::plan::lineage::{column_position, origins};
use crate::sources::lookup::indexed_row_ids;
use crate::sources::{Located, Subset, TableRows};

/// With more join values than this, the other side is read whole.
const VALUES_BYTES_MAX: usize = 4 << 20;
/// A lookup of one key costs about as much as scanning this many rows.
const ROWS_PER_LOOKUP: u64 = 16;

impl Planner<'_> {
    /// At least the rows of `other` that the join pairs with `new`. The join must not return its unmatched rows.
    pub(super) async fn partners(
        &mut self,
        join: &Join,
        new: &LogicalPlan,
        other: LogicalPlan,
    ) -> Result<LogicalPlan> {
        let terms = join
            .filter
            .iter()
            .flat_map(split_conjunction)
            .filter_map(|term| match term {
                Expr::BinaryExpr(term) if term.op == Operator::Eq => {
                    Some((&*term.left, &*term.right))
                }
                _ => None,
            });
        let is_new = |value: &Expr| {
            value
                .column_refs()
                .iter()
                .all(|column| new.schema().has_column(column) && !other.schema().has_column(column))
        };
        let pairs: Vec<_> = (join.on.iter().map(|(left, right)| (left, right)))
            .chain(terms)
            .flat_map(|(left, right)| [(left, right), (right, left)])
            .filter(|(value, column)| {
                is_new(value) && column_position(column, other.schema()).is_some()
            })
            .map(|(value, column)| (value.clone(), column.clone()))
            .collect();
        let partners = self.narrowed(new, &pairs, other.clone()).await?;
        // A join with an empty side does not read the other one, whose views must still count their rows.
        if !self.streams.tested.is_empty() && !self.has_rows(&partners).await? {
            return Ok(other);
        }
        Ok(partners)
    }

    async fn has_rows(&mut self, plan: &LogicalPlan) -> Result<bool> {
        let first = LogicalPlanBuilder::from(self.earlier_rows(plan, &[])?)
            .project([lit(true)])
            .and_then(|rows| rows.limit(0, Some(1))?.build())
            .map_err(from_datafusion)?;
        let mut rows = self.execute(&first).await?;
        while let Some(batch) = rows.next_batch().await? {
            if batch.num_rows() > 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// At least the rows of `other` that agree with a row of `new` in each pair of a value of `new` and one of `other`.
    pub(super) async fn narrowed(
        &mut self,
        new: &LogicalPlan,
        pairs: &[(Expr, Expr)],
        other: LogicalPlan,
    ) -> Result<LogicalPlan> {
        if pairs.is_empty() || self.streams.is_read_once {
            return Ok(other);
        }
        let (values, columns): (Vec<_>, Vec<_>) = pairs.iter().cloned().unzip();
        let values = match self.values_of(new, values).await {
            Ok(Some(values)) => values,
            Ok(None) => return Ok(other),
            // A later filter may remove the row that failed. If none does, the query itself reports the error.
            Err(error) => {
                tracing::debug!(code = %error.code(), "failed to compute the join values of a batch");
                return Ok(other);
            }
        };
        if let Some(located) = by_key(&other, &columns, &values).await? {
            return Ok(located);
        }
        let mut rows = LogicalPlanBuilder::from(other);
        for (position, column) in columns.into_iter().enumerate() {
            let data_type = values.column(position).data_type();
            if has_statistics(data_type)
                && column
                    .get_type(rows.schema())
                    .is_ok_and(|found| found == *data_type)
            {
                let bounds =
                    within_bounds(column, std::slice::from_ref(&values), position, data_type);
                rows = bounds
                    .and_then(|bounds| rows.filter(bounds))
                    .map_err(from_datafusion)?;
            }
        }
        rows.build().map_err(from_datafusion)
    }

    /// None if the values are too many, or could differ when the query computes them again.
    async fn values_of(
        &mut self,
        rows: &LogicalPlan,
        values: Vec<Expr>,
    ) -> Result<Option<RecordBatch>> {
        let plan = LogicalPlanBuilder::from(self.earlier_rows(rows, &[])?)
            .project(numbered("value", values));
        let plan = plan
            .and_then(LogicalPlanBuilder::build)
            .map_err(from_datafusion)?;
        // These operators may choose other rows in each run.
        let chooses = |node: &LogicalPlan| {
            matches!(
                node,
                LogicalPlan::Distinct(Distinct::On(_))
                    | LogicalPlan::Limit(_)
                    | LogicalPlan::Window(_)
                    | LogicalPlan::Aggregate(_)
            )
        };
        if self.streams.calls(&plan, Volatility::Volatile)?
            || self.streams.contains(&plan, &chooses)?
        {
            return Ok(None);
        }
        let mut rows = self.execute(&plan).await?;
        let mut batches = Vec::new();
        let mut bytes = 0;
        while let Some(batch) = rows.next_batch().await? {
            bytes += batch.get_array_memory_size();
            if bytes > VALUES_BYTES_MAX {
                return Ok(None);
            }
            batches.push(batch);
        }
        concat_batches(rows.schema(), &batches)
            .map(Some)
            .map_err(from_arrow)
    }
}

/// The plan over only the rows with these keys, if the columns include the key of its one table.
async fn by_key(
    plan: &LogicalPlan,
    columns: &[Expr],
    values: &RecordBatch,
) -> Result<Option<LogicalPlan>> {
    let Some(table) = only_relation(plan).and_then(TableRows::of) else {
        return Ok(None);
    };
    let origins = origins(plan);
    let values_of = |key: &Field| -> Option<ArrayRef> {
        let is_key = |column: &Expr| {
            let position = column_position(column, plan.schema());
            position.is_some_and(|position| matches!(origins[position].as_slice(), [(_, name)] if name.eq_ignore_ascii_case(key.name())))
        };
        let values = values.column(columns.iter().position(is_key)?);
        // Equal values must convert to exactly the stored one.
        let are_integers = values.data_type().is_integer() && key.data_type().is_integer();
        let converts = are_integers || table_type(values.data_type()) == *key.data_type();
        cast(values, key.data_type()).ok().filter(|_| converts)
    };
    let keys: Option<Vec<_>> = table.scan.indexed_keys()?.iter().map(values_of).collect();
    let is_cheaper = values.num_rows() as u64 * ROWS_PER_LOOKUP <= row_count(&table.scan)?;
    let Some(keys) = keys.filter(|keys| !keys.is_empty() && values.num_rows() > 0 && is_cheaper)
    else {
        return Ok(None);
    };
    let Some(ids) = indexed_row_ids(&table.scan, &keys).await? else {
        return Ok(None);
    };
    let rows = TableRows::target(
        table.name,
        table.scan.clone(),
        &table.columns,
        Subset::Only(Arc::new(Located { ids, known: None })),
    );
    with_relation(plan, &plan_of(Arc::new(rows))?).map(Some)
}

pub(super) fn row_count(scan: &Scan) -> Result<u64> {
    let files = scan.snapshot.files.iter();
    files
        .map(|file| Ok(file.num_records()?.saturating_sub(file.deleted_count())))
        .sum()
}

/// The relation of a plan that only filters its rows and computes columns.
fn only_relation(plan: &LogicalPlan) -> Option<&TableScan> {
    match plan {
        LogicalPlan::TableScan(scan) => Some(scan),
        LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) => {
            only_relation(plan.inputs().pop()?)
        }
        _ => None,
    }
}

fn with_relation(plan: &LogicalPlan, rows: &LogicalPlan) -> Result<LogicalPlan> {
    if let LogicalPlan::TableScan(scan) = plan {
        return conformed(rows.clone(), scan);
    }
    let inputs = plan
        .inputs()
        .into_iter()
        .map(|input| with_relation(input, rows).map(Some));
    with_inputs(plan, inputs.collect::<Result<_>>()?)
}
