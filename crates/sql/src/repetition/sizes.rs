//! The sizes of values, without the buffers that they share with other rows.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{ArrowNativeType, DataType, Schema};
use datafusion::common::{Result, ScalarValue};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::expressions::Column;
use datafusion::physical_plan::projection::ProjectionExec;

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
    let bounds: Vec<_> = (0..=batch.num_rows()).collect();
    let mut sizes = vec![0; batch.num_rows()];
    for column in columns {
        add_ranges(batch.column(*column), &bounds, &mut sizes);
    }
    sizes
}

pub(super) fn of_array(array: &dyn Array) -> usize {
    let mut size = [0];
    add_ranges(array, &[0, array.len()], &mut size);
    size[0]
}

pub(super) fn of_scalar(value: &ScalarValue) -> Result<usize> {
    match value.data_type().is_nested() {
        true => Ok(of_array(&value.to_array()?)),
        false => Ok(value.size()),
    }
}

/// Adds to each size the bytes of the rows between two consecutive bounds.
fn add_ranges(array: &dyn Array, bounds: &[usize], sizes: &mut [usize]) {
    let mut add = |positions: &[usize], unit: usize| {
        for (size, range) in sizes.iter_mut().zip(positions.windows(2)) {
            *size += (range[1] - range[0]) * unit;
        }
    };
    add(
        bounds,
        array
            .data_type()
            .primitive_width()
            .unwrap_or(size_of::<i32>()),
    );
    match array.data_type() {
        DataType::Utf8 => add(&at(array.as_string::<i32>().offsets(), bounds), 1),
        DataType::LargeUtf8 => add(&at(array.as_string::<i64>().offsets(), bounds), 1),
        DataType::Binary => add(&at(array.as_binary::<i32>().offsets(), bounds), 1),
        DataType::LargeBinary => add(&at(array.as_binary::<i64>().offsets(), bounds), 1),
        DataType::Utf8View => add(&at(&offsets(array.as_string_view().lengths()), bounds), 1),
        DataType::BinaryView => add(&at(&offsets(array.as_binary_view().lengths()), bounds), 1),
        DataType::List(_) => {
            let list = array.as_list::<i32>();
            add_ranges(list.values(), &at(list.offsets(), bounds), sizes);
        }
        DataType::LargeList(_) => {
            let list = array.as_list::<i64>();
            add_ranges(list.values(), &at(list.offsets(), bounds), sizes);
        }
        DataType::Map(..) => {
            let map = array.as_map();
            add_ranges(map.entries(), &at(map.offsets(), bounds), sizes);
        }
        DataType::Struct(_) => {
            for field in array.as_struct().columns() {
                add_ranges(field, bounds, sizes);
            }
        }
        _ => {}
    }
}

fn at<T: ArrowNativeType>(offsets: &[T], bounds: &[usize]) -> Vec<usize> {
    bounds.iter().map(|row| offsets[*row].as_usize()).collect()
}

fn offsets(lengths: impl Iterator<Item = u32>) -> Vec<u64> {
    let ends = lengths.scan(0, |end, length| {
        *end += u64::from(length);
        Some(*end)
    });
    std::iter::once(0).chain(ends).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, ListBuilder, StringBuilder};

    use super::*;

    #[test]
    fn a_slice_counts_only_its_own_nested_values() {
        let mut lists = ListBuilder::new(StringBuilder::new());
        lists.append_value([Some("x".repeat(1000))]);
        lists.append_value([Some("ab"), Some("cde")]);
        lists.append_null();
        let lists: ArrayRef = Arc::new(lists.finish());
        let batch = RecordBatch::try_from_iter([("a", lists)])
            .unwrap()
            .slice(1, 2);
        assert_eq!(of_rows(&batch, &[0]), [4 + 2 * 4 + 5, 4]);
        assert_eq!(of_array(batch.column(0)), 21);
    }
}
