//! Keys as comparable bytes, and ranges of them. They live for one job and are never stored.

use std::borrow::Borrow;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A key in Arrow's row format, so that keys compare as bytes. It travels as hex digits.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Box<[u8]>);

/// The keys from `start` to before `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The least key; empty for no bound.
    pub start: Key,
    /// None for no bound.
    pub end: Option<Key>,
}

impl Key {
    /// Decodes pairs of hex digits.
    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        hex::decode(text).ok().map(|bytes| Self(bytes.into()))
    }
}

impl KeyRange {
    /// The union of consecutive ranges; every key if there are none.
    pub(crate) fn covering<'a>(mut ranges: impl DoubleEndedIterator<Item = &'a Self>) -> Self {
        let mut all = ranges.next().cloned().unwrap_or_default();
        if let Some(last) = ranges.next_back() {
            all.end.clone_from(&last.end);
        }
        all
    }

    /// The ranges that ascending bounds divide all keys into.
    pub(crate) fn between(bounds: &[Key]) -> Vec<Self> {
        let starts = std::iter::once(Key::default()).chain(bounds.iter().cloned());
        let ends = bounds.iter().cloned().map(Some).chain([None]);
        starts
            .zip(ends)
            .map(|(start, end)| Self { start, end })
            .collect()
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.is_before_end(key)
    }

    /// Whether it has a key between these two, inclusive.
    pub(crate) fn overlaps(&self, first: &[u8], last: &[u8]) -> bool {
        *self.start <= *last && self.is_before_end(first)
    }

    pub(crate) fn is_before_end(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| *key < **end)
    }

    pub(crate) fn is_everything(&self) -> bool {
        self.start.is_empty() && self.end.is_none()
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl From<&[u8]> for Key {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl FromIterator<u8> for Key {
    fn from_iter<I: IntoIterator<Item = u8>>(bytes: I) -> Self {
        Self(bytes.into_iter().collect())
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&hex::encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Self::from_hex(&String::deserialize(from)?)
            .ok_or_else(|| serde::de::Error::custom("expected pairs of hex digits"))
    }
}
