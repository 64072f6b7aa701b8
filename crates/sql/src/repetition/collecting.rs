//! Joins small batches by bytes as well as by rows.
//!
//! A filter and a repartition collect their output until a batch has all its rows. A plan that meets large stored values
//! only after it has returned rows cannot start again, so such a batch could take gigabytes.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::BatchCoalescer;
use datafusion::common::Result;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use futures::stream::Fuse;
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::row_sizes;

use super::budget::BATCH_BYTES;
use super::sizes;
use super::watch::{Plan, WatchedBatches, rebatched};

/// The operator itself, unless it collects values of a variable size.
pub(super) fn collecting_by_bytes(node: Plan, batch_rows: usize) -> Result<Plan> {
    let schema = node.schema();
    if sizes::variable_columns(&schema).is_empty() {
        return Ok(node);
    }
    // Told to collect one row, they pass each batch on as it is.
    let passing: Plan = if let Some(filter) = node.downcast_ref::<FilterExec>() {
        Arc::new(filter.with_batch_size(1)?)
    } else if let Some(repartition) = node.downcast_ref::<RepartitionExec>() {
        Arc::new(repartition.clone().with_batch_size(1)?)
    } else {
        return Ok(node);
    };

    Ok(rebatched(passing, move |_, input| {
        let batches = BatchCoalescer::new(Arc::clone(&schema), batch_rows);
        let collector = RowCollector {
            input: input.fuse(),
            batches: batches.with_biggest_coalesce_batch_size(Some(batch_rows / 2)),
            bytes: 0,
        };
        stream::try_unfold(collector, RowCollector::next).boxed()
    }))
}

struct RowCollector {
    input: Fuse<WatchedBatches>,
    batches: BatchCoalescer,
    /// The size of the rows that were added since the last batch was complete.
    bytes: usize,
}

impl RowCollector {
    async fn next(mut self) -> Result<Option<(RecordBatch, Self)>> {
        while !self.batches.has_completed_batch() && !self.input.is_done() {
            if let Some(batch) = self.input.try_next().await? {
                self.bytes += row_sizes::of_batch(&batch);
                self.batches.push_batch(batch)?;
            }
            if self.input.is_done() || self.bytes > BATCH_BYTES / 2 {
                self.batches.finish_buffered_batch()?;
            }
        }
        self.bytes = 0;
        Ok(self
            .batches
            .next_completed_batch()
            .map(|batch| (batch, self)))
    }
}
