//! The sizes of rows, without the buffers that they share with other rows.
//!
//! Arrow's own sizes count a slice of a list as all its items, and a mean row hides a few large ones.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{ArrowNativeType, DataType};

/// The bytes of these columns in each of their rows.
pub fn of_rows<'a>(columns: impl IntoIterator<Item = &'a ArrayRef>, rows: usize) -> Vec<usize> {
    let bounds: Vec<_> = (0..=rows).collect();
    let mut sizes = vec![0; rows];
    for column in columns {
        add_ranges(column, &bounds, &mut sizes);
    }
    sizes
}

/// The bytes of all values of an array.
#[must_use]
pub fn of_array(array: &dyn Array) -> usize {
    let mut size = [0];
    add_ranges(array, &[0, array.len()], &mut size);
    size[0]
}

/// The bytes of all values of a batch.
#[must_use]
pub fn of_batch(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| of_array(column)).sum()
}

/// Cuts a batch into slices of at most so many bytes. A larger row is a slice of its own.
#[must_use]
pub fn slices(batch: &RecordBatch, bytes_max: usize) -> Vec<RecordBatch> {
    if of_batch(batch) <= bytes_max {
        return vec![batch.clone()];
    }
    let ranges = ranges_of(&of_rows(batch.columns(), batch.num_rows()), bytes_max);
    let slice = |rows: Range<usize>| batch.slice(rows.start, rows.len());
    ranges.into_iter().map(slice).collect()
}

/// Groups neighbouring items into ranges of at most so many bytes. A larger item is a range of its own.
#[must_use]
pub fn ranges_of(bytes: &[usize], bytes_max: usize) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut start = 0;
    let mut held = 0_usize;
    for (position, item_bytes) in bytes.iter().enumerate() {
        held = held.saturating_add(*item_bytes);
        if held > bytes_max && position > start {
            ranges.push(start..position);
            start = position;
            held = *item_bytes;
        }
    }
    ranges.push(start..bytes.len());
    ranges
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
        DataType::FixedSizeBinary(width) => add(bounds, width.as_usize()),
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

    use arrow::array::{ListBuilder, StringBuilder};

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
        assert_eq!(of_rows(batch.columns(), 2), [4 + 2 * 4 + 5, 4]);
        assert_eq!(of_array(batch.column(0)), 21);
    }

    #[test]
    fn ranges_hold_what_fits_and_never_nothing() {
        assert_eq!(ranges_of(&[4, 0, 4, 4, 8], 8), [0..3, 3..4, 4..5]);
        assert_eq!(ranges_of(&[9, 9, 1, 9], 8), [0..1, 1..2, 2..3, 3..4]);
        assert_eq!(ranges_of(&[0, 9, 0], 8), [0..1, 1..2, 2..3]);
        assert_eq!(ranges_of(&[1, 2], 8).len(), 1);
    }
}
