//! The order of the events: key, sequence, deletes before upserts (R-T1), position.

use std::cmp::Ordering;

use arrow::array::ArrayRef;
use arrow::row::{RowConverter, Rows, SortField};
use rayon::slice::ParallelSliceMut;

use tidegate_change::digits::{DIGIT_BITS, scatter};

use crate::sequences::{NONE, Pool, handle, position, words};
use crate::{Error, Events, KeyOrder, Result};

/// Below this many events one thread sorts as fast as several.
const PARALLEL_EVENTS_MIN: usize = 1 << 15;
/// The same for their prefixes alone.
const PARALLEL_PREFIXES_MIN: usize = 1 << 18;
/// Below this many events comparing them alone is as fast as going by digits.
const DIGIT_EVENTS_MIN: usize = 1 << 12;
/// Most digits of a key; where they have more, comparing is as fast.
const DIGITS_MAX: u32 = 4;

/// The bits of a key prefix that hold its row while it is sorted.
const ROW_MASK: u128 = 0xffff_ffff;

/// Events in order, and where each key starts.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// Event rows.
    pub(super) rows: Vec<u32>,
    /// Position in `rows` of the first event of each key, and the end.
    pub(super) starts: Vec<u32>,
}

/// What decides nearly every comparison, in one place.
#[derive(Clone, Copy)]
struct Entry<K> {
    key: K,
    sequence: u64,
    row: u32,
}

/// Sorts the events and finds the distinct keys.
pub(super) fn order(events: &Events, pool: &Pool) -> Result<Order> {
    if !events.keys.is_empty() && KeyOrder::of(&events.keys)? == KeyOrder::Distinct {
        let count = handle(events.len());
        return Ok(Order {
            rows: (0..count).collect(),
            starts: (0..=count).collect(),
        });
    }
    if let [column] = events.keys.as_slice()
        && let Some(keys) = words(column)
    {
        let rest_of_key = |_, _| Ordering::Equal;
        return Ok(sorted(events, pool, keys, rest_of_key, join_by_digits));
    }
    let rows = key_rows(&events.keys)?;
    let keys = prefixes(&rows);
    let rest_of_key = |a, b| {
        rows.row(position(a))
            .data()
            .cmp(rows.row(position(b)).data())
    };
    Ok(sorted(events, pool, keys, rest_of_key, join_by_prefixes))
}

/// Key columns as comparable rows.
///
/// # Errors
/// `INTERNAL` for keys without an order.
pub fn key_rows(keys: &[ArrayRef]) -> Result<Rows> {
    let failed = |e| Error::internal("key columns of a type without order").with_source(e);
    let fields = keys
        .iter()
        .map(|key| SortField::new(key.data_type().clone()))
        .collect();
    let converter = RowConverter::new(fields).map_err(failed)?;
    converter.convert_columns(keys).map_err(failed)
}

/// Twelve bytes of each key behind the prefix that all keys share, so that keys such as
/// `customer-0000001` differ in them. The lowest 32 bits are zero.
fn prefixes(rows: &Rows) -> Vec<u128> {
    let mut all = rows.iter();
    let Some(first) = all.next() else {
        return Vec::new();
    };
    let shared = all.fold(first.data().len(), |shared, row| {
        let own = first.data().iter().zip(row.data()).take(shared);
        own.take_while(|(a, b)| a == b).count()
    });
    let prefix = |bytes: &[u8]| {
        let rest = bytes.get(shared..).unwrap_or_default();
        let first = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; 16];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        });
        u128::from_be_bytes(first) & !ROW_MASK
    };
    rows.iter().map(|row| prefix(row.data())).collect()
}

/// Brings events from order of arrival into the order of their prefixes, by sorting plain numbers.
fn join_by_prefixes(entries: &mut Vec<Entry<u128>>) -> bool {
    let mut packed: Vec<u128> = entries
        .iter()
        .map(|entry| entry.key | u128::from(entry.row))
        .collect();
    if packed.len() < PARALLEL_PREFIXES_MIN {
        packed.sort_unstable();
    } else {
        packed.par_sort_unstable();
    }
    let row = |packed: &u128| usize::try_from(packed & ROW_MASK).unwrap_or_default();
    *entries = packed.iter().map(|packed| entries[row(packed)]).collect();
    true
}

/// Brings events into key order without comparing them: digit by digit, from the lowest on.
///
/// Returns false, and leaves them, where they are few or their keys lie far apart.
fn join_by_digits(entries: &mut Vec<Entry<u64>>) -> bool {
    if entries.len() < DIGIT_EVENTS_MIN {
        return false;
    }
    if entries.is_sorted_by_key(|entry| entry.key) {
        return true;
    }
    let (mut least, mut greatest) = (u64::MAX, 0u64);
    for entry in entries.iter() {
        least = least.min(entry.key);
        greatest = greatest.max(entry.key);
    }
    let bits = u64::BITS - (greatest - least).leading_zeros();
    let digits = bits.div_ceil(DIGIT_BITS).max(1);
    if digits > DIGITS_MAX {
        return false;
    }
    let code = |entry: &Entry<u64>| entry.key - least;
    let digit_bits = bits.div_ceil(digits);
    let mut moved = entries.clone();
    for digit in 0..digits {
        let shift = digit * digit_bits;
        let digit_of = |entry: &Entry<u64>| (code(entry) >> shift) & ((1 << digit_bits) - 1);
        scatter(entries, &mut moved, digit_of);
        std::mem::swap(entries, &mut moved);
    }
    true
}

