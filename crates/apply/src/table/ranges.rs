//! The stable key ranges of a large table, and the workers that own them.
//!
//! A boundary is the rank of a key, so it is user data. A domain that is damaged, or was written for other key types,
//! counts as absent: boundaries decide where work runs, never its result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::spec::{ResolvedSpec, TableLayout};
use tidegate_delta::actions::{Action, DomainMetadata, SPEC_DOMAIN};
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_index::{Boundaries, IndexJob, IndexManifest, KeyRank};
pub use tidegate_index::{RangeSize, RangeTarget};

use super::progress::index_of;
use super::rank_values;

/// The domain that stores the boundaries.
pub const DOMAIN: Domain = Domain::Ranges;

/// The weight of a range of mean size. Weights are rounded, so that ownership ignores small changes of size.
const MEAN_WEIGHT: u64 = 4;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct StoredRanges {
    /// The encoding of each key column.
    key: Vec<String>,
    boundaries: Vec<KeyRank>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    indivisible: BTreeMap<usize, u64>,
}

/// The key ranges of a table version. A table without boundaries has one.
#[derive(Clone, Debug, Default)]
pub struct TableRanges {
    key_types: Vec<DataType>,
    boundaries: Boundaries,
    /// Ranges in which sampling found no boundary, with the keys that they had then.
    indivisible: BTreeMap<usize, u64>,
    sizes: Vec<RangeSize>,
}

/// New boundaries that maintenance has chosen.
#[derive(Clone, Debug)]
pub(crate) struct RangeChange {
    before: Boundaries,
    after: TableRanges,
}

impl TableRanges {
    /// Reads the ranges of a version.
    #[must_use]
    pub fn from_snapshot(snapshot: &TableSnapshot) -> Self {
        Self::with_stored_spec(snapshot, &index_of(snapshot))
    }

    fn with_stored_spec(snapshot: &TableSnapshot, index: &IndexManifest) -> Self {
        let is_stored = snapshot.domains.contains_key(DOMAIN);
        let layout = is_stored.then(|| keyed_layout(snapshot)).flatten();
        Self::read(snapshot, layout.as_ref(), index)
    }

    /// Reads the ranges for a layout, which may have evolved since the version. A table without keys passes none.
    pub(super) fn read(
        snapshot: &TableSnapshot,
        layout: Option<&TableLayout>,
        index: &IndexManifest,
    ) -> Self {
        let keys = layout.iter().flat_map(|layout| layout.key_columns());
        let mut ranges = Self {
            key_types: keys.map(|key| key.data_type.clone()).collect(),
            ..Self::default()
        };
        if let Ok(stored) = snapshot.domain::<StoredRanges>(DOMAIN)
            && !stored.key.is_empty()
            && stored.key == ranges.encodings()
        {
            ranges.boundaries = stored.boundaries.into_iter().collect();
            ranges.indivisible = stored.indivisible;
        }
        ranges.sizes = index.range_sizes(&ranges.boundaries);
        ranges
    }

    fn encodings(&self) -> Vec<String> {
        self.key_types.iter().map(rank_values::encoding).collect()
    }

    /// The number of ranges.
    #[must_use]
    pub fn count(&self) -> usize {
        self.boundaries.count()
    }

    /// Whether there are several ranges.
    #[must_use]
    pub fn is_divided(&self) -> bool {
        self.boundaries.is_divided()
    }

    /// The boundaries as ranks.
    #[must_use]
    pub fn boundaries(&self) -> &Boundaries {
        &self.boundaries
    }

    /// The boundaries as key columns. Each row is the last key of a range; long keys are shortened.
    ///
    /// # Errors
    /// `INTERNAL` for a type that cannot be a key.
    pub fn values(&self) -> Result<Vec<ArrayRef>> {
        rank_values::values(self.boundaries.ranks(), &self.key_types)
    }

    /// The size of each range in the version that was read.
    #[must_use]
    pub fn sizes(&self) -> &[RangeSize] {
        &self.sizes
    }

    /// Consecutive ranges of similar total size, for each worker. A share is empty only if workers outnumber ranges.
    #[must_use]
    pub fn shares(&self, workers: usize) -> Vec<Range<usize>> {
        let keys = |range: usize| self.sizes.get(range).map_or(0, |size| size.keys);
        shares(&Vec::from_iter((0..self.count()).map(keys)), workers)
    }

    /// The number of the worker that owns each range.
    #[must_use]
    pub fn owners(&self, workers: usize) -> Vec<usize> {
        let shares = self.shares(workers.max(1)).into_iter().enumerate();
        shares
            .flat_map(|(worker, share)| share.map(move |_| worker))
            .collect()
    }

