//! The span of keys in the index's ranks, which for sorted keys follows from the first and the last.

use arrow::array::{Array, ArrayRef};
use tidegate_change::Result;
use tidegate_index::KeySpan;
use tidegate_merge::KeyOrder;

/// The span of any keys; None if there are none.
///
/// # Errors
/// `UNSUPPORTED` for a type that cannot be a key.
pub(crate) fn span(keys: &[ArrayRef]) -> Result<Option<KeySpan>> {
    match span_of_ends(keys)? {
        Some(span) => Ok(Some(span)),
        None => KeySpan::of(keys),
    }
}

/// The span, if the first and the last key prove it.
///
/// # Errors
/// As [`span`].
pub(super) fn span_of_ends(keys: &[ArrayRef]) -> Result<Option<KeySpan>> {
    let Some((last_column, leading)) = keys.split_last() else {
        return Ok(None);
    };
    // Ranks can contradict key order after a text that contains a zero byte, or after a NULL in a struct.
    let ranks_ascend = leading.iter().all(|key| key.data_type().is_primitive())
        && !keys.iter().any(|key| key.data_type().is_floating())
        && !last_column.data_type().is_nested();
    if last_column.is_empty() || !ranks_ascend || !KeyOrder::of(keys)?.is_sorted() {
        return Ok(None);
    }
    let span_at = |row| {
        let columns: Vec<_> = keys.iter().map(|key| key.slice(row, 1)).collect();
        KeySpan::of(&columns)
    };
    let ends = span_at(0)?.zip(span_at(last_column.len() - 1)?);
    Ok(ends.map(|(first, last)| first.union(last)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Int32Array, StringArray};

    use super::*;

    #[test]
    fn the_span_equals_that_of_all_ranks() {
        let texts =
            |values: [&str; 3]| -> ArrayRef { Arc::new(StringArray::from(values.to_vec())) };
        let numbers =
            |values: [i32; 3]| -> ArrayRef { Arc::new(Int32Array::from(values.to_vec())) };
        for keys in [
            [numbers([-1, 2, 2]), texts(["z", "a", "a\0"])],
            [numbers([1, 9, 2]), texts(["a", "b", "c"])],
            [texts(["a", "a", "a\0"]), texts(["b", "z", "a"])],
        ] {
            assert_eq!(span(&keys).unwrap(), KeySpan::of(&keys).unwrap());
        }
    }
}
