//! The buckets of a table that one owner has. They are ranges of the key hash, or of the key in a large batch.

use std::ops::Range;

use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::buffer::BooleanBuffer;
use arrow::compute::filter_record_batch;
use arrow::datatypes::UInt64Type;
use tidegate_change::{Error, KeyHash, Result};
use tidegate_merge::key_rows;

use crate::events::ranges::splitters::Splitters;

/// Some buckets of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketSet {
    /// Whether each bucket of the table is held.
    held: Vec<bool>,
    /// The key ranges that are spread evenly over the buckets.
    splitters: Option<Splitters>,
}

impl BucketSet {
    /// All buckets of a table.
    #[must_use]
    pub fn all() -> Self {
        Self {
            held: vec![true],
            splitters: None,
        }
    }

    /// The buckets in these ranges, of a table of so many.
    #[must_use]
    pub fn new(ranges: &[Range<u32>], of: u32) -> Self {
        let held = |bucket| ranges.iter().any(|range| range.contains(&bucket));
        Self {
            held: (0..of.max(1)).map(held).collect(),
            splitters: None,
        }
    }

    /// The same buckets as key ranges, if the batch's plan has any.
    #[must_use]
    pub fn with_splitters(self, splitters: Option<Splitters>) -> Self {
        Self { splitters, ..self }
    }

    fn holds(&self, hash: KeyHash) -> bool {
        let of = u32::try_from(self.held.len()).unwrap_or(u32::MAX);
        self.held[hash.bucket(of).0 as usize]
    }

    fn holds_range(&self, splitters: &Splitters, range: usize) -> bool {
        self.held[range * self.held.len() / splitters.ranges()]
    }

    /// Whether the set may hold a key between these two, inclusive.
    pub(crate) fn may_hold(&self, first: &[u8], last: &[u8]) -> bool {
        self.splitters.as_ref().is_none_or(|own| {
            (own.range_of(first)..=own.range_of(last)).any(|range| self.holds_range(own, range))
        })
    }

    /// The events that the set holds, of a record batch that starts with so many key columns; None if there are none.
    ///
    /// # Errors
    /// `CORRUPT` when the record batch holds no events.
    pub(crate) fn pick(&self, batch: RecordBatch, keys: usize) -> Result<Option<RecordBatch>> {
        let wrong = || Error::corrupt("events are missing their keys or key hashes");
        let own: BooleanBuffer = match &self.splitters {
            Some(splitters) => {
                let keys = key_rows(batch.columns().get(..keys).ok_or_else(wrong)?)?;
                let ranges = splitters.ranges_of(&keys).into_iter();
                ranges.map(|own| self.holds_range(splitters, own)).collect()
            }
            None => {
                let hashes = batch.column_by_name("hash").ok_or_else(wrong)?;
                let hashes = hashes.as_primitive_opt::<UInt64Type>().ok_or_else(wrong)?;
                let hashes = hashes.values().iter();
                hashes.map(|hash| self.holds(KeyHash(*hash))).collect()
            }
        };
        match own.count_set_bits() {
            0 => Ok(None),
            all if all == batch.num_rows() => Ok(Some(batch)),
            _ => filter_record_batch(&batch, &BooleanArray::new(own, None))
                .map(Some)
                .map_err(|e| Error::internal("events cannot be filtered").with_source(e)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, UInt64Array};

    use super::*;
    use crate::events::ranges::splitters::KeySample;

    fn one(first: u32, end: u32, of: u32) -> BucketSet {
        BucketSet::new(std::slice::from_ref(&(first..end)), of)
    }

    #[test]
    fn consecutive_buckets_are_consecutive_keys() {
        let keys: ArrayRef = Arc::new(UInt64Array::from_iter_values(0..1_024));
        let rows = key_rows(std::slice::from_ref(&keys)).unwrap();
        let sample = rows.iter().map(|key| (key.data().into(), 1)).collect();
        let splitters = KeySample::of(sample).splitters();
        let batch = RecordBatch::try_from_iter([("key.0", keys)]).unwrap();
        for of in [4, 64, 4_096] {
            let set = one(of / 4, of / 2, of).with_splitters(splitters.clone());
            let picked = set.pick(batch.clone(), 1).unwrap();
            assert_eq!(picked, Some(batch.slice(256, 256)), "of {of}");
            let may_hold = |a, b| set.may_hold(rows.row(a).data(), rows.row(b).data());
            assert!(may_hold(0, 256) && may_hold(511, 600) && may_hold(0, 1_023));
            assert!(!may_hold(0, 255) && !may_hold(512, 1_023));
        }
    }

    #[test]
    fn a_record_batch_keeps_the_events_of_the_set() {
        let hashes: ArrayRef = Arc::new(UInt64Array::from(vec![0, 1 << 63, 7]));
        let batch = RecordBatch::try_from_iter([("hash", hashes)]).unwrap();
        let rows = |set: &BucketSet| {
            set.pick(batch.clone(), 0)
                .unwrap()
                .map(|own| own.num_rows())
        };
        assert_eq!(rows(&BucketSet::all()), Some(3));
        assert_eq!(rows(&one(0, 1, 2)), Some(2));
        assert_eq!(rows(&one(2, 3, 4)), Some(1));
        assert_eq!(rows(&one(1, 2, 4)), None);
    }
}