    /// The same ranges without some boundaries, whose neighbours are joined. The result has no sizes.
    #[must_use]
    pub fn without(&self, removed: &BTreeSet<KeyRank>) -> Self {
        let ranks = self.boundaries.ranks().iter().copied();
        let kept = ranks.filter(|rank| !removed.contains(rank));
        self.change(kept.collect(), BTreeMap::new()).after
    }

    /// The change to other boundaries. If they are the same, it records the ranges that could not be split.
    pub(crate) fn change(
        &self,
        boundaries: Boundaries,
        indivisible: BTreeMap<usize, u64>,
    ) -> RangeChange {
        let mut after = Self {
            key_types: self.key_types.clone(),
            boundaries,
            ..Self::default()
        };
        if after.boundaries == self.boundaries {
            after.indivisible.clone_from(&self.indivisible);
            after.indivisible.extend(indivisible);
        }
        RangeChange {
            before: self.boundaries.clone(),
            after,
        }
    }

    /// The action that stores these ranges after a version, or None if it has them already.
    ///
    /// # Errors
    /// `INTERNAL` if they cannot be written as JSON.
    pub fn action(&self, snapshot: &TableSnapshot) -> Result<Option<Action>> {
        if !self.is_divided() && self.indivisible.is_empty() {
            let is_stored = snapshot.domains.contains_key(DOMAIN);
            return Ok(is_stored.then(|| Action::Domain(DomainMetadata::unset(DOMAIN))));
        }
        let stored = StoredRanges {
            key: self.encodings(),
            boundaries: self.boundaries.ranks().to_vec(),
            indivisible: self.indivisible.clone(),
        };
        let known = snapshot.domain::<StoredRanges>(DOMAIN);
        if known.is_ok_and(|known| known == stored) {
            return Ok(None);
        }
        Ok(Some(Action::Domain(DomainMetadata::of(DOMAIN, &stored)?)))
    }
}

impl RangeChange {
    /// The action for the newest version, or None if its boundaries have changed meanwhile.
    ///
    /// # Errors
    /// As [`TableRanges::action`].
    pub(crate) fn action(&self, snapshot: &TableSnapshot) -> Result<Option<Action>> {
        if TableRanges::from_snapshot(snapshot).boundaries != self.before {
            return Ok(None);
        }
        self.after.action(snapshot)
    }
}

/// The maintenance that the index of a version needs. Without a target, the boundaries stay as they are.
pub(crate) fn index_job_due(
    snapshot: &TableSnapshot,
    target: Option<RangeTarget>,
) -> Option<IndexJob> {
    let index = index_of(snapshot);
    let ranges = TableRanges::with_stored_spec(snapshot, &index);
    let due = |target| index.job_due(&ranges.boundaries, target, &ranges.indivisible);
    let job = due(target)?;
    // The files of a table without keys are not in the order of its index.
    if job.changes_boundaries() && keyed_layout(snapshot).is_none() {
        return due(None);
    }
    Some(job)
}

/// The layout of a table with keys. An unreadable spec is reported by every job on the table.
fn keyed_layout(snapshot: &TableSnapshot) -> Option<TableLayout> {
    let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN).ok()?;
    let resolved = resolved.filter(|resolved| !resolved.spec.keys.is_empty())?;
    resolved.layout().ok()
}

fn shares(keys: &[u64], workers: usize) -> Vec<Range<usize>> {
    let mean = (keys.iter().sum::<u64>() / keys.len().max(1) as u64).max(1);
    let weight = |keys: &u64| ((keys * MEAN_WEIGHT + mean / 2) / mean).max(1);
    let weights: Vec<u64> = keys.iter().map(weight).collect();
    let mut shares = Vec::with_capacity(workers);
    let mut end = 0;
    for waiting in (1..=workers).rev() {
        let start = end;
        let remaining: u64 = weights[start..].iter().sum();
        let mut taken = 0;
        for next in &weights[start..] {
            let is_mostly_inside = (2 * taken + next) * waiting as u64 <= 2 * remaining;
            let is_spare = weights.len() - end >= waiting;
            if end > start && !(is_mostly_inside && is_spare) {
                break;
            }
            taken += next;
            end += 1;
        }
        shares.push(start..end);
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_similar_and_ignore_drift() {
        assert_eq!(shares(&[100; 12], 4), [0..3, 3..6, 6..9, 9..12]);
        assert_eq!(shares(&[300, 100, 100, 100], 2), [0..1, 1..4]);
        assert_eq!(shares(&[0, 0, 900], 3), [0..1, 1..2, 2..3]);
        assert_eq!(shares(&[0, 0], 3), [0..1, 1..2, 2..2]);
        for drifted in [[104, 103, 97, 99, 95, 101], [95, 96, 105, 99, 104, 101]] {
            assert_eq!(shares(&drifted, 4), shares(&[100; 6], 4));
        }
    }
}
