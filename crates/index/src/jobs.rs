//! Decides which maintenance an index needs. Pure.
//!
//! A commit merges only small runs, so that no batch pays for large ones. Entries hold no keys, so a run that crosses
//! a boundary cannot be split: the ranges under it are rebuilt from the table's rows.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::boundaries::Boundaries;
use crate::division::{RangeSplit, RangeTarget};
use crate::layers::RangeRuns;
use crate::manifest::{IndexManifest, RunDescriptor};
use crate::tiers::LARGE_ENTRIES;

/// One job rewrites the oldest run of one range in this many. Ranges fill at the same rate, so all would be rewritten
/// at once, and every cache would need room for its share twice.
const REWRITTEN_ONE_IN: usize = 4;
/// Entries for each stored row beyond which all ranges are merged. Updates alone rarely leave as many.
const ENTRIES_PER_ROW_MAX: u64 = 4;

/// Maintenance that an index needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexJob {
    /// Each group is merged into one run.
    Merge(Vec<RunGroup>),
    /// All runs of some neighbouring ranges are replaced by runs that are built from the table's rows.
    Rebuild(RunGroup),
    /// Boundaries are removed, or added where no run crosses them.
    Divide(RangeTarget),
    /// A range gets boundaries from a sample of its rows. A rebuild follows.
    Split(RangeSplit),
}

/// Some runs of a manifest. Consecutive ones are serialized like a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunGroup {
    start: usize,
    end: usize,
    /// The positions, unless they are consecutive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    only: Option<Vec<usize>>,
}

impl RunGroup {
    /// Takes ascending positions.
    pub(crate) fn of(positions: &[usize]) -> Self {
        let start = positions.first().copied().unwrap_or(0);
        let end = positions.last().map_or(0, |last| last + 1);
        let only = (end - start > positions.len()).then(|| positions.to_vec());
        Self { start, end, only }
    }

    pub(crate) fn positions(&self) -> Vec<usize> {
        let consecutive = || (self.start..self.end).collect();
        self.only.clone().unwrap_or_else(consecutive)
    }

    /// The runs, oldest first.
    #[must_use]
    pub fn runs(&self, manifest: &IndexManifest) -> Vec<RunDescriptor> {
        manifest.runs_at(&self.positions())
    }
}

impl IndexJob {
    /// The bytes of the runs that the job replaces.
    #[must_use]
    pub fn bytes(&self, manifest: &IndexManifest) -> u64 {
        self.runs(manifest).iter().map(|run| run.bytes).sum()
    }

    /// The ranges in which the job replaces runs.
    #[must_use]
    pub fn ranges(&self, manifest: &IndexManifest, boundaries: &Boundaries) -> BTreeSet<usize> {
        let runs = self.runs(manifest).into_iter();
        runs.flat_map(|run| boundaries.ranges_of(run.keys))
            .collect()
    }

    /// Whether the job changes boundaries instead of runs.
    #[must_use]
    pub fn changes_boundaries(&self) -> bool {
        matches!(self, Self::Divide(_) | Self::Split(_))
    }

    fn runs(&self, manifest: &IndexManifest) -> Vec<RunDescriptor> {
        match self {
            Self::Merge(groups) => groups
                .iter()
                .flat_map(|group| group.runs(manifest))
                .collect(),
            Self::Rebuild(group) => group.runs(manifest),
            Self::Divide(_) | Self::Split(_) => Vec::new(),
        }
    }
}

impl IndexManifest {
    /// Merges of all ranges, if most entries are obsolete. A range that gets no more changes would otherwise keep its
    /// deleted keys forever. `stored_rows` includes dead rows and tombstones, so the merges leave at most so many entries.
    #[must_use]
    pub fn cleanup_due(&self, boundaries: &Boundaries, stored_rows: u64) -> Option<IndexJob> {
        if self.entries() / ENTRIES_PER_ROW_MAX <= stored_rows.max(LARGE_ENTRIES) {
            return None;
        }
        let mut ranges = self.by_range(boundaries);
        ranges.retain(|range| !range.runs.is_empty());
        let is_cut = ranges.iter().all(|range| range.crossed == 0);
        let groups = ranges.iter().map(|range| RunGroup::of(&range.positions));
        is_cut.then(|| IndexJob::Merge(groups.collect()))
    }

    /// The rebuild or the merges that are due. [`Division`](crate::Division) decides about boundaries.
    #[must_use]
    pub fn job_due(&self, boundaries: &Boundaries) -> Option<IndexJob> {
        let ranges = self.by_range(boundaries);
        if let Some(group) = crossed_ranges(&ranges, boundaries) {
            return Some(IndexJob::Rebuild(group));
        }
        let entries = self.entries();
        let mut due: Vec<(usize, Range<usize>)> = Vec::new();
        for (range, runs) in ranges.iter().enumerate() {
            due.extend(
                runs.merges_due(entries)
                    .into_iter()
                    .map(|group| (range, group)),
            );
        }
        // The range with the most runs goes first, so that none waits forever.
        let rewrites = due.iter().filter(|(_, group)| group.start == 0);
        let turn = rewrites
            .min_by_key(|(range, _)| Reverse(ranges[*range].runs.len()))
            .map(|(range, _)| range % REWRITTEN_ONE_IN);
        due.retain(|(range, group)| group.start > 0 || Some(range % REWRITTEN_ONE_IN) == turn);
        let groups: Vec<RunGroup> = due
            .into_iter()
            .map(|(range, group)| RunGroup::of(&ranges[range].positions[group]))
            .collect();
        (!groups.is_empty()).then_some(IndexJob::Merge(groups))
    }
}

/// All runs of the first ranges that crossing runs tie together.
fn crossed_ranges(ranges: &[RangeRuns<'_>], boundaries: &Boundaries) -> Option<RunGroup> {
    let first = ranges.iter().position(|runs| runs.crossed > 0)?;
    let mut positions = BTreeSet::new();
    for (range, runs) in ranges.iter().enumerate().skip(first) {
        positions.extend(runs.positions.iter().copied());
        let ends_here = |run: &&RunDescriptor| boundaries.ranges_of(run.keys).end == range + 1;
        if runs.runs.iter().all(ends_here) {
            break;
        }
    }
    Some(RunGroup::of(&Vec::from_iter(positions)))
}

#[cfg(test)]
#[path = "jobs_tests.rs"]
mod tests;
