//! The leaf of every physical plan: parts that are opened on demand, spread over partitions.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result as PlanResult, Statistics};
use datafusion::datasource::source::{DataSource, DataSourceExec};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::projection::ProjectionExprs;
use datafusion::physical_expr::{EquivalenceProperties, Partitioning, PhysicalExpr};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayFormatType, ExecutionPlan};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tidegate_change::Result;
use tidegate_change::variant::relabel_all;

use crate::error::to_datafusion;

/// Opens one part of a relation.
pub(super) type Part = Arc<dyn Fn() -> BoxStream<'static, Result<RecordBatch>> + Send + Sync>;

pub(super) struct Partitions {
    /// What `EXPLAIN` shows.
    pub(super) description: String,
    pub(super) schema: SchemaRef,
    pub(super) parts: Vec<Part>,
    pub(super) count: usize,
    /// An estimate, by which joins choose their build side.
    pub(super) rows: Option<usize>,
}

impl Partitions {
    pub(super) fn into_plan(mut self) -> Arc<dyn ExecutionPlan> {
        self.count = self.count.min(self.parts.len()).max(1);
        DataSourceExec::from_data_source(self)
    }
}

impl fmt::Debug for Partitions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, partitions={}", self.description, self.count)
    }
}

impl DataSource for Partitions {
    fn open(&self, partition: usize, _: Arc<TaskContext>) -> PlanResult<SendableRecordBatchStream> {
        let (parts, schema) = (self.parts.clone(), Arc::clone(&self.schema));
        let own = stream::iter((partition..parts.len()).step_by(self.count));
        let batches = own.flat_map(move |part| parts[part]()).map(move |batch| {
            let (_, columns, rows) = batch.map_err(to_datafusion)?.into_parts();
            Ok(relabel_all(&schema, &columns, rows)?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            Arc::clone(&self.schema),
            batches,
        )))
    }

    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }

    fn output_partitioning(&self) -> Partitioning {
        Partitioning::UnknownPartitioning(self.count)
    }

    fn eq_properties(&self) -> EquivalenceProperties {
        EquivalenceProperties::new(Arc::clone(&self.schema))
    }

    fn partition_statistics(&self, partition: Option<usize>) -> PlanResult<Arc<Statistics>> {
        let share = partition.map_or(1, |_| self.count);
        let rows = self.rows.map_or(Precision::Absent, |rows| {
            Precision::Inexact(rows.div_ceil(share))
        });
        Ok(Arc::new(
            Statistics::new_unknown(&self.schema).with_num_rows(rows),
        ))
    }

    fn with_fetch(&self, _: Option<usize>) -> Option<Arc<dyn DataSource>> {
        None
    }

    fn fetch(&self) -> Option<usize> {
        None
    }

    fn try_swapping_with_projection(
        &self,
        _: &ProjectionExprs,
    ) -> PlanResult<Option<Arc<dyn DataSource>>> {
        Ok(None)
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> PlanResult<TreeNodeRecursion>,
    ) -> PlanResult<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }
}
