//! Runs a window on slices of its sorted input that end between two partitions.
//!
//! A function such as `sum(v) OVER (PARTITION BY k)` needs a whole partition, but DataFusion collects all partitions
//! before it computes the first. With slices, only the largest partition must fit in memory.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::{concat, partition};
use datafusion::common::Result;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{PhysicalExpr, replace_children_if_necessary};
use futures::{StreamExt, TryStreamExt, stream};

use super::{Batches, Plan, in_place_of};

/// The operator itself, unless it is a window that would hold several partitions.
pub(crate) fn sliced_window(node: Plan) -> Plan {
    let Some(window) = node.downcast_ref::<WindowAggExec>() else {
        return node;
    };
    let first = window.window_expr().first();
    let keys = first.map_or_else(Vec::new, |call| call.partition_by().to_vec());
    if keys.is_empty() {
        return node;
    }

    let input = Arc::clone(window.input());
    let whole = Arc::clone(&node);
    in_place_of(&node, move |number, context| {
        let slices = Slices {
            rest: input.execute(number, Arc::clone(&context))?.boxed().fuse(),
            keys: keys.clone(),
            unfinished: Vec::new(),
        };
        let input = Arc::clone(&input);
        let whole = Arc::clone(&whole);
        let results = stream::try_unfold(slices, Slices::next).map(move |slice| {
            let slice = slice?;
            let rows = move |_, _| Ok(stream::iter(slice.clone()).map(Ok).boxed());
            let inputs = vec![in_place_of(&input, rows)];
            replace_children_if_necessary(Arc::clone(&whole), inputs)?
                .execute(number, Arc::clone(&context))
        });
        Ok(results.try_flatten().boxed())
    })
}

struct Slices {
    rest: stream::Fuse<Batches>,
    keys: Vec<Arc<dyn PhysicalExpr>>,
    /// The rows so far of the latest partition. None of these batches is empty.
    unfinished: Vec<RecordBatch>,
}

impl Slices {
    async fn next(mut self) -> Result<Option<(Vec<RecordBatch>, Self)>> {
        while let Some(batch) = self.rest.try_next().await? {
            if batch.num_rows() == 0 {
                continue;
            }
            let Some(start) = self.last_start(&batch)? else {
                self.unfinished.push(batch);
                continue;
            };
            let latest = batch.slice(start, batch.num_rows() - start);
            let mut slice = std::mem::replace(&mut self.unfinished, vec![latest]);
            slice.push(batch.slice(0, start));
            return Ok(Some((slice, self)));
        }

        let slice = std::mem::take(&mut self.unfinished);
        Ok((!slice.is_empty()).then_some((slice, self)))
    }

    /// The row at which the last partition of a batch starts, if it is not the unfinished one.
    fn last_start(&self, batch: &RecordBatch) -> Result<Option<usize>> {
        let before = match self.unfinished.last() {
            Some(earlier) => earlier.slice(earlier.num_rows() - 1, 1),
            None => batch.slice(0, 1),
        };
        let mut keys = Vec::new();
        for key in &self.keys {
            let first = key.evaluate(&before)?.into_array(1)?;
            let others = key.evaluate(batch)?.into_array(batch.num_rows())?;
            keys.push(concat(&[&first, &others])?);
        }

        let ranges = partition(&keys)?.ranges();
        Ok(ranges.last().and_then(|last| last.start.checked_sub(1)))
    }
}
