//! Lets joins and windows process more rows than fit in memory.
//!
//! DataFusion's sorts and aggregates spill to disk, but its hash join holds one side, and some of its windows hold their
//! whole input. Both are therefore run on parts of their input: `joins` on `buckets` of keys, and `windows` on slices of
//! whole partitions. The plan stays the same, and nothing is read twice.

mod buckets;
mod joins;
mod windows;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::materialized_cte::MaterializedCteScanExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PhysicalExpr, PlanProperties,
    SendableRecordBatchStream,
};
use futures::StreamExt;
use futures::stream::BoxStream;
use tidegate_change::variant::relabel_all;

pub(crate) use joins::spilling_join;
pub(crate) use windows::sliced_window;

type Plan = Arc<dyn ExecutionPlan>;
type Batches = BoxStream<'static, Result<RecordBatch>>;
type Open = dyn Fn(usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync;

/// An operator whose partitions come from a function. It has no children, so it must be built after all optimization.
struct Leaf {
    properties: Arc<PlanProperties>,
    open: Box<Open>,
}

/// Takes the place of an operator, with the same columns, partitions and order.
fn in_place_of(
    node: &Plan,
    open: impl Fn(usize, Arc<TaskContext>) -> Result<Batches> + Send + Sync + 'static,
) -> Plan {
    Arc::new(Leaf {
        properties: Arc::clone(node.properties()),
        open: Box::new(open),
    })
}

/// Makes the scan of a shared CTE return the schema that it declares, which a join requires.
///
/// It replays the batches of the CTE's body, in which the optimizer may have found a column to have no NULLs.
pub(crate) fn with_declared_schema(node: Plan) -> Plan {
    if !node.is::<MaterializedCteScanExec>() {
        return node;
    }
    let scan = Arc::clone(&node);
    in_place_of(&node, move |number, context| {
        let schema = scan.schema();
        let declare = move |batch: Result<RecordBatch>| {
            let batch = batch?;
            Ok(relabel_all(&schema, batch.columns(), batch.num_rows())?)
        };
        Ok(scan.execute(number, context)?.map(declare).boxed())
    })
}

/// Some rows of an operator, as a single partition in no known order.
fn part_of(node: &Plan, batches: Batches) -> Plan {
    let properties = PlanProperties::new(
        EquivalenceProperties::new(node.schema()),
        Partitioning::UnknownPartitioning(1),
        node.properties().emission_type,
        node.properties().boundedness,
    );
    let batches = Mutex::new(Some(batches));
    let open = move |_, _| {
        let batches = batches
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        batches.ok_or_else(|| internal_datafusion_err!("the input of a join was read twice"))
    };
    Arc::new(Leaf {
        properties: Arc::new(properties),
        open: Box::new(open),
    })
}

impl fmt::Debug for Leaf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for Leaf {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for Leaf {
    fn name(&self) -> &str {
        "Leaf"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Plan>) -> Result<Plan> {
        Ok(self)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let batches = (self.open)(partition, context)?;
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            batches,
        )))
    }
}
