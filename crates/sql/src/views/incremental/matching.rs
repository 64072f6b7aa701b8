//! Finds the current rows of a plan that have given keys, by passing the keys down to its tables.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::{cast, filter_record_batch};
use datafusion::common::DFSchema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use roaring::RoaringTreemap;
use tidegate_apply::STATISTICS_COLUMNS;
use tidegate_change::spec::ResolvedSpec;
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::data::ROW_GROUP_ROWS;
use tidegate_delta::names::FileLevel;
use tidegate_query::{Rows, ScanUnit, Search};

use super::evaluator::scanned_table;
use super::rows::{RowCounts, conform, distinct, nullable, numbered};
use super::{Attempt, Evaluator};
use crate::dml::live_rows;
use crate::outcome::single;
use crate::plan::lineage::column_position;
use crate::sources::lookup::{indexed_units, is_searchable, within_bounds};
use crate::sources::{TableRows, file_numbers, row_id};

/// Parts of a table that are sampled at once, so that their requests overlap.
const CONCURRENT_UNITS: usize = 8;

/// Positions of columns, each with the values that it has in the wanted rows.
pub(super) type ColumnKeys = Vec<(usize, ArrayRef)>;

/// The keys that determine the value of a column.
fn column_keys(keys: &[Expr], values: &RecordBatch, schema: &DFSchema) -> Attempt<ColumnKeys> {
    let mut found = ColumnKeys::new();
    for (key, values) in keys.iter().zip(values.columns()) {
        let position = match key.clone().unalias_nested().data {
            Expr::Cast(cast) if values.data_type().is_integer() => {
                column_position(&cast.expr, schema)
                    .filter(|position| schema.field(*position).data_type().is_integer())
            }
            other => column_position(&other, schema),
        };
        if let Some(position) = position
            && is_searchable(values.data_type())
            && found.iter().all(|(known, _)| *known != position)
        {
            // A value beyond the column's range becomes NULL, which only finds more rows.
            found.push((position, cast(values, schema.field(position).data_type())?));
        }
    }
    Ok(found)
}

pub(super) fn key_values(keys: &ColumnKeys) -> Attempt<RecordBatch> {
    let values: Vec<_> = keys.iter().map(|(_, values)| Arc::clone(values)).collect();
    Ok(numbered(
        &values,
        values.first().map_or(0, |values| values.len()),
    )?)
}

