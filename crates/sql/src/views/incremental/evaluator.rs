//! Passes the changes of tables up through the operators that need no state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::{cast, concat_batches, filter_record_batch};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{DFSchema, project_schema};
use datafusion::datasource::MemTable;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};
use datafusion::physical_expr::PhysicalExpr;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use tidegate_change::Error;
use tidegate_change::variant::stored_schema;
use tidegate_delta::diff::{ChangeColumns, ChangeReader, RowChange};
use tidegate_engine::lineage::{Lineage, STATE_PREFIX};
use tidegate_query::Rows;

use super::rows::{Change, conform, nullable, numbered};
use super::state::read_as;
use super::subqueries::{SubqueryValues, subqueries_of};
use super::{Attempt, OUT_OF_MEMORY, ReadBudget, StateTable, Stop, log};
use crate::dml::refresh_memory;
use crate::plan::Executor;
use crate::sources::TableRows;

/// Rows for which expressions are evaluated between two checks of the memory.
pub(super) const SLICE_ROWS: usize = 1024;
/// Rows are concatenated, encoded and hashed. That takes this many copies, and these bytes for each row.
const COPIES: usize = 3;
const ROW_OVERHEAD_BYTES: usize = 48;

pub(crate) struct Evaluator {
    pub(super) executor: Executor,
    /// The versions from which changes start.
    recorded: Lineage,
    pub(super) budget: ReadBudget,
    /// The state tables that the plan may read, by name.
    pub(super) state_tables: BTreeMap<String, StateTable>,
    /// Counts all intermediate rows until the refresh ends.
    memory: MemoryReservation,
    /// The current values of the subqueries whose change has been computed.
    pub(super) subqueries: SubqueryValues,
    /// The inputs that were scanned in full.
    scanned: Mutex<BTreeSet<String>>,
}

/// Expressions over the rows of a plan.
pub(super) struct Expressions(Vec<Arc<dyn PhysicalExpr>>);

impl Expressions {
    pub(super) fn evaluate(&self, rows: &RecordBatch) -> Attempt<RecordBatch> {
        let values = self
            .0
            .iter()
            .map(|value| value.evaluate(rows)?.into_array(rows.num_rows()));
        Ok(numbered(
            &values.collect::<Result<Vec<_>, _>>()?,
            rows.num_rows(),
        )?)
    }
}

/// Gathers rows into one batch, within the memory limit.
pub(super) struct Collector<'a> {
    evaluator: &'a Evaluator,
    schema: SchemaRef,
    batches: Vec<RecordBatch>,
}

impl Collector<'_> {
    pub(super) fn push(&mut self, rows: &RecordBatch) -> Attempt<()> {
        if rows.num_rows() > 0 {
            let sizes = rows
                .columns()
                .iter()
                .map(|values| values.to_data().get_slice_memory_size());
            self.evaluator
                .reserve(rows.num_rows(), sizes.sum::<Result<_, _>>()?)?;
            self.batches
                .push(conform(&self.schema, rows.columns(), rows.num_rows())?);
        }
        Ok(())
    }

    pub(super) fn finish(self) -> Attempt<RecordBatch> {
        Ok(concat_batches(&self.schema, &self.batches)?)
    }
}

pub(super) fn slices(rows: RecordBatch) -> impl Iterator<Item = RecordBatch> {
    let count = rows.num_rows();
    (0..count)
        .step_by(SLICE_ROWS)
        .map(move |start| rows.slice(start, SLICE_ROWS.min(count - start)))
}

/// The table of a scan, and the columns that it reads from files.
pub(super) fn scanned_table(scan: &TableScan) -> Attempt<(TableRows, SchemaRef)> {
    let table = TableRows::of(scan)
        .ok_or_else(|| Error::internal("a maintained relation is not a table"))?;
    let columns = stored_schema(&*project_schema(&table.columns, scan.projection.as_ref())?);
    Ok((table, columns))
}

impl Evaluator {
    pub(crate) fn new(
        executor: &Executor,
        recorded: Lineage,
        budget: ReadBudget,
        state_tables: BTreeMap<String, StateTable>,
    ) -> Self {
        let mut executor = executor.clone();
        let config = executor.state.config_mut();
        *config = config.clone().with_target_partitions(1);
        let memory = MemoryConsumer::new("the changes of a view")
            .register(&executor.state.runtime_env().memory_pool);
        Self {
            executor,
            recorded,
            budget,
            state_tables,
            memory,
            subqueries: SubqueryValues::default(),
            scanned: Mutex::default(),
        }
    }

    pub(crate) fn scanned(&self) -> BTreeSet<String> {
        self.scanned
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn note_scan(&self, table: &str) {
        if !table.starts_with(STATE_PREFIX) {
            let mut scanned = self.scanned.lock().unwrap_or_else(PoisonError::into_inner);
            scanned.insert(table.to_owned());
        }
    }

    /// The most rows of a table that a refresh handles before it recomputes instead.
    pub(super) fn rows_max(&self, table: &TableRows) -> u64 {
        if self.budget.is_limited() {
            log::economical_rows(&table.scan)
        } else {
            u64::MAX
        }
    }

    /// A stream that keeps the memory of its rows reserved.
    pub(crate) fn into_rows(self, rows: RecordBatch) -> Rows {
        let memory = self.memory;
        memory.resize(memory.size().min(rows.get_array_memory_size()));
        let schema = rows.schema();
        let batches = stream::iter([rows]).map(move |rows| {
            let _reserved = &memory;
            Ok(rows)
        });
        Rows::new(schema, batches)
    }

    pub(super) fn reserve(&self, rows: usize, bytes: usize) -> Attempt<()> {
        let bytes = bytes * COPIES + rows * ROW_OVERHEAD_BYTES;
        if self.memory.size() + bytes > refresh_memory(&self.executor.state) {
            return Err(Stop::Recompute(OUT_OF_MEMORY.to_owned()));
        }
        Ok(self.memory.try_grow(bytes)?)
    }

    pub(super) fn collector(&self, schema: &DFSchema) -> Collector<'_> {
        Collector {
            evaluator: self,
            schema: nullable(schema),
            batches: Vec::new(),
        }
    }

