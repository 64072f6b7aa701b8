//! Merges the change of an aggregate's input into its stored groups. `aggregates` describes the measures.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, ArrowPrimitiveType, AsArray, BinaryArray, BooleanArray,
    PrimitiveArray, RecordBatch, UInt32Array, make_comparator, new_null_array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{SortOptions, cast, filter_record_batch, nullif, take_arrays};
use arrow::datatypes::{DataType, Decimal128Type, Decimal256Type, Float64Type, Int64Type};
use datafusion::common::HashMap;
use datafusion::logical_expr::{Aggregate, LogicalPlan};
use futures::TryStreamExt;
use tidegate_change::Error;
use tidegate_change::variant::stored_schema;

use super::aggregates::{Maintenance, call_of};
use super::exact_sum::{self, ExactSum};
use super::rows::{Change, RowCounts, conform, distinct, nullable, union};
use super::state::group_keys;
use super::{Attempt, Evaluator, Stop};
use crate::dml::encode_rows;
use crate::sources::TableRows;

/// One measure for each changed group: as it is stored, and over the removed and the added rows. NULL means no rows.
struct Parts<'a> {
    stored: &'a ArrayRef,
    removed: &'a ArrayRef,
    added: &'a ArrayRef,
}

impl Evaluator {
    pub(super) async fn group_change(
        &self,
        node: &Aggregate,
        table: &TableRows,
    ) -> Attempt<Change> {
        let plan = LogicalPlan::Aggregate(node.clone());
        let input = self.change(&node.input).await?.consolidated()?;
        if Maintenance::of(node) == Some(Maintenance::Recompute) {
            let keys = self.compile(&node.group_expr, node.input.schema())?;
            let groups = distinct(&keys.evaluate(&input.all_rows()?)?)?;
            return Ok(Change {
                removed: self.stored_groups(node, table, &groups).await?,
                added: self.recomputed_groups(node, groups).await?,
            });
        }
        let partial = Change {
            removed: self.apply(&plan, input.removed).await?,
            added: self.apply(&plan, input.added).await?,
        };
        let groups = distinct(&groups_of(node, &partial.all_rows()?)?)?;
        if groups.num_rows() == 0 {
            return Ok(partial);
        }
        let stored = self.stored_groups(node, table, &groups).await?;
        let (merged, unknown) = merge(node, &groups, &stored, &partial)?;
        Ok(Change {
            removed: stored,
            added: union(&merged, &self.recomputed_groups(node, unknown).await?)?,
        })
    }

    async fn recomputed_groups(
        &self,
        node: &Aggregate,
        groups: RecordBatch,
    ) -> Attempt<RecordBatch> {
        let plan = LogicalPlan::Aggregate(node.clone());
        if node.group_expr.is_empty() && groups.num_rows() > 0 {
            return self.run(plan).await;
        }
        let rows = self.matching(&node.input, &node.group_expr, groups).await?;
        self.apply(&plan, rows).await
    }

    async fn stored_groups(
        &self,
        node: &Aggregate,
        table: &TableRows,
        groups: &RecordBatch,
    ) -> Attempt<RecordBatch> {
        let keys = [(node.schema.fields().len(), group_keys(groups)?)];
        let columns = stored_schema(&table.columns);
        let mut found = self.collector(&node.schema);
        for unit in self.locate(table, &keys, columns.fields().len()).await? {
            let mut batches = table.scan.read(&unit, &columns);
            while let Some(batch) = batches.try_next().await? {
                found.push(&batch.rows)?;
            }
        }
        let found = found.finish()?;
        Ok(filter_record_batch(
            &found,
            &RowCounts::of(groups)?.contains(&groups_of(node, &found)?)?,
        )?)
    }
}

fn groups_of(node: &Aggregate, rows: &RecordBatch) -> Attempt<RecordBatch> {
    Ok(rows.project(&Vec::from_iter(0..node.group_expr.len()))?)
}

/// The measures of `rows` in the order of `groups`.
fn aligned(node: &Aggregate, groups: &RecordBatch, rows: &RecordBatch) -> Attempt<Vec<ArrayRef>> {
    let measures = &rows.columns()[node.group_expr.len()..];
    if rows.num_rows() == 0 {
        return Ok(measures
            .iter()
            .map(|values| new_null_array(values.data_type(), groups.num_rows()))
            .collect());
    }
    let encoded = encode_rows(&groups_of(node, rows)?)?;
    let positions: HashMap<_, u32> = encoded.iter().map(|group| group.data()).zip(0..).collect();
    let order: UInt32Array = encode_rows(groups)?
        .iter()
        .map(|group| positions.get(group.data()).copied())
        .collect();
    Ok(take_arrays(measures, &order, None)?)
}

