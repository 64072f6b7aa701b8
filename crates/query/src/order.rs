//! Rows in the order of their primary key, within a fixed amount of memory.

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::array::{ArrayRef, RecordBatch, UInt64Array};
use arrow::compute::{SortOptions, take_record_batch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, SortField};
use datafusion_common::DataFusionError;
use datafusion_execution::config::SessionConfig;
use datafusion_execution::runtime_env::RuntimeEnvBuilder;
use datafusion_execution::{SendableRecordBatchStream, TaskContext};
use datafusion_physical_expr::expressions::Column;
use datafusion_physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion_physical_plan::ExecutionPlan;
use datafusion_physical_plan::sorts::sort::SortExec;
use datafusion_physical_plan::stream::RecordBatchStreamAdapter;
use datafusion_physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tidegate_change::sequence::normalize_floats;
use tidegate_change::{Code, Error, Result, row_sizes};

use crate::large_rows::LargeRows;
use crate::sort_pool::SortPool;
use crate::{QueryMemory, Rows};

/// A sort gets a pool of its own if the shared one is smaller than this.
const SORT_BYTES_MIN: usize = 16 << 20;
/// A sort holds several batches at once, so each is this fraction of the pool, and at most `BATCH_BYTES_MAX`.
const BATCHES_PER_POOL: usize = 128;
const BATCH_BYTES_MAX: usize = 4 << 20;
const BATCH_ROWS_MAX: usize = 8192;
/// The number of rows of a batch follows the first rows. A later one that is this many times as large is set aside.
const LARGE_ROW_FACTOR: usize = 16;
/// Name of the column that tells where such a row is.
const PLACE: &str = "__tidegate_place";
/// Name of the column that holds the key as comparable bytes while rows are sorted.
const ORDER: &str = "__tidegate_order";

/// The rows in ascending order of the columns at these positions, at most `limit` of them.
///
/// NULL sorts first, floats have one NaN on top and one zero, text sorts by its bytes: the order in which
/// the merge compares keys.
pub(crate) fn by_columns(
    rows: Rows,
    keys: &[usize],
    limit: Option<u64>,
    memory: &QueryMemory,
) -> Result<Rows> {
    let memory = match memory.bytes() < SORT_BYTES_MIN {
        true => QueryMemory::from(SORT_BYTES_MIN as u64),
        false => memory.clone(),
    };
    let visible = Arc::clone(rows.schema());
    let nullable = |field: &Arc<Field>| field.as_ref().clone().with_nullable(true);
    let mut fields: Vec<Field> = visible.fields().iter().map(nullable).collect();
    fields.push(Field::new(PLACE, DataType::UInt64, true));
    let order = fields.len();
    fields.push(Field::new(ORDER, DataType::Binary, false));
    let schema: SchemaRef = Arc::new(Schema::new(fields));

    let encoder = KeyEncoder::new(&visible, keys)?;
    let batch_bytes = (memory.bytes() / BATCHES_PER_POOL).min(BATCH_BYTES_MAX);
    let mut input = rows
        .into_stream()
        .map_ok(move |batch| stream::iter(pieces(&batch, batch_bytes)))
        .try_flatten()
        .boxed();
    let large = Arc::new(LargeRows::new(memory.bytes() / 4));
    let aside = Arc::clone(&large);
    let sorting = async move {
        let first = input.try_next().await?;
        let batch_rows = first
            .as_ref()
            .map_or(1, |first| rows_in(first, batch_bytes));
        let row_bytes_max = LARGE_ROW_FACTOR * batch_bytes / batch_rows;
        let with_key = Arc::clone(&schema);
        let keyed = stream::iter(first.map(Ok)).chain(input).map(move |batch| {
            let batch = batch?;
            let mut columns = aside.set_aside(&batch, row_bytes_max)?;
            columns.push(encoder.encode(&batch)?);
            RecordBatch::try_new(Arc::clone(&with_key), columns).map_err(unordered)
        });
        let rows = keyed.map_err(|e| DataFusionError::External(Box::new(e)));
        let source = Source {
            schema,
            rows: Mutex::new(Some(rows.boxed())),
        };
        let sorted = sort(&memory, source, (order, limit), batch_rows).map_err(failed)?;
        Ok::<_, Error>(sorted.map_err(failed))
    };

    let columns = Arc::clone(&visible);
    let restored =
        move |batch| stream::iter(Arc::clone(&large).restore(batch, Arc::clone(&columns)));
    let sorted = stream::once(sorting).try_flatten().map_ok(restored);
    Ok(Rows::new(visible, sorted.try_flatten()).limited(limit))
}

