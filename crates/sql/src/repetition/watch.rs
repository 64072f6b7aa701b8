//! An operator that checks the batches passing through it, and may split them.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_err};
use datafusion::execution::TaskContext;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, PhysicalExpr, PlanProperties,
    SendableRecordBatchStream,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};

use super::budget::{Budget, Growth, Meter};
use super::sizes;

pub(super) type Plan = Arc<dyn ExecutionPlan>;
/// The batches that replace one.
pub(super) type Pieces = Box<dyn Iterator<Item = Result<RecordBatch>> + Send>;
pub(super) type WatchedBatches = BoxStream<'static, Result<RecordBatch>>;

struct Watch {
    input: Plan,
    start: Arc<dyn Fn(usize, WatchedBatches) -> WatchedBatches + Send + Sync>,
}

/// Passes the batches of each partition through the check that `start` returns for it.
pub(super) fn watch<C>(input: Plan, start: impl Fn(usize) -> C + Send + Sync + 'static) -> Plan
where
    C: FnMut(RecordBatch) -> Result<Pieces> + Send + 'static,
{
    rebatched(input, move |partition, batches| {
        let mut check = start(partition);
        let pieces = batches.map(move |batch| check(batch?).map(stream::iter));
        pieces.try_flatten().boxed()
    })
}

/// Replaces the batches of each partition by others with the same rows, in the same order.
pub(super) fn rebatched(
    input: Plan,
    start: impl Fn(usize, WatchedBatches) -> WatchedBatches + Send + Sync + 'static,
) -> Plan {
    let start = Arc::new(start);
    Arc::new(Watch { input, start })
}

pub(super) fn whole(batch: RecordBatch) -> Pieces {
    Box::new(std::iter::once(Ok(batch)))
}

/// Slices of at most so many rows.
pub(super) fn slices(batch: RecordBatch, rows: usize) -> Pieces {
    let (total, rows) = (batch.num_rows(), rows.max(1));
    let starts = (0..total).step_by(rows);
    Box::new(starts.map(move |start| Ok(batch.slice(start, rows.min(total - start)))))
}

/// Measures these columns of an operator's output, which later operators may collect into full batches.
pub(super) fn metered(
    node: Plan,
    columns: Vec<usize>,
    growth: Growth,
    budget: &Arc<Budget>,
) -> Plan {
    if columns.is_empty() {
        return node;
    }
    let budget = Arc::clone(budget);
    watch(node, move |_| {
        let (mut meter, columns) = (Meter::new(&budget, growth), columns.clone());
        move |batch: RecordBatch| {
            let bytes: usize = columns
                .iter()
                .map(|n| sizes::of_array(batch.column(*n)))
                .sum();
            meter.add(batch.num_rows(), bytes / batch.num_rows().max(1))?;
            Ok(whole(batch))
        }
    })
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for Watch {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for Watch {
    fn name(&self) -> &str {
        "Watch"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        let Some(input) = children.pop() else {
            return internal_err!("a watch needs an input");
        };
        let start = Arc::clone(&self.start);
        Ok(Arc::new(Self { input, start }))
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let batches = (self.start)(partition, self.input.execute(partition, context)?.boxed());
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            batches,
        )))
    }
}