    pub(super) fn compile(&self, values: &[Expr], schema: &DFSchema) -> Attempt<Expressions> {
        let compiled = values.iter().map(|value| {
            self.executor
                .state
                .create_physical_expr(self.subqueries.bind(value.clone())?.data, schema)
        });
        Ok(Expressions(compiled.collect::<Result<_, _>>()?))
    }

    pub(crate) fn change<'a>(&'a self, plan: &'a LogicalPlan) -> BoxFuture<'a, Attempt<Change>> {
        Box::pin(async move {
            match plan {
                LogicalPlan::TableScan(scan) => return self.table_change(scan).await,
                LogicalPlan::Join(join) => return self.join_change(join).await,
                _ => {}
            }
            if let [input] = plan.inputs().as_slice()
                && !subqueries_of(plan).is_empty()
            {
                return self.subquery_change(plan, input).boxed().await;
            }
            // The other operators treat each row on its own. Constant relations have no input, and so no change.
            let mut removed = Vec::new();
            let mut added = Vec::new();
            for input in plan.inputs() {
                let change = self.change(input).await?;
                removed.push(self.apply(plan, change.removed).await?);
                added.push(self.apply(plan, change.added).await?);
            }
            let schema = nullable(plan.schema());
            Ok(Change {
                removed: concat_batches(&schema, &removed)?,
                added: concat_batches(&schema, &added)?,
            })
        })
    }

    async fn table_change(&self, scan: &TableScan) -> Attempt<Change> {
        let (table, columns) = scanned_table(scan)?;
        let snapshot = &table.scan.snapshot;
        let since = match self.recorded.input(&snapshot.metadata.id) {
            None => {
                return Err(Stop::Recompute(format!(
                    "{} was dropped and created again",
                    table.name
                )));
            }
            Some(input) if input.version > snapshot.version.0 => {
                return Err(Stop::Recompute(format!(
                    "its state has read a later version of {}",
                    table.name
                )));
            }
            Some(input) => input.version,
        };
        let rows_max = self.rows_max(&table);
        let mut removed = self.collector(&scan.projected_schema);
        let mut added = self.collector(&scan.projected_schema);
        let changed = log::changed_rows(&table, &columns, since, rows_max).await?;
        let columns = ChangeColumns {
            projection: columns,
            inserted: snapshot.schema().clone(),
            deleted: snapshot.schema().clone(),
        };
        let mut reader = ChangeReader::new(table.scan.root.clone(), columns, changed);
        while let Some((rows, kind)) = reader.next_batch().await? {
            match kind {
                RowChange::Insert => added.push(&rows)?,
                RowChange::Delete => removed.push(&rows)?,
            }
        }
        Change {
            removed: removed.finish()?,
            added: added.finish()?,
        }
        .consolidated()
    }

    /// The result of an operator for some rows of one of its inputs. No rows give no result.
    pub(super) fn apply<'a>(
        &'a self,
        plan: &'a LogicalPlan,
        rows: RecordBatch,
    ) -> BoxFuture<'a, Attempt<RecordBatch>> {
        Box::pin(async move {
            let mut result = self.collector(plan.schema());
            match plan {
                _ if rows.num_rows() == 0 => {}
                LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) | LogicalPlan::Sort(_) => {
                    return Ok(conform(&result.schema, rows.columns(), rows.num_rows())?);
                }
                LogicalPlan::Projection(node) => {
                    let values = self.compile(&node.expr, node.input.schema())?;
                    for rows in slices(rows) {
                        result.push(&values.evaluate(&rows)?)?;
                    }
                }
                LogicalPlan::Filter(node) => {
                    let predicate =
                        self.compile(std::slice::from_ref(&node.predicate), node.input.schema())?;
                    for rows in slices(rows) {
                        let is_kept =
                            cast(predicate.evaluate(&rows)?.column(0), &DataType::Boolean)?;
                        result.push(&filter_record_batch(&rows, is_kept.as_boolean())?)?;
                    }
                }
                _ => {
                    let rows = numbered(rows.columns(), rows.num_rows())?;
                    let table = Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?);
                    let replace = |input: LogicalPlan| {
                        read_as("rows", Arc::<MemTable>::clone(&table), input.schema())
                            .map(Transformed::yes)
                    };
                    return self.run(plan.clone().map_children(replace)?.data).await;
                }
            }
            result.finish()
        })
    }

    /// Runs a plan, and notes the inputs that it scans.
    pub(super) async fn scan(&self, plan: LogicalPlan) -> Attempt<Rows> {
        self.budget.charge_scan(&plan)?;
        for table in TableRows::all_in(&plan)? {
            self.note_scan(&table.name);
        }
        Ok(self.executor.execute_optimized(plan).await?)
    }

    /// All rows of a plan.
    pub(super) async fn run(&self, plan: LogicalPlan) -> Attempt<RecordBatch> {
        let mut result = self.collector(plan.schema());
        let mut rows = self.scan(plan).await?;
        while let Some(batch) = rows.next_batch().await? {
            result.push(&batch)?;
        }
        result.finish()
    }
}
