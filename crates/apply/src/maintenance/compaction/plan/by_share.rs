//! Plans the compaction of a divided table, so that each group of files has one owner. Pure.
//!
//! Within a partition, files are merged only with those of their tier. The files of batches span a worker's share, and
//! form its young tier. Merging them cuts pieces at the boundaries, which join the tier of their range. A young merge
//! therefore never rewrites the bulk of a range, and a rewrite for dead rows stays within one range.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::Result;
use tidegate_delta::actions::AddFile;
use tidegate_delta::names::FileLevel;
use tidegate_index::{Boundaries, IndexManifest};

use super::data_files::{Budget, Size, choose, group, overlapping};
use super::state_files::crowded_states;
use super::{CompactionBounds, CompactionScope, DEAD_ROWS_DUE, FileGroup, PIECE_BYTES, may_be_due};
use crate::maintenance::compaction::dead_rows;
use crate::maintenance::compaction::homes::{FileHomes, middle};
use crate::resources::limits::FILE_ROWS;
use crate::table::progress::{StateFile, StateManifest};

/// Once a file is dying, others of its range join it from this part of the threshold, so that they stay disjoint.
const NEIGHBOUR_FRACTION: f64 = 0.9;
/// Rows from which a job takes no more groups of one share: about a minute, which other maintenance has to wait.
const SHARE_ROWS_MAX: u64 = 32 << 20;
/// Rows of a job at most, because they are numbered in 32 bits.
const JOB_ROWS_MAX: u64 = 1 << 31;
/// Tombstones from which a merge takes no more files. Each takes about 150 bytes of its worker's memory.
const TOMBSTONES_MAX: u64 = 1 << 20;

/// The files that may be merged with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FileTier {
    Young {
        share: usize,
    },
    Settled {
        range: usize,
    },
    /// Small pieces of several ranges. Merging one with the bulk of a range would make that cross boundaries too.
    Spanning {
        range: usize,
    },
}

/// Files that are due, if the job has room for them.
struct Candidate<'a> {
    share: usize,
    files: Vec<Size<'a>>,
}

/// Plans one job.
pub(super) struct SharePlanner {
    pub homes: FileHomes,
    /// The share of each range.
    pub owners: Vec<usize>,
    pub scope: CompactionScope,
    pub bounds: CompactionBounds,
    /// Whether files are rewritten because their key ranges overlap.
    pub by_key: bool,
}

impl SharePlanner {
    /// Chooses among the free files of each partition.
    pub(super) fn groups(
        &self,
        partitions: &[Vec<&Arc<AddFile>>],
        index: Option<&IndexManifest>,
    ) -> Result<Vec<FileGroup>> {
        let mut due = partitions.iter().collect::<Vec<_>>();
        due.retain(|files| may_be_due(files, self.scope, self.bounds.files_due));
        let mut candidates = Vec::new();
        if !due.is_empty() {
            let fractions = self.fractions(partitions, index)?;
            for files in due {
                candidates.extend(self.candidates(files, &fractions)?);
            }
        }
        if self.by_key {
            self.add_overlapping(partitions, &mut candidates)?;
        }
        Ok(self.admit(candidates))
    }

    /// The cheapest fraction of dead rows in each share. The files of batches tell no finer rate of change.
    fn fractions(
        &self,
        partitions: &[Vec<&Arc<AddFile>>],
        index: Option<&IndexManifest>,
    ) -> Result<Vec<f64>> {
        let mut shares = vec![Vec::new(); self.bounds.workers.max(1)];
        for file in partitions.iter().flatten() {
            let owners = &self.owners[self.homes.touched(file)];
            for ranges in owners.chunk_by(|a, b| a == b) {
                let part = dead_rows::ratio(ranges.len() as u64, owners.len() as u64);
                shares[ranges[0]].push((*file, part));
            }
        }
        shares
            .into_iter()
            .map(|files| dead_rows::cheapest_fraction(files, index))
            .collect()
    }

