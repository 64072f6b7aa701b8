//! Rows that are read more than once: in memory if they fit in a share of it, and otherwise in a temporary file.

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::SchemaRef;
use datafusion::common::TableReference;
use datafusion::datasource::MemTable;
use datafusion::execution::SpillFile;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation};
use datafusion::logical_expr::{Expr, LogicalPlanBuilder};
use datafusion::physical_plan::SpillManager;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use tidegate_change::{Error, Result};
use tidegate_query::Rows;

use super::keys::JoinKeys;
use crate::error::{from_arrow, from_datafusion};
use crate::plan::Executor;
use crate::sources::{StreamedRows, scan_of};

/// Kept rows take at most one part in this many of the statements' memory. Their join holds them twice more.
const MEMORY_PARTS: usize = 6;
/// What the hash table of a join takes for each row.
const JOINED_ROW_BYTES: usize = 16;
/// Files that rows are distributed over by their key.
const PARTITIONS: usize = 32;
const DESCRIPTION: &str = "rows of MERGE";

type Batches = BoxStream<'static, Result<RecordBatch>>;

pub(super) struct Kept {
    name: TableReference,
    schema: SchemaRef,
    pub(super) count: usize,
    place: Place,
}

enum Place {
    Memory(
        Vec<RecordBatch>,
        #[expect(dead_code, reason = "held until the rows are dropped")] MemoryReservation,
    ),
    File(SpillManager, Arc<dyn SpillFile>),
}

/// The bytes that one step of a `MERGE` may hold.
pub(super) fn memory_share(executor: &Executor) -> usize {
    match executor.state.runtime_env().memory_pool.memory_limit() {
        MemoryLimit::Finite(bytes) => bytes / MEMORY_PARTS,
        MemoryLimit::Infinite | MemoryLimit::Unknown => usize::MAX,
    }
}

impl Kept {
    pub(super) async fn collect(
        executor: &Executor,
        name: TableReference,
        rows: Rows,
    ) -> Result<Self> {
        let (schema, mut rest) = (Arc::clone(rows.schema()), rows.into_stream());
        let (head, is_full) = Self::take_piece(executor, (name, schema), &mut rest).await?;
        if !is_full {
            return Ok(head);
        }
        let (batches, names) = (head.batches().chain(rest).boxed(), head.names());
        drop(head);
        let files = Self::spill(executor, names, batches, 1, |batch| Ok(vec![batch])).await?;
        let file = files.into_iter().flatten().next();
        file.ok_or_else(|| Error::internal("spilled rows have no file"))
    }

    /// Distributes rows over files by the hash of their keys. A partition without rows is None.
    pub(super) async fn partition(
        executor: &Executor,
        (name, rows): (TableReference, LogicalPlanBuilder),
        (keys, values): (&JoinKeys, Vec<Expr>),
    ) -> Result<Vec<Option<Self>>> {
        let columns: Vec<usize> = (0..rows.schema().fields().len()).collect();
        let own = rows.schema().columns().into_iter().map(Expr::Column);
        let values = values.into_iter().zip(0..);
        let values = values.map(|(value, number)| value.alias(format!("__tidegate_key_{number}")));
        let plan = rows.project(own.chain(values).collect::<Vec<_>>());
        let plan = plan
            .and_then(LogicalPlanBuilder::build)
            .map_err(from_datafusion)?;
        let rows = executor.execute(&plan).await?;
        let schema = Arc::new(rows.schema().project(&columns).map_err(from_arrow)?);
        let split = |batch: RecordBatch| {
            let mut partitions = vec![Vec::new(); PARTITIONS];
            for (row, hash) in (0..).zip(keys.hashes(&batch)?) {
                partitions[hash as usize % PARTITIONS].push(row);
            }
            let batch = batch.project(&columns).map_err(from_arrow)?;
            let take = |rows: Vec<u32>| take_record_batch(&batch, &UInt32Array::from(rows));
            partitions
                .into_iter()
                .map(|rows| take(rows).map_err(from_arrow))
                .collect()
        };
        Self::spill(
            executor,
            (name, schema),
            rows.into_stream(),
            PARTITIONS,
            split,
        )
        .await
    }

    pub(super) fn name(&self) -> &TableReference {
        &self.name
    }

    pub(super) fn is_in_memory(&self) -> bool {
        matches!(self.place, Place::Memory(..))
    }

