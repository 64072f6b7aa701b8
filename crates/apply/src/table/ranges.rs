//! The stable key ranges of a large table, and the workers that own them.
//!
//! A boundary is the rank of a key, so it is user data. A domain that is damaged, or was written for other key types,
//! counts as absent: boundaries decide where work runs, never its result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_change::spec::{ResolvedSpec, TableLayout};
use tidegate_delta::actions::{Action, DomainMetadata, SPEC_DOMAIN};
use tidegate_delta::{Domain, TableSnapshot};
use tidegate_index::{Boundaries, Division, IndexJob, IndexManifest, KeyRank, RangeSplit};
pub use tidegate_index::{RangeSize, RangeTarget};

use super::progress::{INDEX, STATE, StateManifest, index_of};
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
pub(crate) enum RangeChange {
    /// The boundaries that are free in the newest version. Those of an earlier one may have been crossed since.
    Free(RangeTarget),
    /// Ranges from a sample of the rows of a version.
    Sampled {
        version: Arc<TableSnapshot>,
        ranges: TableRanges,
    },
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
        self.with_boundaries(kept.collect())
    }

    /// The ranges after sampling has found these boundaries. If it found none, the range is noted as indivisible.
    pub(crate) fn after_split(&self, split: &RangeSplit, found: Vec<KeyRank>) -> Self {
        let mut after = self.with_boundaries(self.boundaries.with(found));
        if after.boundaries == self.boundaries {
            after.indivisible.insert(split.range, split.keys);
        }
        after
    }

    fn with_boundaries(&self, boundaries: Boundaries) -> Self {
        // The note stays with a range whose ends stay.
        let renumbered = |(range, keys): (&usize, &u64)| {
            let span = self.boundaries.span_of(*range);
            let range = boundaries.range_of(&span.last);
            (boundaries.span_of(range) == span).then_some((range, *keys))
        };
        Self {
            key_types: self.key_types.clone(),
            indivisible: self.indivisible.iter().filter_map(renumbered).collect(),
            boundaries,
            sizes: Vec::new(),
        }
    }

    /// The action that a commit adds to its own to store the boundaries that its runs leave free. The next batch might
    /// cross them.
    ///
    /// # Errors
    /// Those of applying the actions to the version.
    pub fn free_boundaries(
        snapshot: &TableSnapshot,
        actions: &[Action],
        target: RangeTarget,
    ) -> Result<Option<Action>> {
        let mut is_large = false;
        for action in actions.iter().filter(|_| target.workers > 1) {
            match action {
                // A commit may name a domain only once.
                Action::Domain(set) if set.domain == DOMAIN => return Ok(None),
                Action::Domain(set) if set.domain == INDEX => {
                    let index = IndexManifest::stored(&set.configuration, 0);
                    is_large = target.applies_to(&index, &Boundaries::default());
                }
                _ => {}
            }
        }
        if !is_large {
            return Ok(None);
        }
        RangeChange::Free(target).action(&snapshot.advance(snapshot.version.next(), actions)?)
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
    /// The action for the newest version, or None if the change no longer applies.
    ///
    /// # Errors
    /// As [`TableRanges::action`].
    pub(crate) fn action(&self, snapshot: &TableSnapshot) -> Result<Option<Action>> {
        let ranges = match self {
            Self::Free(target) => with_free_boundaries(snapshot, *target),
            Self::Sampled { version, ranges } => {
                // A sampled key must not outlive its erasure or masking.
                let domains = [
                    DOMAIN,
                    SPEC_DOMAIN,
                    Domain::Erasures,
                    Domain::ErasureChanges,
                ];
                let is_same =
                    |name: Domain| version.domains.get(name) == snapshot.domains.get(name);
                domains.into_iter().all(is_same).then(|| ranges.clone())
            }
        };
        ranges.map_or(Ok(None), |ranges| ranges.action(snapshot))
    }
}

fn with_free_boundaries(snapshot: &TableSnapshot, target: RangeTarget) -> Option<TableRanges> {
    let index = index_of(snapshot);
    let ranges = TableRanges::read(snapshot, Some(&keyed_layout(snapshot)?), &index);
    let division = Division::new(&index, &ranges.boundaries, target, live_rows(snapshot))?;
    Some(ranges.with_boundaries(division.free_change()?))
}

/// The maintenance that the index of a version needs. Without a target, the boundaries stay as they are.
pub(crate) fn index_job_due(
    snapshot: &TableSnapshot,
    target: Option<RangeTarget>,
) -> Option<IndexJob> {
    // The next batch rebuilds an index that is unreadable.
    let index = IndexManifest::from_json(snapshot.domains.get(INDEX)?).ok()?;
    let ranges = TableRanges::with_stored_spec(snapshot, &index);
    let boundaries = &ranges.boundaries;
    // First, because obsolete entries distort the sizes of ranges.
    if ranges.is_divided()
        && let Some(rows) = stored_rows(snapshot)
        && let Some(cleanup) = index.cleanup_due(boundaries, rows)
    {
        return Some(cleanup);
    }
    if let Some(target) = target.filter(|target| target.applies_to(&index, boundaries))
        // The files of a table without keys are not in the order of its index.
        && keyed_layout(snapshot).is_some()
        && let Some(division) = Division::new(&index, boundaries, target, live_rows(snapshot))
    {
        if division.free_change().is_some() {
            return Some(IndexJob::Divide(target));
        }
        if let Some(split) = division.split(&ranges.indivisible) {
            return Some(IndexJob::Split(split));
        }
    }
    index.job_due(boundaries)
}

/// All rows of the data and state files, or None if their number is unknown.
fn stored_rows(snapshot: &TableSnapshot) -> Option<u64> {
    let states: StateManifest = snapshot.domain(STATE).ok()?;
    let tombstones = states.files.iter().map(|file| Some(file.rows));
    let rows = snapshot.files.iter().map(|file| file.num_records().ok());
    rows.chain(tombstones).sum()
}

/// The live rows of the files that have statistics.
pub(crate) fn live_rows(snapshot: &TableSnapshot) -> u64 {
    let live = snapshot.files.iter().map(|file| {
        let rows = file.num_records().unwrap_or_default();
        rows.saturating_sub(file.deleted_count())
    });
    live.sum()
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