/// Sorts the events. `join` may bring them into the order of `keys` before, and says whether it did.
fn sorted<K: Ord + Copy + Send + Sync>(
    events: &Events,
    pool: &Pool,
    keys: Vec<K>,
    rest_of_key: impl Fn(u32, u32) -> Ordering + Sync,
    join: impl FnOnce(&mut Vec<Entry<K>>) -> bool,
) -> Order {
    let (sequences, exact) = pool.prefixes();
    let mut entries: Vec<Entry<K>> = keys
        .into_iter()
        .zip(sequences)
        .enumerate()
        .map(|(row, (key, sequence))| Entry {
            key,
            sequence,
            row: handle(row),
        })
        .collect();
    let same_key =
        |a: &Entry<K>, b: &Entry<K>| a.key.cmp(&b.key).then_with(|| rest_of_key(a.row, b.row));
    let kind = |row: u32| events.kinds.get(position(row));
    let compare = |a: &Entry<K>, b: &Entry<K>| {
        same_key(a, b)
            .then_with(|| a.sequence.cmp(&b.sequence))
            .then_with(|| {
                if exact {
                    Ordering::Equal
                } else {
                    pool.compare(a.row, b.row)
                }
            })
            .then_with(|| kind(a.row).cmp(&kind(b.row)))
            .then_with(|| a.row.cmp(&b.row))
    };
    let sort = |entries: &mut [Entry<K>]| {
        if entries.len() < PARALLEL_EVENTS_MIN {
            entries.sort_unstable_by(compare);
        } else {
            entries.par_sort_unstable_by(compare);
        }
    };
    if join(&mut entries) {
        let keys = entries.chunk_by_mut(|a, b| a.key == b.key);
        keys.filter(|own| own.len() > 1).for_each(sort);
    } else {
        sort(&mut entries);
    }
    let mut starts = Vec::new();
    let mut before: Option<&Entry<K>> = None;
    for (place, entry) in entries.iter().enumerate() {
        if before.is_none_or(|before| same_key(before, entry).is_ne()) {
            starts.push(handle(place));
        }
        before = Some(entry);
    }
    starts.push(handle(entries.len()));
    debug_assert!(entries.iter().all(|entry| entry.row != NONE));
    Order {
        rows: entries.iter().map(|entry| entry.row).collect(),
        starts,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Int64Array, StringArray};
    use arrow::datatypes::DataType;
    use tidegate_change::KeyHash;
    use tidegate_change::sequence::SequenceEncoder;

    use super::*;
    use crate::EventKind;

    fn random(n: i64) -> i64 {
        KeyHash::of_integer(n << 10).0.cast_signed()
    }

    /// Events of these keys, with few sequences, so that many tie.
    fn events_of(keys: &[i64]) -> Events {
        let numbers = || (0i64..).zip(keys).map(|(n, _)| random(n));
        let kinds = numbers().map(|number| match number % 3 {
            0 => EventKind::Delete,
            _ => EventKind::Upsert,
        });
        let sequences = numbers().map(|number| number % 4);
        Events {
            keys: vec![Arc::new(Int64Array::from(keys.to_vec()))],
            sequence: Arc::new(Int64Array::from_iter_values(sequences)),
            kinds: kinds.collect(),
            payload: Vec::new(),
            payload_rows: None,
        }
    }

    #[test]
    fn texts_that_differ_only_after_their_prefix_are_sorted() {
        let numbers: Vec<i64> = (0..500).map(random).collect();
        let text = |n: &i64| format!("{}-a-long-common-part-{}", n % 3, n % 50);
        let texts: Vec<String> = numbers.iter().map(text).collect();
        let mut events = events_of(&numbers);
        events.keys = vec![Arc::new(StringArray::from(texts.clone()))];
        let encoder = SequenceEncoder::new(&DataType::Int64).unwrap();
        let pool = Pool::new(&encoder, std::slice::from_ref(&events.sequence)).unwrap();
        let rows = order(&events, &pool).unwrap().rows;
        let found: Vec<&String> = rows.iter().map(|row| &texts[position(*row)]).collect();
        let mut expected: Vec<&String> = texts.iter().collect();
        expected.sort();
        assert_eq!(found, expected);
    }

    #[test]
    fn keys_of_any_spread_are_sorted() {
        let spreads: [fn(i64) -> i64; 10] = [
            random,
            |n| n,
            |n| random(n) % 3_000,
            |n| random(n) % (1 << 36),
            |n| (random(n) % 2) << 60,
            |n| if n == 9 { i64::MAX } else { -n },
            |n| n / 3,
            |n| -n,
            |n| n % 2,
            |_| i64::MIN,
        ];
        let encoder = SequenceEncoder::new(&DataType::Int64).unwrap();
        for (number, spread) in spreads.into_iter().enumerate() {
            for count in [0, 100, 5_000, 70_000] {
                let keys: Vec<i64> = (0..count).map(spread).collect();
                let events = events_of(&keys);
                let pool = Pool::new(&encoder, std::slice::from_ref(&events.sequence)).unwrap();
                let found = order(&events, &pool).unwrap();

                let key = |row: u32| keys[position(row)];
                let mut rows: Vec<u32> = (0..handle(keys.len())).collect();
                rows.sort_by(|a, b| {
                    let kind = |row: u32| events.kinds[position(row)];
                    (key(*a).cmp(&key(*b)))
                        .then_with(|| pool.compare(*a, *b))
                        .then_with(|| kind(*a).cmp(&kind(*b)))
                });
                let mut starts = vec![0u32];
                let mut end = 0;
                for own in rows.chunk_by(|a, b| key(*a) == key(*b)) {
                    end += handle(own.len());
                    starts.push(end);
                }
                let case = format!("spread {number}, {count} events");
                assert!(found.rows == rows, "rows: {case}");
                assert!(found.starts == starts, "starts: {case}");
            }
        }
    }
}
