//! The columns whose values can be large, and their sizes.

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::{Result, ScalarValue};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::projection::ProjectionExec;
use tidegate_change::row_sizes;
pub(super) use tidegate_change::row_sizes::of_array;

/// Rows up to this size fill a batch of the default length to at most `BATCH_BYTES`.
pub(super) const NARROW_ROW_BYTES: usize = 4 << 10;

pub(super) fn is_variable(data_type: &DataType) -> bool {
    !data_type.is_primitive() && !matches!(data_type, DataType::Boolean | DataType::Null)
}

pub(super) fn variable_columns(schema: &Schema) -> Vec<usize> {
    let columns = 0..schema.fields().len();
    columns
        .filter(|n| is_variable(schema.field(*n).data_type()))
        .collect()
}

/// The variable columns that a projection does not take from its input.
pub(super) fn computed_columns(projection: &ProjectionExec) -> Vec<usize> {
    let mut columns = variable_columns(&projection.schema());
    columns.retain(|n| {
        projection.expr()[*n]
            .expr
            .downcast_ref::<Column>()
            .is_none()
    });
    columns
}

/// The bytes of these columns in each row.
pub(super) fn of_rows(batch: &RecordBatch, columns: &[usize]) -> Vec<usize> {
    row_sizes::of_rows(columns.iter().map(|n| batch.column(*n)), batch.num_rows())
}

pub(super) fn of_scalar(value: &ScalarValue) -> Result<usize> {
    match value.data_type().is_nested() {
        true => Ok(of_array(&value.to_array()?)),
        false => Ok(value.size()),
    }
}
