//! The ranks at which an index is cut into key ranges.
//!
//! Only writers and maintenance consult them. Lookups trust each run's span and position, so wrong or missing
//! boundaries cost time, never rows.

use std::ops::Range;
use std::sync::Arc;

use tidegate_change::key::{KeyRank, KeySpan};

/// Ascending ranks, each the inclusive end of a range. The last range has no end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Boundaries(Arc<[KeyRank]>);

impl FromIterator<KeyRank> for Boundaries {
    fn from_iter<I: IntoIterator<Item = KeyRank>>(ranks: I) -> Self {
        let mut ranks = Vec::from_iter(ranks);
        ranks.sort_unstable();
        ranks.dedup();
        Self(ranks.into())
    }
}

impl Boundaries {
    /// The end of every range but the last.
    #[must_use]
    pub fn ranks(&self) -> &[KeyRank] {
        &self.0
    }

    /// The number of ranges.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len() + 1
    }

    /// Whether there are several ranges.
    #[must_use]
    pub fn is_divided(&self) -> bool {
        !self.0.is_empty()
    }

    /// The number of the range that holds a rank.
    #[must_use]
    pub fn range_of(&self, rank: &KeyRank) -> usize {
        self.0.partition_point(|end| end < rank)
    }

    /// The ranges that a span touches. An unknown span touches all.
    #[must_use]
    pub fn ranges_of(&self, span: Option<KeySpan>) -> Range<usize> {
        match span {
            Some(span) => self.range_of(&span.first)..self.range_of(&span.last) + 1,
            None => 0..self.count(),
        }
    }

    /// All ranks of a range.
    #[must_use]
    pub fn span_of(&self, range: usize) -> KeySpan {
        let previous = range.checked_sub(1).and_then(|before| self.0.get(before));
        KeySpan {
            first: previous.map_or(KeyRank::MIN, |end| end.successor()),
            last: self.0.get(range).copied().unwrap_or(KeyRank::MAX),
        }
    }

    /// These boundaries and some more.
    #[must_use]
    pub fn with(&self, added: impl IntoIterator<Item = KeyRank>) -> Self {
        self.0.iter().copied().chain(added).collect()
    }
}
