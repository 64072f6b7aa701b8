//! What columns take in memory.

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayData, ArrayRef};
use arrow::buffer::Buffer;

/// Bytes of memory that columns keep from being free.
///
/// Columns that came over the wire or out of a file are parts of one allocation. Arrow's own sizes count it for each.
pub(crate) fn allocated_bytes<'a>(columns: impl IntoIterator<Item = &'a ArrayRef>) -> usize {
    let mut seen = BTreeSet::new();
    let sizes = columns.into_iter();
    sizes.map(|column| add(&column.to_data(), &mut seen)).sum()
}

/// Bytes of the allocations of an array that were not seen before.
fn add(data: &ArrayData, seen: &mut BTreeSet<usize>) -> usize {
    let nulls = data.nulls().map(|nulls| nulls.buffer());
    let buffers = data.buffers().iter().chain(nulls);
    let new = |buffer: &&Buffer| seen.insert(buffer.data_ptr().addr().get());
    let own: usize = buffers.filter(new).map(Buffer::capacity).sum();
    let children = data.child_data().iter();
    own + children.map(|child| add(child, seen)).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Int64Array, StringArray, StructArray};
    use arrow::datatypes::Field;

    use super::*;

    #[test]
    fn an_allocation_counts_once_however_many_columns_share_it() {
        let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1_000));
        let one = allocated_bytes([&numbers]);
        assert!((8_000..9_000).contains(&one), "{one}");
        let part = numbers.slice(10, 5);
        assert_eq!(allocated_bytes([&numbers, &part, &numbers]), one);
        assert_eq!(allocated_bytes([&part]), one, "a part keeps the whole");
        let texts: ArrayRef = Arc::new(StringArray::from(vec![Some("text"), None]));
        let field = |name, column: &ArrayRef| {
            let field = Field::new(name, column.data_type().clone(), true);
            (Arc::new(field), Arc::clone(column))
        };
        let both = StructArray::from(vec![field("a", &numbers.slice(0, 2)), field("b", &texts)]);
        let both: ArrayRef = Arc::new(both);
        assert_eq!(allocated_bytes([&both]), one + allocated_bytes([&texts]));
    }
}