impl Evaluator {
    /// Exactly the rows for which `keys` evaluate to a row of `values`. NULL matches NULL.
    pub(super) fn matching<'a>(
        &'a self,
        plan: &'a LogicalPlan,
        keys: &'a [Expr],
        values: RecordBatch,
    ) -> BoxFuture<'a, Attempt<RecordBatch>> {
        Box::pin(async move {
            let mut result = self.collector(plan.schema());
            if values.num_rows() == 0 {
                return result.finish();
            }
            let values = distinct(&values)?;
            let mut candidates = match self
                .candidates(plan, column_keys(keys, &values, plan.schema())?)
                .await?
            {
                Some(rows) => rows,
                None => self.scan(plan.clone()).await?,
            };
            let wanted = RowCounts::of(&values)?;
            let keys = self.compile(keys, plan.schema())?;
            let schema = nullable(plan.schema());
            while let Some(rows) = candidates.next_batch().await? {
                let rows = conform(&schema, rows.columns(), rows.num_rows())?;
                let found = conform(
                    values.schema_ref(),
                    keys.evaluate(&rows)?.columns(),
                    rows.num_rows(),
                )?;
                result.push(&filter_record_batch(&rows, &wanted.contains(&found)?)?)?;
            }
            result.finish()
        })
    }

    pub(super) async fn matching_columns(
        &self,
        plan: &LogicalPlan,
        keys: &ColumnKeys,
    ) -> Attempt<RecordBatch> {
        let columns: Vec<_> = keys
            .iter()
            .map(|(position, _)| Expr::from(plan.schema().qualified_field(*position)))
            .collect();
        self.matching(plan, &columns, key_values(keys)?).await
    }

    /// A superset of the rows with these keys, or None if the whole plan must run.
    async fn candidates(&self, plan: &LogicalPlan, mut keys: ColumnKeys) -> Attempt<Option<Rows>> {
        if let LogicalPlan::Unnest(node) = plan {
            for (position, _) in &mut keys {
                *position = node.dependency_indices[*position];
            }
            keys.retain(|(position, _)| {
                is_searchable(node.input.schema().field(*position).data_type())
            });
        }
        if keys.is_empty() {
            return Ok(None);
        }
        let rows = match plan {
            LogicalPlan::TableScan(scan) => {
                let (table, columns) = scanned_table(scan)?;
                for (position, _) in &mut keys {
                    *position = scan
                        .projection
                        .as_ref()
                        .map_or(*position, |projection| projection[*position]);
                }
                if let Some(state) = self.state_tables.get(&table.name)
                    && let Some(key) = state.indexed_key(&keys)?
                {
                    keys = vec![key];
                }
                let units = self.locate(&table, &keys, columns.fields().len()).await?;
                let schema = Arc::clone(&columns);
                let batches =
                    stream::iter(units).flat_map(move |unit| table.scan.read(&unit, &columns));
                return Ok(Some(Rows::new(schema, batches.map_ok(|batch| batch.rows))));
            }
            LogicalPlan::Join(join) => {
                return Ok(self.join_candidates(join, keys).await?.map(single));
            }
            LogicalPlan::Values(_) | LogicalPlan::EmptyRelation(_) => return Ok(None),
            LogicalPlan::Projection(node) => {
                let below: Vec<_> = keys
                    .iter()
                    .map(|(position, _)| node.expr[*position].clone())
                    .collect();
                let rows = self
                    .matching(&node.input, &below, key_values(&keys)?)
                    .await?;
                self.apply(plan, rows).await?
            }
            _ => {
                let mut result = self.collector(plan.schema());
                for input in plan.inputs() {
                    let rows = self.matching_columns(input, &keys).await?;
                    result.push(&self.apply(plan, rows).await?)?;
                }
                result.finish()?
            }
        };
        Ok(Some(single(rows)))
    }

    /// A superset of a table's rows with these keys, of which the caller will read `columns` columns.
    pub(super) async fn locate(
        &self,
        table: &TableRows,
        keys: &[(usize, ArrayRef)],
        columns: usize,
    ) -> Attempt<Vec<ScanUnit>> {
        match keys.first() {
            None => return Ok(table.scan.plan(None).await?.units),
            Some((_, values)) if values.is_empty() => return Ok(Vec::new()),
            Some(_) => {}
        }
        let mut named = Vec::new();
        for (position, values) in keys {
            let field = table.columns.field(*position);
            named.push((field.name(), cast(values, field.data_type())?, true));
        }
        let wanted = RecordBatch::try_from_iter_with_nullable(named)?;
        let units = if let Some(units) = indexed_units(&table.scan, &wanted).await? {
            self.budget.charge_rows(total_rows(&units))?;
            units
        } else {
            self.search(table, keys, &wanted).boxed().await?
        };
        self.budget.charge_pages(&units, columns)?;
        Ok(units)
    }

    async fn search(
        &self,
        table: &TableRows,
        keys: &[(usize, ArrayRef)],
        wanted: &RecordBatch,
    ) -> Attempt<Vec<ScanUnit>> {
        let search = Search::new(&table.scan, wanted)?;
        let bounded = within_bounds(&self.executor.state, table, keys).await?;
        // A batch writes key ranges in the order of their ranks, which can differ from that of texts with a zero byte.
        let key = table.scan.indexed_keys()?;
        let has_rank_order = key
            .first()
            .is_some_and(|first| first.data_type().is_primitive());
        let (sampled, mut possible): (Vec<_>, Vec<_>) = bounded.into_iter().partition(|unit| {
            has_rank_order || FileLevel::of(&unit.file.path) != Some(FileLevel::Fresh)
        });
        for units in sampled.chunks(CONCURRENT_UNITS) {
            let mut narrowed = Vec::new();
            for unit in units {
                narrowed.push(search.narrow(unit.clone()).boxed());
            }
            possible.extend(try_join_all(narrowed).await?);
        }
        possible.retain(|unit| unit.rows > 0);
        self.budget.charge_pages(&possible, keys.len())?;
        // A table whose files are too small to sample is not worth a note.
        let noted_rows_min = if search.has_key_prefix() {
            ROW_GROUP_ROWS as u64
        } else {
            1
        };
        if total_rows(&possible) >= live_rows(&table.scan).max(noted_rows_min) {
            self.note_scan(&table.name);
        }
        let mut located = Vec::new();
        for unit in possible {
            let (unit, count) = search.matches(unit).await?;
            self.budget.charge_rows(count)?;
            if count > 0 {
                located.push(unit);
            }
        }
        Ok(located)
    }

    /// The id of one equal stored row, if there is any, for each of these rows.
    pub(crate) async fn row_ids(
        &self,
        table: &TableRows,
        rows: &RecordBatch,
    ) -> Attempt<RoaringTreemap> {
        let mut ids = RoaringTreemap::new();
        if rows.num_rows() == 0 {
            return Ok(ids);
        }
        let keys: ColumnKeys = search_columns(table)?
            .into_iter()
            .map(|position| (position, Arc::clone(rows.column(position))))
            .collect();
        let mut wanted = RowCounts::of(rows)?;
        let numbers = file_numbers(&table.scan);
        for unit in self.locate(table, &keys, rows.num_columns()).await? {
            let file = numbers[unit.file.path.as_str()];
            let mut batches = table.scan.read(&unit, rows.schema_ref());
            while ids.len() < rows.num_rows() as u64
                && let Some(batch) = batches.try_next().await?
            {
                let is_taken = wanted.take(&batch.rows)?;
                let found = is_taken.values().set_indices();
                ids.extend(found.map(|row| row_id(file, batch.positions[row])));
            }
        }
        Ok(ids)
    }
}

fn total_rows(units: &[ScanUnit]) -> u64 {
    units.iter().map(|unit| unit.rows).sum()
}

/// The columns by which a table's rows are found: its key or those with statistics, or else all that can be searched.
fn search_columns(table: &TableRows) -> Attempt<Vec<usize>> {
    let resolved: Option<ResolvedSpec> = table.scan.snapshot.domain(SPEC_DOMAIN)?;
    let mut names = Vec::new();
    if let Some(ResolvedSpec { spec, .. }) = &resolved {
        names.extend(spec.keys.iter().map(String::as_str));
        names.extend(
            spec.properties
                .get(STATISTICS_COLUMNS)
                .into_iter()
                .flat_map(|list| list.split(',')),
        );
    }
    let fields = table.columns.fields();
    let searchable =
        (0..fields.len()).filter(|position| is_searchable(fields[*position].data_type()));
    let (preferred, others): (Vec<_>, Vec<_>) =
        searchable.partition(|position| names.contains(&fields[*position].name().as_str()));
    Ok(if preferred.is_empty() {
        others
    } else {
        preferred
    })
}
