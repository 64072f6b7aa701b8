//! A version of a table.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, UInt64Array};
use arrow::compute::{filter_record_batch, take};
use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use arrow::error::ArrowError;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result as PlanResult};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Expr, LogicalPlan, TableProviderFilterPushDown, TableScan, TableType, ident,
};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::ExecutionPlan;
use futures::StreamExt;
use futures::future::BoxFuture;
use roaring::RoaringTreemap;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::variant::{has_variant, relabel_all, stored_schema};
use tidegate_delta::actions::SPEC_DOMAIN;
use tidegate_delta::data::FileBatch;
use tidegate_query::{Scan, ScanUnit};

use super::partitions::{Part, Partitions};
use super::{ScanTally, lowercase};
use crate::error::{from_arrow, from_datafusion, to_datafusion};

/// Identifies a row of a DML target: the number of its file in the snapshot's order, then 32 bits of its position.
pub(crate) const ROW_ID: &str = "__tidegate_row_id";

/// A scan gets one partition for this many rows, up to the number of cores.
const PARTITION_ROWS: usize = 16 << 10;
/// The same for a lookup, in which each key costs a page.
const PARTITION_KEYS: usize = 64;
/// Most positions of one part of [`Subset::Only`].
const PART_POSITIONS: usize = 256 << 10;

pub(crate) fn row_id(file: u64, position: u32) -> u64 {
    (file << 32) | u64::from(position)
}

/// The number that each file has in a [`ROW_ID`], by path.
pub(crate) fn file_numbers(scan: &Scan) -> HashMap<&str, u64> {
    let paths = scan.snapshot.files.iter().map(|file| file.path.as_str());
    paths.zip(0..).collect()
}

/// Columns of a table, with the variants that this version declares.
pub(crate) fn with_variants(
    scan: &Scan,
    columns: &SchemaRef,
) -> tidegate_change::Result<SchemaRef> {
    match scan.snapshot.domain::<Option<ResolvedSpec>>(SPEC_DOMAIN)? {
        Some(resolved) => resolved.spec.sql_schema(columns),
        None => Ok(Arc::clone(columns)),
    }
}

/// Which rows of a DML target are read.
#[derive(Clone, Debug)]
pub(crate) enum Subset {
    All,
    /// At least those that satisfy these conditions, which only skip files.
    Within(Vec<Expr>),
    /// Those in the files with these paths.
    Files(Arc<HashSet<String>>),
    /// Those with these ids.
    Only(Arc<Located>),
    /// Those without these ids.
    Except(Arc<RoaringTreemap>),
}

/// Rows that a statement has located.
#[derive(Debug, Default)]
pub(crate) struct Located {
    pub(crate) ids: RoaringTreemap,
    /// Columns that it has read already, with the ascending ids of their rows.
    pub(crate) known: Option<(UInt64Array, RecordBatch)>,
}

impl Subset {
    fn known(&self, name: &str) -> Option<(&UInt64Array, &ArrayRef)> {
        let Self::Only(located) = self else {
            return None;
        };
        let (ids, columns) = located.known.as_ref()?;
        Some((ids, columns.column_by_name(name)?))
    }

    /// Adds ids and known columns to the rows of a file, and removes the excluded rows.
    fn complete(
        &self,
        wanted: &SchemaRef,
        file: u64,
        read: &FileBatch,
    ) -> Result<RecordBatch, ArrowError> {
        let ids = || {
            read.positions
                .iter()
                .map(|position| row_id(file, *position))
        };
        let column = |field: &FieldRef| match self.known(field.name()) {
            Some((all, values)) => {
                let rank = |id| all.values().partition_point(|other| *other < id) as u64;
                take(
                    values,
                    &UInt64Array::from_iter_values(ids().map(rank)),
                    None,
                )
            }
            None if field.name() == ROW_ID => {
                Ok(Arc::new(UInt64Array::from_iter_values(ids())) as ArrayRef)
            }
            None => Ok(Arc::clone(
                read.rows
                    .column(read.rows.schema_ref().index_of(field.name())?),
            )),
        };
        let columns = wanted
            .fields()
            .iter()
            .map(column)
            .collect::<Result<Vec<_>, _>>()?;
        let rows = relabel_all(wanted, &columns, read.positions.len())?;
        match self {
            Self::Except(excluded) => {
                let kept: BooleanArray = ids().map(|id| Some(!excluded.contains(id))).collect();
                filter_record_batch(&rows, &kept)
            }
            _ => Ok(rows),
        }
    }
}

