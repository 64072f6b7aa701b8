//! A version of a table.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, Result as PlanResult};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType, ident};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use futures::StreamExt;
use futures::future::BoxFuture;
use tidegate_query::{Scan, ScanPlan, ScanUnit};

use super::lowercase;
use super::partitions::{Part, Partitions};
use crate::error::{from_arrow, to_datafusion};

/// Identifies a row of a DML target: the number of its file in the snapshot's order, then 32 bits of its position.
pub(crate) const ROW_ID: &str = "__tidegate_row_id";

/// A scan gets one partition for this many rows, up to the number of cores.
const PARTITION_ROWS: usize = 16 << 10;
/// The same for a lookup, in which each key costs a page.
const PARTITION_KEYS: usize = 64;

#[derive(Clone, Debug)]
pub(crate) struct TableRows {
    name: String,
    scan: Scan,
    columns: SchemaRef,
    /// The rows to read, if the statement has located them by key.
    pub(crate) located: Option<ScanPlan>,
}

impl TableRows {
    pub(crate) fn visible(name: String, scan: Scan) -> Self {
        Self {
            name,
            columns: Arc::clone(scan.snapshot.schema().arrow()),
            scan,
            located: None,
        }
    }

    /// The stored columns, hidden ones included, and then [`ROW_ID`].
    pub(crate) fn target(name: String, scan: Scan, stored: &Schema) -> Self {
        let mut fields = stored.fields().to_vec();
        fields.push(Arc::new(Field::new(ROW_ID, DataType::UInt64, true)));
        Self {
            name,
            scan,
            columns: Arc::new(Schema::new(fields)),
            located: None,
        }
    }

    /// The filters as one predicate over the columns in their original spelling.
    fn predicate(
        &self,
        state: &dyn Session,
        filters: &[Expr],
    ) -> PlanResult<Option<Arc<dyn PhysicalExpr>>> {
        let Some(filter) = conjunction(filters.iter().cloned()) else {
            return Ok(None);
        };
        let schema = self.schema();
        let respelled = filter.transform(|node| match &node {
            Expr::Column(column) => Ok(Transformed::yes(ident(
                self.columns.field(schema.index_of(&column.name)?).name(),
            ))),
            _ => Ok(Transformed::no(node)),
        })?;
        state
            .create_physical_expr(
                respelled.data,
                &DFSchema::try_from(Arc::clone(&self.columns))?,
            )
            .map(Some)
    }

    fn part(&self, unit: ScanUnit, file: u64, wanted: &SchemaRef) -> Part {
        let id_column = wanted
            .fields()
            .iter()
            .position(|field| field.name() == ROW_ID);
        let stored = wanted
            .fields()
            .iter()
            .filter(|field| field.name() != ROW_ID);
        let stored = Arc::new(Schema::new(stored.cloned().collect::<Vec<_>>()));
        let (scan, wanted) = (self.scan.clone(), Arc::clone(wanted));
        Arc::new(move || {
            let wanted = Arc::clone(&wanted);
            let batches = scan.read(&unit, &stored).map(move |batch| {
                let batch = batch?;
                let Some(id_column) = id_column else {
                    return Ok(batch.rows);
                };
                let ids = batch
                    .positions
                    .iter()
                    .map(|position| (file << 32) | u64::from(*position));
                let mut columns = batch.rows.columns().to_vec();
                columns.insert(id_column, Arc::new(UInt64Array::from_iter_values(ids)));
                RecordBatch::try_new(Arc::clone(&wanted), columns).map_err(from_arrow)
            });
            batches.boxed()
        })
    }
}

impl TableProvider for TableRows {
    fn schema(&self) -> SchemaRef {
        lowercase(&self.columns)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        let needs_plan = |node: &Expr| {
            Ok(matches!(
                node,
                Expr::ScalarSubquery(_)
                    | Expr::InSubquery(_)
                    | Expr::Exists(_)
                    | Expr::OuterReferenceColumn(..)
            ))
        };
        let support = |filter: &&Expr| match filter.exists(needs_plan)? {
            true => Ok(TableProviderFilterPushDown::Unsupported),
            false => Ok(TableProviderFilterPushDown::Inexact),
        };
        filters.iter().map(support).collect()
    }

    fn scan<'a: 'f, 'b: 'f, 'c: 'f, 'd: 'f, 'f>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c Vec<usize>>,
        filters: &'d [Expr],
        _: Option<usize>,
    ) -> BoxFuture<'f, PlanResult<Arc<dyn ExecutionPlan>>> {
        self.plan(state, projection, filters)
    }
}

impl TableRows {
    fn plan<'a>(
        &'a self,
        state: &'a dyn Session,
        projection: Option<&'a Vec<usize>>,
        filters: &'a [Expr],
    ) -> BoxFuture<'a, PlanResult<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let predicate = self.predicate(state, filters)?;
            let plan = match &self.located {
                Some(plan) => plan.clone(),
                None => self
                    .scan
                    .plan(predicate.as_ref().zip(Some(&self.columns)))
                    .await
                    .map_err(to_datafusion)?,
            };
            let wanted = datafusion::common::project_schema(&self.columns, projection)?;
            let files: HashMap<&str, u64> = self
                .scan
                .snapshot
                .files
                .iter()
                .map(|file| file.path.as_str())
                .zip(0..)
                .collect();
            let read = plan
                .units
                .iter()
                .map(|unit| &unit.file.path)
                .collect::<HashSet<_>>()
                .len();
            let rows = usize::try_from(plan.units.iter().map(|unit| unit.rows).sum::<u64>())
                .unwrap_or(usize::MAX);
            let (version, method) = (
                self.scan.snapshot.version,
                if plan.uses_index { "key index" } else { "scan" },
            );
            let part =
                |unit: &ScanUnit| self.part(unit.clone(), files[unit.file.path.as_str()], &wanted);
            let useful = if plan.uses_index {
                rows.div_ceil(PARTITION_KEYS)
            } else {
                rows.div_ceil(PARTITION_ROWS)
            };
            let partitions = Partitions {
                description: format!(
                    "{} version {version}, {method}, {read} of {} files",
                    self.name,
                    files.len()
                ),
                schema: lowercase(&wanted),
                parts: plan.units.iter().map(part).collect(),
                count: state.config().target_partitions().min(useful),
                rows: Some(rows),
            };
            Ok(partitions.into_plan())
        })
    }
}