    /// The rows as a relation.
    pub(super) fn rows(&self) -> Result<LogicalPlanBuilder> {
        let (name, schema) = self.names();
        match &self.place {
            Place::Memory(batches, _) => {
                let table = MemTable::try_new(schema, vec![batches.clone()]);
                scan_of(name, Arc::new(table.map_err(from_datafusion)?))
            }
            Place::File(files, file) => {
                let (files, file) = (files.clone(), Arc::clone(file));
                let open = Arc::new(move || read(&files, &file));
                let rows = StreamedRows::new(DESCRIPTION.to_owned(), &schema, vec![open]);
                scan_of(name, Arc::new(rows))
            }
        }
    }

    /// The rows in consecutive pieces that are in memory. Each is read when it is requested.
    pub(super) fn into_pieces(self, executor: Executor) -> BoxStream<'static, Result<Self>> {
        if self.is_in_memory() {
            return stream::iter([Ok(self)]).boxed();
        }
        let start = (self.batches().fuse(), self, executor);
        let pieces = stream::try_unfold(start, |(mut rest, all, executor)| async move {
            let (piece, _) = Self::take_piece(&executor, all.names(), &mut rest).await?;
            Ok((piece.count > 0).then_some((piece, (rest, all, executor))))
        });
        pieces.boxed()
    }

    fn names(&self) -> (TableReference, SchemaRef) {
        (self.name.clone(), Arc::clone(&self.schema))
    }

    fn batches(&self) -> Batches {
        match &self.place {
            Place::Memory(batches, _) => stream::iter(batches.clone()).map(Ok).boxed(),
            Place::File(files, file) => read(files, file),
        }
    }

    /// The next rows, and whether they ended because memory is full.
    async fn take_piece(
        executor: &Executor,
        (name, schema): (TableReference, SchemaRef),
        rest: &mut (impl Stream<Item = Result<RecordBatch>> + Unpin),
    ) -> Result<(Self, bool)> {
        let pool = &executor.state.runtime_env().memory_pool;
        let memory = MemoryConsumer::new(DESCRIPTION).register(pool);
        let (mut batches, mut count, mut is_full) = (Vec::new(), 0, false);
        while !is_full && let Some(batch) = rest.try_next().await? {
            if batch.num_rows() == 0 {
                continue;
            }
            let sizes = batch
                .columns()
                .iter()
                .map(|c| c.to_data().get_slice_memory_size());
            let bytes = sizes.sum::<Result<usize, _>>().map_err(from_arrow)?;
            count += batch.num_rows();
            is_full = memory.try_grow(bytes).is_err()
                || memory.size() + count * JOINED_ROW_BYTES > memory_share(executor);
            batches.push(batch);
        }
        let place = Place::Memory(batches, memory);
        Ok((
            Self {
                name,
                schema,
                count,
                place,
            },
            is_full,
        ))
    }

    /// Writes batches to a number of files. `split` returns the rows of a batch for each of them.
    async fn spill(
        executor: &Executor,
        (name, schema): (TableReference, SchemaRef),
        mut batches: Batches,
        count: usize,
        split: impl Fn(RecordBatch) -> Result<Vec<RecordBatch>>,
    ) -> Result<Vec<Option<Self>>> {
        let metrics = SpillMetrics::new(&ExecutionPlanMetricsSet::new(), 0);
        let runtime = Arc::clone(executor.state.runtime_env());
        let files = SpillManager::new(runtime, metrics, Arc::clone(&schema));
        let open = (0..count).map(|_| Ok((files.create_in_progress_file(DESCRIPTION)?, 0)));
        let mut open = open
            .collect::<Result<Vec<_>, _>>()
            .map_err(from_datafusion)?;
        while let Some(batch) = batches.try_next().await? {
            let parts = open.iter_mut().zip(split(batch)?);
            for ((file, count), rows) in parts.filter(|(_, rows)| rows.num_rows() > 0) {
                file.append_batch(&rows).map_err(from_datafusion)?;
                *count += rows.num_rows();
            }
        }
        let finished = open.into_iter().map(|(mut file, count)| {
            Ok(file.finish().map_err(from_datafusion)?.map(|file| Self {
                name: name.clone(),
                schema: Arc::clone(&schema),
                count,
                place: Place::File(files.clone(), file),
            }))
        });
        finished.collect()
    }
}

fn read(files: &SpillManager, file: &Arc<dyn SpillFile>) -> Batches {
    let batches = files.read_spill_as_stream_unbuffered(Arc::clone(file), None);
    let batches = stream::iter([batches]).try_flatten();
    batches.map_err(from_datafusion).boxed()
}