/// The parts of a scan, and what describes them.
struct Selected {
    parts: Vec<Part>,
    method: &'static str,
    files: usize,
    rows: u64,
    partition_rows: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct TableRows {
    pub(crate) name: String,
    pub(crate) scan: Scan,
    pub(crate) columns: SchemaRef,
    subset: Subset,
}

impl TableRows {
    /// The table that a relation reads, if it is one.
    pub(crate) fn of(relation: &TableScan) -> Option<Self> {
        let provider = source_as_provider(&relation.source).ok()?;
        provider.downcast_ref::<Self>().cloned()
    }

    /// The tables that a plan and its subqueries read.
    pub(crate) fn all_in(plan: &LogicalPlan) -> tidegate_change::Result<Vec<Self>> {
        let mut tables = Vec::new();
        let visited = plan.apply_with_subqueries(|node| {
            if let LogicalPlan::TableScan(relation) = node {
                tables.extend(Self::of(relation));
            }
            Ok(TreeNodeRecursion::Continue)
        });
        visited.map_err(from_datafusion)?;
        Ok(tables)
    }

    pub(crate) fn visible(name: String, scan: Scan) -> tidegate_change::Result<Self> {
        Ok(Self {
            name,
            columns: with_variants(&scan, scan.snapshot.schema().arrow())?,
            scan,
            subset: Subset::All,
        })
    }

    /// The same rows with their stored order as the last column, if the table has that.
    pub(crate) fn with_numbers(mut self) -> Option<Self> {
        self.columns = super::with_order(&self.columns);
        self.scan
            .snapshot
            .domains
            .contains_key(tidegate_delta::Domain::RowOrder)
            .then_some(self)
    }

    /// The stored columns, hidden ones included, and then [`ROW_ID`].
    pub(crate) fn target(name: String, scan: Scan, stored: &Schema, subset: Subset) -> Self {
        let mut fields = stored.fields().to_vec();
        fields.push(Arc::new(Field::new(ROW_ID, DataType::UInt64, true)));
        Self {
            name,
            scan,
            columns: Arc::new(Schema::new(fields)),
            subset,
        }
    }

    /// The size of the table's files, unless only some rows are read.
    pub(crate) fn stored_bytes(&self) -> Option<u64> {
        let sizes = self
            .scan
            .snapshot
            .files
            .iter()
            .map(|file| file.size.unsigned_abs());
        matches!(self.subset, Subset::All).then(|| sizes.sum())
    }