/// How many rows like these fit in so many bytes.
fn rows_in(batch: &RecordBatch, bytes: usize) -> usize {
    let row_bytes = batch.get_array_memory_size() / batch.num_rows().max(1);
    (bytes / row_bytes.max(1)).clamp(LARGE_ROW_FACTOR, BATCH_ROWS_MAX)
}

/// A batch as batches of about so many bytes. They are copies, because a slice would count as its whole batch.
fn pieces(batch: &RecordBatch, bytes: usize) -> impl Iterator<Item = Result<RecordBatch>> + use<> {
    let slices = row_sizes::slices(batch, bytes);
    let is_whole = slices.len() == 1;
    slices.into_iter().map(move |slice| {
        if is_whole {
            return Ok(slice);
        }
        let positions = UInt64Array::from_iter_values(0..slice.num_rows() as u64);
        take_record_batch(&slice, &positions).map_err(unordered)
    })
}

fn unordered(error: ArrowError) -> Error {
    Error::internal("rows cannot be ordered by their key").with_source(error)
}

fn sort(
    memory: &QueryMemory,
    source: Source,
    (order, limit): (usize, Option<u64>),
    batch_rows: usize,
) -> Result<SendableRecordBatchStream, DataFusionError> {
    let schema = Arc::clone(&source.schema);
    let input = StreamingTableExec::try_new(schema, vec![Arc::new(source)], None, [], false, None)?;
    let key = PhysicalSortExpr::new(Arc::new(Column::new(ORDER, order)), SortOptions::default());
    let Some(ordering) = LexOrdering::new([key]) else {
        return Err(DataFusionError::Internal("an order needs a column".into()));
    };
    // A sort with a limit cannot spill.
    let limit = limit.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.filter(|limit| *limit <= batch_rows);
    let plan = SortExec::new(ordering, Arc::new(input)).with_fetch(limit);
    let pool = Arc::new(SortPool::new(memory.pool()));
    let runtime = RuntimeEnvBuilder::new().with_memory_pool(pool);
    let config = SessionConfig::new().with_batch_size(batch_rows);
    let reserved = config.options().execution.sort_spill_reservation_bytes;
    let config = config.with_sort_spill_reservation_bytes(reserved.min(memory.bytes() / 32));
    let context = TaskContext::default().with_session_config(config);
    plan.execute(0, Arc::new(context.with_runtime(runtime.build_arc()?)))
}

/// Encodes the key of each row as bytes whose order is that of the key.
struct KeyEncoder {
    converter: RowConverter,
    keys: Vec<usize>,
}

impl KeyEncoder {
    fn new(schema: &Schema, keys: &[usize]) -> Result<Self> {
        let fields = keys
            .iter()
            .filter_map(|key| schema.fields().get(*key))
            .map(|field| SortField::new(field.data_type().clone()))
            .collect();
        let converter = RowConverter::new(fields).map_err(|e| {
            Error::new(Code::Unsupported, "the key's type cannot be sorted").with_source(e)
        })?;
        Ok(Self {
            converter,
            keys: keys.to_vec(),
        })
    }

    fn encode(&self, batch: &RecordBatch) -> Result<ArrayRef> {
        let keys: Vec<ArrayRef> = self
            .keys
            .iter()
            .map(|key| normalize_floats(batch.column(*key)))
            .collect();
        let rows = self.converter.convert_columns(&keys).map_err(unordered)?;
        Ok(Arc::new(rows.try_into_binary().map_err(unordered)?))
    }
}

type Keyed = BoxStream<'static, Result<RecordBatch, DataFusionError>>;

/// The rows as DataFusion takes them; they are taken once.
struct Source {
    schema: SchemaRef,
    rows: Mutex<Option<Keyed>>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source")
            .field("schema", &self.schema)
            .finish_non_exhaustive()
    }
}

impl PartitionStream for Source {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let taken = self.rows.lock().ok().and_then(|mut rows| rows.take());
        let rows = taken.unwrap_or_else(|| {
            let twice = DataFusionError::Internal("rows were asked for twice".into());
            Box::pin(stream::once(async { Err(twice) }))
        });
        Box::pin(RecordBatchStreamAdapter::new(
            Arc::clone(&self.schema),
            rows,
        ))
    }
}

