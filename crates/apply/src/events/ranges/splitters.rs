//! The bounds of key ranges, and the samples that they are chosen from.

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take_arrays;
use arrow::row::Rows;
use serde::{Deserialize, Serialize};
use tidegate_change::{Error, Result};
use tidegate_merge::key_rows;

use super::key::Key;

/// Sampled keys per range.
pub(crate) const SAMPLES_PER_RANGE: usize = 16;
/// A range is split once it takes this many times its share of a sample.
const OVERFULL: usize = 4;
/// The number of bounds above which every other one is dropped, which limits the pieces of a run.
const BOUNDS_MAX: usize = 1024;

/// Takes keys at a fixed interval, across parts.
#[derive(Debug)]
pub(crate) struct Sampler {
    interval: usize,
    /// Rows before the next sample.
    skipped: usize,
    keys: Vec<Key>,
}

impl Sampler {
    pub(crate) fn new(interval: usize) -> Self {
        Self {
            interval: interval.max(1),
            skipped: interval / 2,
            keys: Vec::new(),
        }
    }

    /// Samples the next part.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn add(&mut self, keys: &[ArrayRef]) -> Result<()> {
        let count = keys.first().map_or(0, |key| key.len());
        let rows = (self.skipped..count).step_by(self.interval);
        let rows = UInt32Array::from_iter_values(rows.filter_map(|row| u32::try_from(row).ok()));
        self.skipped = self.skipped + rows.len() * self.interval - count;
        if !rows.is_empty() {
            let taken = take_arrays(keys, &rows, None)
                .map_err(|e| Error::internal("failed to sample keys").with_source(e))?;
            let taken = key_rows(&taken)?;
            self.keys.extend(taken.iter().map(|row| row.data().into()));
        }
        Ok(())
    }

    /// The sample, ascending.
    pub(crate) fn finish(mut self) -> Vec<Key> {
        self.keys.sort_unstable();
        self.keys
    }
}

/// Ascending, distinct keys that each start a range. The first range has no lower bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Splitters(Vec<Key>);

impl Splitters {
    /// Takes ascending, distinct bounds.
    pub(crate) fn new(bounds: Vec<Key>) -> Self {
        Self(bounds)
    }

    pub(crate) fn bounds(&self) -> &[Key] {
        &self.0
    }

    /// The number of ranges.
    pub(crate) fn ranges(&self) -> usize {
        self.0.len() + 1
    }

    /// Splits the ranges that take too much of an ascending sample.
    ///
    /// The other bounds stay, so that the pieces of different runs line up and are merged without being split again.
    pub(crate) fn refine(&mut self, sample: &[Key]) {
        self.limit_bounds();
        let is_first = self.0.is_empty();
        let mut added = Self::default();
        for own in sample.chunk_by(|a, b| self.range_of(a) == self.range_of(b)) {
            if is_first || own.len() > OVERFULL * SAMPLES_PER_RANGE {
                added.add_quantiles(own, SAMPLES_PER_RANGE);
            }
        }
        self.0.append(&mut added.0);
        self.normalize();
    }

    /// Adds the bounds of a sorted run, so that the pieces of later runs line up with its own.
    pub(crate) fn add_bounds(&mut self, bounds: impl Iterator<Item = Key>) {
        self.limit_bounds();
        self.0.extend(bounds);
        self.normalize();
    }

    fn limit_bounds(&mut self) {
        if self.0.len() > BOUNDS_MAX {
            self.0 = self.0.drain(..).step_by(2).collect();
        }
    }

    /// About `count` ranges for an ascending sample. `first` has a range of its own, so that a split always makes progress.
    pub(crate) fn dividing(sample: &[Key], count: usize, first: &[u8]) -> Self {
        let mut own = Self(vec![successor(first)]);
        own.add_quantiles(sample, sample.len().div_ceil(count).max(1));
        own.normalize();
        own
    }

    /// Adds every `interval`th key. A key that fills an interval gets a range of its own.
    fn add_quantiles(&mut self, sample: &[Key], interval: usize) {
        for (number, keys) in sample.chunks(interval).enumerate() {
            let is_hot = keys.len() > 1 && keys.first() == keys.last();
            if number > 0 || is_hot {
                self.0.push(keys[0].clone());
            }
            if is_hot {
                self.0.push(successor(&keys[0]));
            }
        }
    }

    fn normalize(&mut self) {
        self.0.sort_unstable();
        self.0.dedup();
    }

    /// The range of one key.
    pub(crate) fn range_of(&self, key: &[u8]) -> usize {
        self.0.partition_point(|bound| **bound <= *key)
    }

