//! The span of keys in the index's ranks, which for sorted keys follows from the first and the last.

use arrow::array::{Array, ArrayRef};
use tidegate_change::{Error, Result};
use tidegate_index::{Boundaries, IndexHash, IndexKeys, KeyRank, KeySpan};
use tidegate_merge::KeyOrder;

/// Keys for each range from which searching sorted keys costs less than ranking them all.
const SEARCHED_KEYS_MIN: usize = 256;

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

/// Notes the range of each key.
///
/// # Errors
/// As [`span`]; `INTERNAL` unless each key has a hash.
pub(super) fn cut(
    keys: &[ArrayRef],
    hashes: Vec<IndexHash>,
    boundaries: &Boundaries,
) -> Result<IndexKeys> {
    let is_searched = hashes.len() >= SEARCHED_KEYS_MIN * boundaries.count()
        && keys.iter().all(|key| key.len() == hashes.len())
        && ranks_follow_key_order(keys)
        && KeyOrder::of(keys)?.is_sorted();
    if is_searched {
        IndexKeys::ascending(hashes, boundaries, |row| rank_at(keys, row))
    } else {
        IndexKeys::ranked(hashes, boundaries, &KeyRank::of(keys)?)
    }
}

fn rank_at(keys: &[ArrayRef], row: usize) -> Result<KeyRank> {
    let columns: Vec<_> = keys.iter().map(|key| key.slice(row, 1)).collect();
    let rank = KeyRank::of(&columns)?.pop();
    rank.ok_or_else(|| Error::internal("a key has no columns"))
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
    let first = rank_at(keys, 0)?;
    let last = rank_at(keys, last_row)?;
    Ok(Some(KeySpan {
        first: first.min(last),
        last: first.max(last),
    }))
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
