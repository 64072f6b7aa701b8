//! Keys on their way into the index. Entries hold only hashes, so each key's range must be noted before.

use std::collections::BTreeMap;

use tidegate_change::key::{IndexHash, KeyRank, KeySpan};
use tidegate_change::{Error, Result};

use crate::boundaries::Boundaries;

/// The hashes of some keys, with the ranges that the keys are in.
#[derive(Clone, Debug)]
pub struct IndexKeys {
    pub(crate) hashes: Vec<IndexHash>,
    /// Consecutive keys of one range: the range if it is known, and the number of keys.
    pub(crate) stretches: Vec<(Option<usize>, usize)>,
    /// The span of the keys in each range.
    pub(crate) spans: BTreeMap<usize, KeySpan>,
}

impl IndexKeys {
    /// Keys of an index without boundaries.
    #[must_use]
    pub fn unranked(hashes: Vec<IndexHash>) -> Self {
        Self {
            stretches: Vec::from_iter((!hashes.is_empty()).then_some((None, hashes.len()))),
            spans: BTreeMap::new(),
            hashes,
        }
    }

    /// Keys in any order.
    ///
    /// # Errors
    /// `INTERNAL` unless each hash has a rank.
    pub fn ranked(
        hashes: Vec<IndexHash>,
        boundaries: &Boundaries,
        ranks: &[KeyRank],
    ) -> Result<Self> {
        if ranks.len() != hashes.len() {
            return Err(Error::internal("index: ranks and hashes differ in number"));
        }
        if ranks.is_sorted() {
            return Self::ascending(hashes, boundaries, |row| Ok(ranks[row]));
        }
        let mut keys = Self::without_ranges(hashes);
        for rank in ranks {
            keys.add(boundaries.range_of(rank), 1, *rank, *rank);
        }
        Ok(keys)
    }

    /// Keys whose ranks ascend. Only a few ranks are computed for each range.
    ///
    /// # Errors
    /// Those of `rank_at`.
    pub fn ascending(
        hashes: Vec<IndexHash>,
        boundaries: &Boundaries,
        rank_at: impl Fn(usize) -> Result<KeyRank>,
    ) -> Result<Self> {
        let mut keys = Self::without_ranges(hashes);
        let mut start = 0;
        while start < keys.len() {
            let first = rank_at(start)?;
            let range = boundaries.range_of(&first);
            let mut inside = start;
            let mut end = keys.len();
            while end - inside > 1 {
                let middle = inside.midpoint(end);
                if boundaries.range_of(&rank_at(middle)?) == range {
                    inside = middle;
                } else {
                    end = middle;
                }
            }
            keys.add(range, end - start, first, rank_at(inside)?);
            start = end;
        }
        Ok(keys)
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    fn without_ranges(hashes: Vec<IndexHash>) -> Self {
        Self {
            hashes,
            stretches: Vec::new(),
            spans: BTreeMap::new(),
        }
    }

    fn add(&mut self, range: usize, count: usize, first: KeyRank, last: KeyRank) {
        match self.stretches.last_mut() {
            Some((previous, length)) if *previous == Some(range) => *length += count,
            Some(_) | None => self.stretches.push((Some(range), count)),
        }
        let span = KeySpan { first, last };
        let known = self.spans.entry(range).or_insert(span);
        *known = known.union(span);
    }
}
