//! Distributes one side of a join over temporary files, by the hash of its keys.

use std::sync::Arc;

use arrow::array::{Array, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::execution::{SpillFile, TaskContext};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, SpillMetrics};
use datafusion::physical_plan::{PhysicalExpr, SpillManager};
use futures::{StreamExt, TryStreamExt, stream};

use super::Batches;

/// Each split uses this many bits of a key's hash. More would need more open files, and write smaller batches.
const BUCKET_BITS: u32 = 4;
const BUCKETS: usize = 1 << BUCKET_BITS;
/// What a hash table takes for each row.
const HASHED_ROW_BYTES: usize = 32;

/// The memory that a join needs to hold a batch.
pub(super) fn held_bytes(batch: &RecordBatch) -> Result<usize> {
    let mut bytes = batch.num_rows() * HASHED_ROW_BYTES;
    for column in batch.columns() {
        bytes += column.to_data().get_slice_memory_size()?;
    }
    Ok(bytes)
}

/// The rows whose hashes have the same bits.
pub(super) struct Bucket {
    files: SpillManager,
    /// None if there are no rows.
    file: Option<Arc<dyn SpillFile>>,
    /// As [`held_bytes`].
    pub(super) bytes: usize,
}

impl Bucket {
    pub(super) fn read(self) -> Batches {
        let open = move |file| self.files.read_spill_as_stream_unbuffered(file, None);
        stream::iter(self.file).map(open).try_flatten().boxed()
    }
}

/// One side of a join.
pub(super) struct Side {
    pub(super) schema: SchemaRef,
    pub(super) keys: Vec<Arc<dyn PhysicalExpr>>,
    /// Whether it is the subquery of `NOT IN`, whose result also depends on whether it has any row, and any NULL.
    pub(super) is_excluded: bool,
}

impl Side {
    /// Splits rows that have already been split `depth` times.
    pub(super) async fn split(
        &self,
        mut batches: Batches,
        depth: u32,
        context: &TaskContext,
    ) -> Result<Vec<Bucket>> {
        let metrics = SpillMetrics::new(&ExecutionPlanMetricsSet::new(), 0);
        let files = SpillManager::new(context.runtime_env(), metrics, Arc::clone(&self.schema));
        let mut open = Vec::new();
        for _ in 0..BUCKETS {
            open.push((files.create_in_progress_file("rows of a join")?, 0));
        }

        let mut witness = None;
        while let Some(batch) = batches.try_next().await? {
            let keys = self.keys.iter();
            let keys = keys.map(|key| key.evaluate(&batch)?.into_array(batch.num_rows()));
            let keys = keys.collect::<Result<Vec<_>>>()?;
            if self.is_excluded && batch.num_rows() > 0 {
                let nulls = keys[0].logical_nulls();
                let null = nulls.and_then(|nulls| nulls.iter().position(|is_valid| !is_valid));
                if let Some(row) = null.or_else(|| witness.is_none().then_some(0)) {
                    witness = Some(batch.slice(row, 1));
                }
            }

            let mut hashes = vec![0; batch.num_rows()];
            create_hashes(&keys, &RandomState::default(), &mut hashes)?;
            let mut rows = vec![Vec::new(); BUCKETS];
            for (row, hash) in (0..).zip(hashes) {
                rows[bucket_of(hash, depth)].push(row);
            }
            for ((file, bytes), rows) in open.iter_mut().zip(rows) {
                if !rows.is_empty() {
                    let rows = take_record_batch(&batch, &UInt32Array::from(rows))?;
                    *bytes += held_bytes(&rows)?;
                    file.append_batch(&rows)?;
                }
            }
        }

        // For `NOT IN`, every bucket gets a row with NULL, or else any row. That matches no key of another bucket.
        let mut buckets = Vec::new();
        for (mut file, bytes) in open {
            if let Some(witness) = &witness {
                file.append_batch(witness)?;
            }
            let files = files.clone();
            let file = file.finish()?;
            buckets.push(Bucket { files, file, bytes });
        }
        Ok(buckets)
    }
}

/// Mixes the hash first, because the same function has already chosen the row's partition.
fn bucket_of(hash: u64, depth: u32) -> usize {
    let mixed = (hash ^ (hash >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed.rotate_left(BUCKET_BITS * (depth + 1)) as usize % BUCKETS
}