    /// The range of each key. Searches eight bytes after the bounds' common prefix, and whole keys only on a tie.
    pub(crate) fn ranges_of(&self, keys: &Rows) -> Vec<usize> {
        let Some((first, last)) = self.0.first().zip(self.0.last()) else {
            return vec![0; keys.num_rows()];
        };
        let common = first
            .iter()
            .zip(last.iter())
            .take_while(|(a, b)| a == b)
            .count();
        let prefix = &first[..common];
        let words: Vec<u64> = self.0.iter().map(|own| word(&own[common..])).collect();
        let range_of = |key: &[u8]| {
            let Some(rest) = key.strip_prefix(prefix) else {
                return if key < prefix { 0 } else { words.len() };
            };
            let own = word(rest);
            let below = words.partition_point(|bound| *bound < own);
            match words.get(below) == Some(&own) {
                true => below + self.0[below..].partition_point(|bound| **bound <= *key),
                false => below,
            }
        };
        keys.iter().map(|key| range_of(key.data())).collect()
    }
}

/// The least byte string above a key.
pub(crate) fn successor(key: &[u8]) -> Key {
    key.iter().copied().chain([0]).collect()
}

/// The first eight bytes, padded with zeros.
pub(super) fn word(bytes: &[u8]) -> u64 {
    if let Some(first) = bytes.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    let placed = bytes.iter().zip((0..u64::BITS).step_by(8).rev());
    placed.fold(0, |word, (byte, shift)| word | u64::from(*byte) << shift)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Int64Array, StringArray};
    use tidegate_change::KeyHash;

    use super::*;

    fn random(n: i64) -> i64 {
        KeyHash::of_integer(n << 10).0.cast_signed()
    }

    fn numbers(values: impl Iterator<Item = i64>) -> Vec<ArrayRef> {
        vec![Arc::new(Int64Array::from_iter_values(values))]
    }

    fn sample(keys: &[ArrayRef], interval: usize) -> Vec<Key> {
        let mut sampler = Sampler::new(interval);
        sampler.add(keys).unwrap();
        sampler.finish()
    }

    fn sizes(splitters: &Splitters, keys: &[ArrayRef]) -> Vec<usize> {
        let mut sizes = vec![0; splitters.ranges()];
        for range in splitters.ranges_of(&key_rows(keys).unwrap()) {
            sizes[range] += 1;
        }
        sizes
    }

    #[test]
    fn the_fast_search_equals_the_comparison_of_whole_keys() {
        let texts: [fn(i64) -> String; 4] = [
            |n| format!("{:x}", random(n)),
            |n| format!("customer-{:012}", random(n) % 5_000),
            |n| format!("{}-a-long-common-part-{}", n % 3, random(n) % 100),
            |n| "a".repeat(usize::try_from(n % 40).unwrap()),
        ];
        let texts = texts.map(|text| -> Vec<ArrayRef> {
            vec![Arc::new(StringArray::from_iter_values(
                (0..5_000).map(text),
            ))]
        });
        let integers = [numbers((0..5_000).map(random)), numbers(-2_500..2_500)];
        let all: Vec<_> = texts.into_iter().chain(integers).collect();
        for sampled in &all {
            let mut splitters = Splitters::default();
            splitters.refine(&sample(sampled, 7));
            for keys in &all {
                let rows = key_rows(keys).unwrap();
                let expected = rows.iter().map(|row| splitters.range_of(row.data()));
                assert!(expected.eq(splitters.ranges_of(&rows)));
            }
        }
    }

    #[test]
    fn bounds_stay_for_similar_runs_and_follow_ascending_ones() {
        let mut splitters = Splitters::default();
        splitters.refine(&sample(&numbers((0..64_000).map(random)), 64));
        let first = splitters.clone();
        splitters.refine(&sample(&numbers((64_000..128_000).map(random)), 64));
        assert_eq!(splitters, first);
        for run in 0..100 {
            let keys = numbers(run * 64_000..(run + 1) * 64_000);
            splitters.refine(&sample(&keys, 64));
            assert!(sizes(&splitters, &keys).iter().all(|size| *size < 2_000));
            assert!(splitters.ranges() < 2 * BOUNDS_MAX);
        }
    }

    #[test]
    fn a_hot_key_gets_a_range_of_its_own() {
        let keys = numbers((0..10_000).map(|n| if n % 2 == 0 { 5_000 } else { n }));
        let mut splitters = Splitters::default();
        splitters.refine(&sample(&keys, 7));
        assert!(sizes(&splitters, &keys).contains(&5_000));
    }
}
