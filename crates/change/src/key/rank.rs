//! The position of a key in key order, in a stored form that never changes.
//!
//! A rank is the first 64 bytes of the key's columns, padded with zeros: integer-likes as 8 big-endian bytes and decimals
//! as 16, both with the sign bit flipped; floats as the 8 bytes of their total order; booleans as 1 byte; strings and
//! binaries as their bytes and a zero. A NULL member of a struct is all zeros. Widening a column changes no rank.
//!
//! Equal keys have equal ranks, which is all that correctness needs. Different keys may share one.

use std::fmt;

use arrow::array::ArrayRef;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Leaf, Parts};
use crate::Result;

const RANK_BYTES: usize = 64;

/// The position of a key in key order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRank([u8; RANK_BYTES]);

/// The least and the greatest rank of some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeySpan {
    /// The least rank.
    pub first: KeyRank,
    /// The greatest rank.
    pub last: KeyRank,
}

impl KeyRank {
    /// No key has a lower rank.
    pub const MIN: Self = Self([0; RANK_BYTES]);
    /// No key has a higher rank.
    pub const MAX: Self = Self([u8::MAX; RANK_BYTES]);

    /// The rank of each key, given the key columns in key order.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that cannot be a key.
    pub fn of(columns: &[ArrayRef]) -> Result<Vec<Self>> {
        let mut parts = Parts::default();
        for column in columns {
            parts.add(column, None)?;
        }
        let rank = |row| {
            let mut bytes = [0; RANK_BYTES];
            let mut at = 0;
            for (leaf, nulls) in parts.leaves.iter().zip(&parts.nulls) {
                let rest = bytes.get_mut(at..).unwrap_or_default();
                at += match nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                    true => leaf.width().unwrap_or(1),
                    false => write(leaf, row, rest),
                };
            }
            Self(bytes)
        };
        let count = columns.first().map_or(0, |column| column.len());
        Ok((0..count).map(rank).collect())
    }

    /// The bytes without trailing zeros.
    #[must_use]
    pub fn unpadded(&self) -> &[u8] {
        let last = self.0.iter().rposition(|byte| *byte != 0);
        &self.0[..last.map_or(0, |last| last + 1)]
    }

    /// The next higher rank, or [`Self::MAX`] if there is none.
    #[must_use]
    pub fn successor(mut self) -> Self {
        if let Some(at) = self.0.iter().rposition(|byte| *byte != u8::MAX) {
            self.0[at] += 1;
            self.0[at + 1..].fill(0);
        }
        self
    }
}

/// Writes as much of a value as fits, and returns its full length.
fn write(leaf: &Leaf, row: usize, out: &mut [u8]) -> usize {
    let mut put = |bytes: &[u8]| {
        let fitting = bytes.len().min(out.len());
        out[..fitting].copy_from_slice(&bytes[..fitting]);
        bytes.len()
    };
    match leaf {
        Leaf::Long(values) => put(&(values.value(row) ^ i64::MIN).to_be_bytes()),
        Leaf::Decimal(values) => put(&(values.value(row) ^ i128::MIN).to_be_bytes()),
        Leaf::Double(values) => put(&total_order(values.value(row)).to_be_bytes()),
        Leaf::Boolean(values) => put(&[u8::from(values.value(row))]),
        Leaf::Bytes(values) => put(values.value(row)) + 1,
    }
}

/// Orders floats as unsigned integers, with one zero and one NaN.
fn total_order(value: f64) -> u64 {
    const SIGN: u64 = 1 << 63;
    match value {
        _ if value.is_nan() => u64::MAX,
        _ if value < 0.0 => !value.to_bits(),
        _ => value.to_bits() | SIGN,
    }
}

impl KeySpan {
    /// The span of all possible keys.
    pub const ALL: Self = Self {
        first: KeyRank::MIN,
        last: KeyRank::MAX,
    };

    /// The span of some keys; None if there are none.
    ///
    /// # Errors
    /// As [`KeyRank::of`].
    pub fn of(columns: &[ArrayRef]) -> Result<Option<Self>> {
        let ranks = KeyRank::of(columns)?;
        let ends = ranks.iter().min().zip(ranks.iter().max());
        Ok(ends.map(|(first, last)| Self {
            first: *first,
            last: *last,
        }))
    }

    /// Whether a rank is in both spans.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// The ranks that are in both spans, if there are any.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        self.overlaps(other).then(|| Self {
            first: self.first.max(other.first),
            last: self.last.min(other.last),
        })
    }

    /// The span that covers both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            first: self.first.min(other.first),
            last: self.last.max(other.last),
        }
    }
}

/// Hex digits, without the padding.
impl fmt::Debug for KeyRank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.unpadded()))
    }
}

impl Serialize for KeyRank {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{self:?}"))
    }
}

impl<'de> Deserialize<'de> for KeyRank {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        let invalid = || serde::de::Error::custom("expected at most 64 bytes as hex digits");
        let mut bytes = [0; RANK_BYTES];
        let unpadded = bytes.get_mut(..text.len() / 2).ok_or_else(invalid)?;
        hex::decode_to_slice(&text, unpadded).map_err(|_| invalid())?;
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{Float32Array, Float64Array, Int32Array, Int64Array, StringArray};

    use super::*;

    fn texts(columns: &[ArrayRef]) -> Vec<String> {
        let ranks = KeyRank::of(columns).unwrap();
        ranks.iter().map(|rank| format!("{rank:?}")).collect()
    }

    #[test]
    fn ranks_have_the_stored_form() {
        let names: ArrayRef = Arc::new(StringArray::from(vec!["ab", ""]));
        let numbers: ArrayRef = Arc::new(Int32Array::from(vec![-1, 258]));
        assert_eq!(
            texts(&[names, numbers]),
            ["6162007fffffffffffffff", "008000000000000102"]
        );
    }

    #[test]
    fn ranks_follow_key_order_and_survive_widening() {
        let floats = [f32::NEG_INFINITY, -1.5, 0.0, 0.25, f32::INFINITY, f32::NAN];
        let narrow: ArrayRef = Arc::new(Float32Array::from(floats.to_vec()));
        let wide: ArrayRef = Arc::new(Float64Array::from(floats.map(f64::from).to_vec()));
        let ranks = KeyRank::of(&[narrow]).unwrap();
        assert!(ranks.is_sorted_by(|a, b| a < b));
        assert_eq!(ranks, KeyRank::of(&[wide]).unwrap());

        let zeros = texts(&[Arc::new(Float64Array::from(vec![0.0, -0.0]))]);
        assert_eq!(zeros[0], zeros[1]);
        assert_eq!(
            texts(&[Arc::new(Int32Array::from(vec![i32::MIN, 7]))]),
            texts(&[Arc::new(Int64Array::from(vec![i64::from(i32::MIN), 7]))])
        );
    }

    #[test]
    fn a_long_key_is_truncated_and_a_span_round_trips() {
        let long: ArrayRef = Arc::new(StringArray::from(vec!["x".repeat(100), "a".into()]));
        let span = KeySpan::of(&[Arc::clone(&long), long]).unwrap().unwrap();
        assert_eq!(format!("{:?}", span.last), "78".repeat(64));
        let text = serde_json::to_string(&span).unwrap();
        assert_eq!(serde_json::from_str::<KeySpan>(&text).unwrap(), span);
        assert!(serde_json::from_str::<KeyRank>("\"abc\"").is_err());
    }
}