/// Our own errors come back as they were; the rest is about memory and temporary files.
fn failed(error: DataFusionError) -> Error {
    match error {
        DataFusionError::External(cause) => match cause.downcast::<Error>() {
            Ok(error) => *error,
            Err(cause) => Error::internal("sorting by key failed").with_source(cause),
        },
        DataFusionError::Context(_, cause) => failed(*cause),
        DataFusionError::Shared(cause) => match Arc::try_unwrap(cause) {
            Ok(error) => failed(error),
            Err(cause) => Error::internal("sorting by key failed").with_source(cause.to_string()),
        },
        DataFusionError::ResourcesExhausted(_) => Error::new(
            Code::ResourceExhausted,
            "sorting by key needs more memory or temporary space",
        )
        .with_hint("raise --memory, or limits.query_memory on a node, or run fewer queries at once")
        .with_source(error),
        DataFusionError::IoError(cause) => Error::io("temporary files of a sort", cause),
        other => Error::internal("sorting by key failed").with_source(other),
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::{AsArray, Float64Array, Int64Array, StringArray};
    use arrow::datatypes::{Float64Type, Int64Type};

    use super::*;

    fn rows(batches: Vec<RecordBatch>) -> Rows {
        let schema = batches[0].schema();
        Rows::new(schema, stream::iter(batches.into_iter().map(Ok)))
    }

    #[tokio::test]
    async fn a_sort_beyond_its_memory_spills() {
        let batches = (0..100_i64).map(|part| {
            let ids =
                Int64Array::from_iter_values((0..2000).map(|n| (n * 7919 + part * 31) % 200_003));
            let texts = StringArray::from_iter_values((0..2000).map(|n| format!("{n:>200}")));
            let columns: Vec<(&str, ArrayRef)> =
                vec![("id", Arc::new(ids)), ("v", Arc::new(texts))];
            RecordBatch::try_from_iter(columns).unwrap()
        });
        let mut sorted =
            by_columns(rows(batches.collect()), &[0], None, &(16 << 20).into()).unwrap();
        let (mut count, mut last) = (0, i64::MIN);
        while let Some(batch) = sorted.next_batch().await.unwrap() {
            assert_eq!(batch.num_columns(), 2);
            for id in batch.column(0).as_primitive::<Int64Type>().values() {
                assert!(*id >= last);
                last = *id;
                count += 1;
            }
        }
        assert_eq!(count, 200_000);
    }

    #[tokio::test]
    async fn large_rows_after_small_ones_come_alone_and_in_order() {
        let length = |id: i64| {
            if (5000..5040).contains(&id) {
                1 << 20
            } else {
                3
            }
        };
        let batches = (0..100_i64).rev().map(|part| {
            let ids = || (part * 100..part * 100 + 100).rev();
            let texts = StringArray::from_iter_values(ids().map(|id| "x".repeat(length(id))));
            let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(ids()));
            RecordBatch::try_from_iter([("id", ids), ("v", Arc::new(texts))]).unwrap()
        });
        let mut sorted =
            by_columns(rows(batches.collect()), &[0], None, &(16 << 20).into()).unwrap();
        let mut next = 0;
        while let Some(batch) = sorted.next_batch().await.unwrap() {
            assert!(row_sizes::of_batch(&batch) < 2 << 20);
            let ids = batch.column(0).as_primitive::<Int64Type>().values();
            for (id, text) in ids.iter().zip(batch.column(1).as_string::<i32>()) {
                assert_eq!((*id, text.unwrap().len()), (next, length(next)));
                next += 1;
            }
        }
        assert_eq!(next, 10_000);
    }

    #[tokio::test]
    async fn composite_keys_sort_by_value() {
        let floats = Float64Array::from(vec![f64::NAN, 0.0, -0.0, 1.0, -f64::NAN]);
        let ids = Int64Array::from(vec![1, 2, 1, 0, 0]);
        let columns: Vec<(&str, ArrayRef)> = vec![("f", Arc::new(floats)), ("id", Arc::new(ids))];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let mut sorted =
            by_columns(rows(vec![batch]), &[0, 1], Some(4), &QueryMemory::default()).unwrap();
        let batch = sorted.next_batch().await.unwrap().unwrap();
        assert_eq!(
            batch.column(1).as_primitive::<Int64Type>().values(),
            &[1, 2, 0, 0]
        );
        assert!(
            batch
                .column(0)
                .as_primitive::<Float64Type>()
                .value(3)
                .is_nan()
        );
    }

    #[tokio::test]
    async fn a_failure_of_reading_comes_out_as_it_was() {
        let schema: SchemaRef =
            Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, true)]));
        let gone = Error::new(Code::NotFound, "file a: does not exist");
        let rows = Rows::new(schema, stream::iter([Err(gone)]));
        let mut sorted = by_columns(rows, &[0], None, &QueryMemory::default()).unwrap();
        assert_eq!(
            sorted.next_batch().await.unwrap_err().code(),
            Code::NotFound
        );
    }
}
