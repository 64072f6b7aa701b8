//! The distribution of a job's keys, and the bounds that divide them evenly. Pure.

use serde::{Deserialize, Serialize};

use super::key::{Key, KeyRange};

/// Sampled keys are truncated to this many bytes. A truncated key is still a valid bound.
const KEY_BYTES_MAX: usize = 256;
/// A sample with four times as many keys is reduced to this many.
const KEYS_KEPT: usize = 16 << 10;

/// Keys, each with the number of rows that it represents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeySample(Vec<(Key, u64)>);

impl KeySample {
    /// Reduces weighted keys to at most `count` of equal weight.
    pub(crate) fn of(keys: Vec<(Key, u64)>, count: usize) -> Self {
        let mut all = Self(keys);
        all.0.sort_unstable();
        let total = all.weight();
        let count = u64::try_from(count).unwrap_or(u64::MAX).min(total);
        let (mut kept, mut so_far, mut taken) = (Vec::new(), 0, 0);
        for (key, weight) in all.0 {
            so_far += weight;
            // The shares that start within this key's weight.
            let shares = (u128::from(so_far) * u128::from(count)).div_ceil(total.max(1).into());
            let reached = u64::try_from(shares * u128::from(total) / u128::from(count.max(1)));
            let reached = reached.unwrap_or(total);
            if reached > taken {
                kept.push((
                    key.iter().copied().take(KEY_BYTES_MAX).collect(),
                    reached - taken,
                ));
                taken = reached;
            }
        }
        Self(kept)
    }

    pub(crate) fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        if self.0.len() > 4 * KEYS_KEPT {
            *self = Self::of(std::mem::take(&mut self.0), KEYS_KEPT);
        }
    }

    /// The part of the sample in a key range.
    pub(crate) fn within(&self, range: &KeyRange) -> Self {
        let keys = self.0.iter().filter(|(key, _)| range.contains(key));
        Self(keys.cloned().collect())
    }

    /// The number of rows that it represents.
    pub(crate) fn weight(&self) -> u64 {
        self.0.iter().map(|(_, weight)| weight).sum()
    }

    /// The ascending bounds of at most `count` ranges of about equal weight. A bound moves to one of the ascending
    /// `preferred` bounds if that is within half a range.
    pub(crate) fn bounds(&self, count: usize, preferred: &[Key]) -> Vec<Key> {
        let mut keys: Vec<&(Key, u64)> = self.0.iter().collect();
        keys.sort_unstable();
        let (total, mut so_far) = (self.weight(), 0);
        // The weight below each key.
        let below = |(_, weight): &&(Key, u64)| {
            so_far += weight;
            so_far - weight
        };
        let below: Vec<u64> = keys.iter().map(below).collect();
        let weight_below = |bound: &Key| {
            let at = keys.partition_point(|(key, _)| key < bound);
            below.get(at).copied().unwrap_or(total)
        };
        let weights: Vec<u64> = preferred.iter().map(weight_below).collect();
        let count = u64::try_from(count).unwrap_or(u64::MAX).max(1);
        let bound = |number: u64| {
            let target =
                u64::try_from(u128::from(total) * u128::from(number) / u128::from(count)).ok()?;
            let next = weights.partition_point(|weight| *weight < target);
            let near = (next.saturating_sub(1)..weights.len().min(next + 1))
                .min_by_key(|at| weights[*at].abs_diff(target))
                .filter(|at| weights[*at].abs_diff(target) <= total / count / 2);
            let sampled = || keys.get(below.partition_point(|weight| *weight < target));
            match near {
                Some(at) => preferred.get(at).cloned(),
                None => sampled().map(|(key, _)| key.clone()),
            }
        };
        let least = keys.first().map(|(key, _)| key);
        let mut bounds: Vec<Key> = (1..count).filter_map(bound).collect();
        bounds.retain(|bound| Some(bound) > least);
        bounds.sort_unstable();
        bounds.dedup();
        bounds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u16) -> Key {
        number.to_be_bytes().into_iter().collect()
    }

    fn even(numbers: std::ops::Range<u16>) -> KeySample {
        KeySample::of(numbers.map(|number| (key(number), 10)).collect(), 100)
    }

    #[test]
    fn bounds_divide_the_weight_of_all_readers_evenly() {
        let mut sample = even(0..1_000);
        sample.merge(even(1_000..4_000));
        assert_eq!(sample.weight(), 40_000);
        assert_eq!(sample.bounds(4, &[]), [1_000, 2_020, 3_010].map(key));
        assert_eq!(sample.bounds(1, &[]), []);
        assert_eq!(KeySample::default().bounds(4, &[]), []);
    }

    #[test]
    fn a_bound_moves_only_to_a_preferred_one_that_is_near() {
        let bounds = even(0..1_000).bounds(4, &[key(5), key(300), key(999)]);
        assert_eq!(bounds, [300, 500, 750].map(key));
    }

    #[test]
    fn one_key_is_never_divided() {
        let sample = KeySample::of(vec![(key(7), 1_000_000), (key(8), 1)], 100);
        assert_eq!(sample.bounds(8, &[]), []);
    }
}