    /// The filters as one predicate over the columns in their original spelling. Statistics say nothing about variants.
    fn predicate(
        &self,
        state: &dyn Session,
        filters: &[Expr],
    ) -> PlanResult<Option<Arc<dyn PhysicalExpr>>> {
        let bounds = match &self.subset {
            Subset::Within(bounds) => bounds.as_slice(),
            _ => &[],
        };
        let schema = self.schema();
        let is_variant = |name: &str| {
            schema
                .field_with_name(name)
                .is_ok_and(|own| has_variant(own.data_type()))
        };
        let filters = filters.iter().chain(bounds).filter(|own| {
            !own.column_refs()
                .iter()
                .any(|column| is_variant(&column.name))
        });
        let Some(filter) = conjunction(filters.cloned()) else {
            return Ok(None);
        };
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

    async fn scanned(
        &self,
        predicate: Option<Arc<dyn PhysicalExpr>>,
        wanted: &SchemaRef,
    ) -> PlanResult<Selected> {
        let plan = self.scan.plan(predicate.as_ref().zip(Some(&self.columns)));
        let mut plan = plan.await.map_err(to_datafusion)?;
        if let Subset::Files(paths) = &self.subset {
            plan.units.retain(|unit| paths.contains(&unit.file.path));
        }
        // Numbering visits every file of the table, which a plain lookup must not.
        let has_ids = wanted.index_of(ROW_ID).is_ok() || matches!(self.subset, Subset::Except(_));
        let numbers = has_ids.then(|| file_numbers(&self.scan));
        let paths: HashSet<_> = plan.units.iter().map(|unit| &unit.file.path).collect();
        let part = |unit: &ScanUnit| {
            let file = numbers
                .as_ref()
                .map_or(0, |all| all[unit.file.path.as_str()]);
            let unit = unit.clone();
            self.part(move || unit.clone(), file, wanted)
        };
        let (method, partition_rows) = match plan.uses_index {
            true => ("key index", PARTITION_KEYS),
            false => ("scan", PARTITION_ROWS),
        };
        Ok(Selected {
            parts: plan.units.iter().map(part).collect(),
            method,
            files: paths.len(),
            rows: plan.units.iter().map(|unit| unit.rows).sum(),
            partition_rows,
        })
    }

    /// A part lists its positions when it is opened, since a bitmap holds many of them in far less memory.
    fn by_id(&self, ids: &RoaringTreemap, wanted: &SchemaRef, partitions: usize) -> Selected {
        let files: Vec<_> = self.scan.snapshot.files.iter().collect();
        let step = (ids.len() as usize).div_ceil(partitions.max(1));
        let step = step.clamp(PARTITION_KEYS, PART_POSITIONS);
        let mut parts = Vec::new();
        for (number, positions) in ids.bitmaps() {
            let positions = Arc::new(positions.clone());
            for first in positions.iter().step_by(step) {
                let (file, positions) =
                    (Arc::clone(files[number as usize]), Arc::clone(&positions));
                let unit = move || {
                    ScanUnit::at(
                        Arc::clone(&file),
                        positions.range(first..).take(step).collect(),
                    )
                };
                parts.push(self.part(unit, number.into(), wanted));
            }
        }
        Selected {
            parts,
            method: "located rows",
            files: ids.bitmaps().count(),
            rows: ids.len(),
            partition_rows: PARTITION_KEYS,
        }
    }

    fn part(
        &self,
        unit: impl Fn() -> ScanUnit + Send + Sync + 'static,
        file: u64,
        wanted: &SchemaRef,
    ) -> Part {
        let is_stored =
            |field: &&FieldRef| field.name() != ROW_ID && self.subset.known(field.name()).is_none();
        let stored = wanted.fields().iter().filter(is_stored);
        let stored = stored_schema(&Schema::new(stored.cloned().collect::<Vec<_>>()));
        let (scan, wanted) = (self.scan.clone(), Arc::clone(wanted));
        let subset = self.subset.clone();
        Arc::new(move || {
            let (wanted, subset) = (Arc::clone(&wanted), subset.clone());
            let complete = move |batch: Result<FileBatch, _>| {
                subset.complete(&wanted, file, &batch?).map_err(from_arrow)
            };
            let batches = scan.read(&unit(), &stored).map(complete);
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
        projection: Option<&'c [usize]>,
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
        projection: Option<&'a [usize]>,
        filters: &'a [Expr],
    ) -> BoxFuture<'a, PlanResult<Arc<dyn ExecutionPlan>>> {
        Box::pin(async move {
            let wanted = datafusion::common::project_schema(&self.columns, projection)?;
            let count = state.config().target_partitions();
            let selected = match &self.subset {
                Subset::Only(located) => self.by_id(&located.ids, &wanted, count),
                _ => {
                    self.scanned(self.predicate(state, filters)?, &wanted)
                        .await?
                }
            };
            if let Some(tally) = state.config().get_extension::<ScanTally>() {
                tally.add(selected.rows).map_err(to_datafusion)?;
            }
            let rows = usize::try_from(selected.rows).unwrap_or(usize::MAX);
            let partitions = Partitions {
                description: format!(
                    "{} version {}, {}, {} of {} files",
                    self.name,
                    self.scan.snapshot.version,
                    selected.method,
                    selected.files,
                    self.scan.snapshot.files.len()
                ),
                schema: lowercase(&wanted),
                parts: selected.parts,
                count: count.min(rows.div_ceil(selected.partition_rows)),
                rows: Some(rows),
            };
            Ok(partitions.into_plan())
        })
    }
}