/// The new rows of the groups that remain, and the groups that must be recomputed because they lost an extreme.
fn merge(
    node: &Aggregate,
    groups: &RecordBatch,
    stored: &RecordBatch,
    partial: &Change,
) -> Attempt<(RecordBatch, RecordBatch)> {
    let stored = aligned(node, groups, stored)?;
    let removed = aligned(node, groups, &partial.removed)?;
    let added = aligned(node, groups, &partial.added)?;
    let parts = |measure: usize| Parts {
        stored: &stored[measure],
        removed: &removed[measure],
        added: &added[measure],
    };
    let mut is_unknown = vec![false; groups.num_rows()];
    let mut columns = groups.columns().to_vec();
    for (measure, call) in node.aggr_expr.iter().filter_map(call_of).enumerate() {
        let has_no_values = || {
            BooleanArray::from_unary(&parts(measure + 1).total::<Int64Type>(), |count| count == 0)
        };
        columns.push(match (call.func.name(), stored[measure].data_type()) {
            ("count", _) => Arc::new(parts(measure).total::<Int64Type>()),
            ("sum", DataType::Decimal128(..)) => {
                nullif(&parts(measure).total::<Decimal128Type>(), &has_no_values())?
            }
            ("sum", DataType::Decimal256(..)) => {
                nullif(&parts(measure).total::<Decimal256Type>(), &has_no_values())?
            }
            (exact_sum::NAME, _) => Arc::new(parts(measure).exact_total()),
            (name @ ("min" | "max"), _) => {
                parts(measure).extreme(name == "max", &mut is_unknown)?
            }
            (name, _) => {
                return Err(Error::internal(format!("cannot merge the aggregate {name}")).into());
            }
        });
    }
    let counts = parts(0).total::<Int64Type>();
    if counts.values().iter().any(|count| *count < 0) {
        return Err(Stop::Recompute("its state lacks a removed row".to_owned()));
    }
    // An aggregate without groups has a row even if its input has none.
    let remaining = |wanted: bool| -> BooleanArray {
        let rows = counts.values().iter().zip(&is_unknown);
        rows.map(|(count, is_unknown)| {
            Some((*count > 0 || node.group_expr.is_empty()) && *is_unknown == wanted)
        })
        .collect()
    };
    let merged = conform(&nullable(&node.schema), &columns, groups.num_rows())?;
    Ok((
        filter_record_batch(&merged, &remaining(false))?,
        filter_record_batch(groups, &remaining(true))?,
    ))
}

impl Parts<'_> {
    /// Sums have ten more digits than their values, and wrap like those of a query.
    fn total<T: ArrowPrimitiveType>(&self) -> PrimitiveArray<T> {
        let [stored, removed, added] = [self.stored, self.removed, self.added].map(|part| {
            part.as_primitive::<T>()
                .iter()
                .map(Option::unwrap_or_default)
        });
        let totals = stored
            .zip(removed)
            .zip(added)
            .map(|((stored, removed), added)| stored.sub_wrapping(removed).add_wrapping(added));
        PrimitiveArray::from_iter_values(totals).with_data_type(self.stored.data_type().clone())
    }

    fn exact_total(&self) -> BinaryArray {
        BinaryArray::from_iter_values((0..self.stored.len()).map(|group| {
            let mut sum = ExactSum::default();
            for (part, sign) in [(self.stored, 1), (self.removed, -1), (self.added, 1)] {
                if part.is_valid(group) {
                    sum.merge(part.as_binary::<i32>().value(group), sign);
                }
            }
            sum.to_bytes()
        }))
    }

    /// Marks the groups whose extreme was removed, unless an added value is at least as extreme.
    fn extreme(&self, is_max: bool, is_unknown: &mut [bool]) -> Attempt<ArrayRef> {
        let extreme_first = SortOptions::new(is_max, false);
        let compare_added = make_comparator(self.added, self.stored, extreme_first)?;
        let compare_removed = make_comparator(self.removed, self.stored, extreme_first)?;
        let mut takes_added = Vec::new();
        for (group, is_unknown) in is_unknown.iter_mut().enumerate() {
            let is_replaced = compare_added(group, group) != Ordering::Greater;
            *is_unknown |= !is_replaced && compare_removed(group, group) != Ordering::Greater;
            takes_added.push(is_replaced);
        }
        // The query's own function decides where NaN belongs.
        for part in [self.stored, self.removed, self.added]
            .into_iter()
            .filter(|part| part.data_type().is_floating())
        {
            for (is_unknown, value) in is_unknown
                .iter_mut()
                .zip(cast(part, &DataType::Float64)?.as_primitive::<Float64Type>())
            {
                *is_unknown |= value.is_some_and(f64::is_nan);
            }
        }
        Ok(zip(&takes_added.into(), self.added, self.stored)?)
    }
}
