//! The span of keys in the index's ranks, which for sorted keys follows from the first and the last.

use arrow::array::{Array, ArrayRef};
use tidegate_change::Result;
use tidegate_index::KeySpan;
use tidegate_merge::KeyOrder;

/// The span of keys that may be known to be sorted; None if there are none.
///
/// # Errors
/// `UNSUPPORTED` for a type that cannot be a key.
pub(crate) fn span(keys: &[ArrayRef], is_sorted: bool) -> Result<Option<KeySpan>> {
    if is_sorted && ranks_follow_key_order(keys) {
        ends(keys)
    } else {
        KeySpan::of(keys)
    }
}

/// The span, if the first and the last key prove it.
///
/// # Errors
/// As [`span`].
pub(super) fn span_of_ends(keys: &[ArrayRef]) -> Result<Option<KeySpan>> {
    if ranks_follow_key_order(keys) && KeyOrder::of(keys)?.is_sorted() {
        ends(keys)
    } else {
        Ok(None)
    }
}

/// Ranks can contradict key order after a text that contains a zero byte, or after a NULL in a struct.
fn ranks_follow_key_order(keys: &[ArrayRef]) -> bool {
    keys.split_last().is_some_and(|(last, leading)| {
        leading.iter().all(|key| key.data_type().is_primitive())
            && !keys.iter().any(|key| key.data_type().is_floating())
            && !last.data_type().is_nested()
    })
}

fn ends(keys: &[ArrayRef]) -> Result<Option<KeySpan>> {
    let Some(last_row) = keys.first().and_then(|key| key.len().checked_sub(1)) else {
        return Ok(None);
    };
    let span_at = |row| {
        let columns: Vec<_> = keys.iter().map(|key| key.slice(row, 1)).collect();
        KeySpan::of(&columns)
    };
    let ends = span_at(0)?.zip(span_at(last_row)?);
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
            let is_sorted = KeyOrder::of(&keys).unwrap().is_sorted();
            assert_eq!(span(&keys, is_sorted).unwrap(), KeySpan::of(&keys).unwrap());
        }
    }
}