    fn tier(&self, size: &Size<'_>) -> FileTier {
        let touched = self.homes.touched(size.file);
        let range = middle(&touched);
        // A loaded file may straddle a boundary that was chosen later.
        let is_wide = touched.len() > 2 && FileLevel::of(&size.file.path) == Some(FileLevel::Fresh);
        if size.bytes < PIECE_BYTES / 2 || is_wide {
            let share = self.owners[range];
            FileTier::Young { share }
        } else if touched.len() > 1 && size.bytes < 2 * PIECE_BYTES {
            FileTier::Spanning { range }
        } else {
            FileTier::Settled { range }
        }
    }

    fn threshold(&self, tier: FileTier, fractions: &[f64]) -> f64 {
        match tier {
            FileTier::Young { share } => fractions[share],
            FileTier::Settled { range } | FileTier::Spanning { range } => {
                let share = self.owners[range];
                let first = self.owners.partition_point(|owner| *owner < share);
                let end = self.owners.partition_point(|owner| *owner <= share);
                dead_rows::staggered(fractions[share], range - first, end - first)
            }
        }
    }

    /// The due files of one partition, by tier.
    fn candidates<'a>(
        &self,
        files: &[&'a Arc<AddFile>],
        fractions: &[f64],
    ) -> Result<Vec<Candidate<'a>>> {
        let mut tiers: BTreeMap<FileTier, Vec<Size<'a>>> = BTreeMap::new();
        let mut dead = 0;
        for file in files {
            let size = Size::of(file)?;
            // A short job on the files of large batches would not end before the next batch job, which discards it.
            if self.scope == CompactionScope::Young && size.bytes >= PIECE_BYTES / 2 {
                continue;
            }
            let tier = self.tier(&size);
            if size.is_dying(self.scope, self.bounds, self.threshold(tier, fractions)) {
                dead += size.dead;
            }
            tiers.entry(tier).or_default().push(size);
        }
        let dead_due = if dead < DEAD_ROWS_DUE { u64::MAX } else { 1 };
        let candidate = |(tier, sizes)| Candidate {
            share: match tier {
                FileTier::Young { share } => share,
                FileTier::Settled { range } | FileTier::Spanning { range } => self.owners[range],
            },
            files: self.due_files(sizes, self.threshold(tier, fractions), dead_due),
        };
        let candidates = tiers.into_iter().map(candidate);
        Ok(candidates.filter(|due| !due.files.is_empty()).collect())
    }

    /// The due files of one tier, as far as one task holds them.
    fn due_files<'a>(
        &self,
        mut sizes: Vec<Size<'a>>,
        mut fraction: f64,
        dead_due: u64,
    ) -> Vec<Size<'a>> {
        let Self { scope, bounds, .. } = *self;
        if sizes
            .iter()
            .any(|size| size.is_dying(scope, bounds, fraction))
        {
            fraction *= NEIGHBOUR_FRACTION;
        }
        let is_dying = |size: &Size<'_>| size.is_dying(scope, bounds, fraction);
        // Merging files that are full by their rows would leave as many.
        sizes.retain(|size| size.rows < FILE_ROWS / 2 || is_dying(size));
        sizes.sort_by(|a, b| (a.bytes, &a.file.path).cmp(&(b.bytes, &b.file.path)));
        let mut chosen = choose(&sizes, scope, bounds, fraction, dead_due);
        // Large dying files come first, in key order, so that a part of them are neighbours.
        chosen.sort_by_key(|size| {
            let is_first = size.bytes >= PIECE_BYTES && is_dying(size);
            (!is_first, size.file.key_range().filter(|_| is_first))
        });
        let mut memory = 0;
        let fitting = chosen.iter().take_while(|size| {
            memory += self.memory(size);
            memory <= self.memory_max()
        });
        let count = fitting.count().max(1);
        chosen.truncate(count);
        let mut budget = Budget {
            rows: JOB_ROWS_MAX,
            held_bytes: bounds.held_bytes_max,
            is_whole: true,
        };
        budget.cut(chosen, scope)
    }

    /// Clusters one partition of each share that has no other work.
    fn add_overlapping<'a>(
        &self,
        partitions: &[Vec<&'a Arc<AddFile>>],
        candidates: &mut Vec<Candidate<'a>>,
    ) -> Result<()> {
        let mut is_busy = vec![false; self.bounds.workers.max(1)];
        for candidate in &*candidates {
            is_busy[candidate.share] = true;
        }
        for files in partitions {
            let mut shares: BTreeMap<usize, Vec<&'a Arc<AddFile>>> = BTreeMap::new();
            for file in files {
                let share = self.owners[self.homes.home(file)];
                if !is_busy[share] {
                    shares.entry(share).or_default().push(file);
                }
            }
            for (share, files) in shares {
                let files = overlapping(&files, self.scope, self.bounds)?;
                if !files.is_empty() {
                    is_busy[share] = true;
                    candidates.push(Candidate { share, files });
                }
            }
        }
        Ok(())
    }

    /// Takes whole groups while they fit, those with the greatest part of dead rows first. Small groups precede them,
    /// because they cost little and bound the number of files.
    fn admit(&self, mut candidates: Vec<Candidate<'_>>) -> Vec<FileGroup> {
        let rows_of = |files: &[Size<'_>]| files.iter().map(|size| size.rows).sum::<u64>();
        candidates.sort_by_cached_key(|candidate| {
            let rows = rows_of(&candidate.files);
            let dead: u64 = candidate.files.iter().map(|size| size.dead).sum();
            (
                rows >= SHARE_ROWS_MAX / 8,
                Reverse(dead * 100 / rows.max(1)),
            )
        });
        let mut groups = Vec::new();
        let mut free = self.memory_max();
        let mut share_rows = vec![0; self.bounds.workers.max(1)];
        for Candidate { share, files } in candidates {
            let memory: u64 = files.iter().map(|size| self.memory(size)).sum();
            if groups.is_empty() || (memory <= free && share_rows[share] < SHARE_ROWS_MAX) {
                free = free.saturating_sub(memory);
                share_rows[share] += rows_of(&files);
                groups.extend(group(&files, self.scope, self.bounds));
            }
        }
        groups
    }

    /// Whether only memory limits the job. A batch may wait for any other job, so `rows_max` limits its time too.
    fn is_long(&self) -> bool {
        self.bounds.workers > 1 && self.scope != CompactionScope::Young
    }

    /// The bytes in which the coordinator remembers where the rows of a file went.
    fn memory(&self, size: &Size<'_>) -> u64 {
        if !self.is_long() || size.file.key_range().is_none() {
            4 * size.rows
        } else if matches!(self.tier(size), FileTier::Settled { .. })
            && (size.rows >= FILE_ROWS / 4 || size.dead >= size.rows / 5)
        {
            // A large or old file has most rows between its ends, so their bitmap is dense.
            size.rows / 2
        } else {
            2 * size.rows
        }
    }

    /// A long job also gets the memory that its inputs would hold, because workers read them.
    fn memory_max(&self) -> u64 {
        let row_bytes = if self.is_long() { 12 } else { 4 };
        let bytes = self.bounds.rows_max.saturating_mul(row_bytes);
        bytes.min(JOB_ROWS_MAX / 2)
    }

    /// The state files to merge in each share. Those that span shares stay apart, because merging them looks up the keys
    /// of other owners.
    pub(super) fn states(
        &self,
        states: StateManifest,
        boundaries: &Boundaries,
    ) -> Vec<Vec<StateFile>> {
        let mut shares: BTreeMap<Option<usize>, StateManifest> = BTreeMap::new();
        for file in states.files {
            let touched = boundaries.ranges_of(file.keys);
            let share = self.owners[touched.start];
            let key = (share == self.owners[touched.end - 1]).then_some(share);
            shares.entry(key).or_default().files.push(file);
        }
        let crowded = |states: &StateManifest| {
            let mut files = crowded_states(states, self.scope, self.bounds.files_due);
            files.sort_by_key(|file| file.rows);
            let mut rows = 0;
            let fitting = files.iter().take_while(|file| {
                rows += file.rows;
                rows <= TOMBSTONES_MAX
            });
            let count = fitting.count();
            files.truncate(count);
            (count > 1).then_some(files)
        };
        shares.values().filter_map(crowded).collect()
    }
}
