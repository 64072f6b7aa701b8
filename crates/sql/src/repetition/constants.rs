//! Large literals and scalar subqueries, which an expression may copy into every row of a batch.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::Schema;
use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::physical_expr::scalar_subquery::ScalarSubqueryExpr;
use datafusion::physical_plan::expressions::Literal;
use datafusion::physical_plan::{ColumnarValue, ExecutionPlan, PhysicalExpr};

use super::budget::BATCH_BYTES;
use super::sizes;
use super::watch::{Plan, slices, watch};

/// Smaller literals are ignored, so that a long `IN` list does not count as one large value.
const SMALL_LITERAL_BYTES: usize = 1 << 10;

/// The constants in the expressions of one operator.
#[derive(Clone, Debug, Default)]
pub(super) struct Constants {
    literal_bytes: usize,
    /// Their sizes are known once the operator runs.
    subqueries: Vec<Arc<dyn PhysicalExpr>>,
}

impl Constants {
    pub(super) fn of(node: &dyn ExecutionPlan) -> Result<Self> {
        let mut found = Self::default();
        node.apply_expressions(&mut |root| {
            root.apply(|term| found.note(term).map(|()| TreeNodeRecursion::Continue))
        })?;
        Ok(found)
    }

    fn note(&mut self, term: &Arc<dyn PhysicalExpr>) -> Result<()> {
        if let Some(literal) = term.downcast_ref::<Literal>() {
            let bytes = sizes::of_scalar(literal.value())?;
            self.literal_bytes += if bytes > SMALL_LITERAL_BYTES {
                bytes
            } else {
                0
            };
        } else if term.downcast_ref::<ScalarSubqueryExpr>().is_some()
            && sizes::is_variable(&term.data_type(&Schema::empty())?)
        {
            self.subqueries.push(Arc::clone(term));
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.literal_bytes == 0 && self.subqueries.is_empty()
    }

    /// What they may add to each row of a batch.
    pub(super) fn row_bytes(&self, batch: &RecordBatch) -> Result<usize> {
        let mut bytes = self.literal_bytes;
        for subquery in &self.subqueries {
            if let ColumnarValue::Scalar(value) = subquery.evaluate(batch)? {
                bytes += sizes::of_scalar(&value)?;
            }
        }
        Ok(bytes)
    }

    /// The operator's input, in slices whose copies of the constants fit in a batch.
    pub(super) fn sliced(self, input: Plan) -> Plan {
        if self.is_empty() {
            return input;
        }
        watch(input, move |_| {
            let constants = self.clone();
            move |batch: RecordBatch| {
                let rows = BATCH_BYTES / constants.row_bytes(&batch)?.max(1);
                Ok(slices(batch, rows))
            }
        })
    }
}
