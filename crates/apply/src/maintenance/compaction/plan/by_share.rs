//! Plans the compaction of a table that is divided into key ranges. Planning is pure: it reads only the metadata of
//! files.
//!
//! This planner gets the files that the rules for `cluster_by` and for small partitions have left. It does not run if a
//! job of the key index must run alone. An undivided table uses `partition_groups` in the parent module instead, which
//! applies the selection of step 1 to whole partitions, without tiers. A full rewrite also goes there, and selects every
//! file that it has not yet rewritten.
//!
//! Each worker owns a *share* of consecutive key ranges, and caches their index and files. Merging files by size alone
//! would mix the keys of all workers, and rewrite large files to absorb small ones. Within a partition, files are
//! therefore assigned to *tiers*, and are merged only with files of the same tier:
//!
//! - Files below 2 MiB, and files of batches that touch more than two ranges, form the *young* tier of their share.
//! - A merge ends each output file at the first range boundary after 4 MiB. Other files below 8 MiB that cross a
//!   boundary form the *spanning* tier of their middle range.
//! - All remaining files form the *settled* tier of their middle range.
//!
//! A plan is made in three steps:
//!
//! 1. Each tier selects its due files: those of a crowded size class (see `size_classes`), and the *dying* files, whose
//!    fraction of dead rows has reached a threshold between 2% and 30% (see `dead_rows`). Dead rows are those that a
//!    deletion vector hides. In a regular job, dying files are due only if they have 100,000 dead rows in the partition
//!    together. They take along smaller files below 64 MiB whose keys overlap theirs, up to their own total size. A
//!    short job selects no dying files.
//! 2. A share without due files may instead select files whose key ranges overlap too much. Short jobs and tables with
//!    `cluster_by` skip this step.
//! 3. The job admits these candidates while they fit its memory, and each becomes a group of files that are merged.
//!
//! For example, share 0 has the ranges 0 and 1, and share 1 has the ranges 2 and 3:
//!
//! ```text
//! files                                            tier                  plan
//! 16 of 500 KiB, from 16 batches, ranges 0 to 1    young, share 0        one group: their size class is crowded
//! 1 of 300 MiB, 1% dead rows, range 0              settled, range 0      left alone
//! 1 of 300 MiB, 35% dead rows, range 2             settled, range 2      one group: the file is dying
//! 1 of 5 MiB, no dead rows, ranges 2 to 3          spanning, range 2     left alone
//! ```
//!
//! Invariant: a group has one partition and one owning share, and no file is in two groups. Except for the groups
//! of step 2, a group also has only one tier. A merge of young files therefore never rewrites the bulk of a range, and
//! a rewrite for dead rows takes only files of one tier.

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

/// Once a file is dying, the threshold for the other files of its tier is multiplied by this factor. Neighbours are
/// then rewritten together, so that their key ranges stay disjoint.
const NEIGHBOUR_FRACTION: f64 = 0.9;
/// A job takes no further group of a share once it has this many rows of it. Rewriting them takes about a minute,
/// during which other maintenance has to wait.
const SHARE_ROWS_MAX: u64 = 32 << 20;
/// The maximum number of rows in a job, because a job numbers its rows in 32 bits.
const JOB_ROWS_MAX: u64 = 1 << 31;
/// The maximum number of tombstones in one merge of state files. Each takes about 150 bytes of its worker's memory.
const TOMBSTONES_MAX: u64 = 1 << 20;

/// Identifies a set of files of one partition that may be merged with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FileTier {
    /// Very small files, and files of batches that touch more than two ranges.
    Young { share: usize },
    /// Files that are within one range, or that are large and have this range in their middle.
    Settled { range: usize },
    /// Small pieces that touch several ranges. Merging one with the bulk of a range would make the result cross
    /// boundaries too.
    Spanning { range: usize },
}

/// Files of one share that are due to be merged. They become a group if the job has room for them.
struct GroupCandidate<'a> {
    share: usize,
    files: Vec<Size<'a>>,
}

/// Plans one compaction job for a table with key ranges.
pub(super) struct SharePlanner {
    /// Maps each file to the key ranges that it touches.
    pub homes: FileHomes,
    /// The share that owns each range, by range number. The values are ascending.
    pub owners: Vec<usize>,
    pub scope: CompactionScope,
    pub bounds: CompactionBounds,
    /// Whether files are rewritten because their key ranges overlap.
    pub by_key: bool,
}

impl SharePlanner {
    /// Returns the groups of data files to merge. `partitions` has the files of each partition that this job may take.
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

    /// Computes, for each share, the fraction of dead rows at which rewriting a file costs least overall.
    ///
    /// The fraction depends on the rate of change. The files of batches span a whole share, so they do not reveal the
    /// rate of a single range.
    fn fractions(
        &self,
        partitions: &[Vec<&Arc<AddFile>>],
        index: Option<&IndexManifest>,
    ) -> Result<Vec<f64>> {
        // A file counts for each share in proportion to the number of that share's ranges that it touches.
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

        // A file of a batch is young if it touches more than two ranges. Two are allowed, because a file of the initial
        // load may straddle a boundary that was chosen later.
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

    /// Returns the fraction of dead rows from which a file of this tier is dying.
    ///
    /// The ranges of a share get slightly different thresholds, so that they do not all become due at once.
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

    /// Returns one candidate for each tier of a partition that has due files.
    fn candidates<'a>(
        &self,
        files: &[&'a Arc<AddFile>],
        fractions: &[f64],
    ) -> Result<Vec<GroupCandidate<'a>>> {
        let mut tiers: BTreeMap<FileTier, Vec<Size<'a>>> = BTreeMap::new();
        let mut dead = 0;
        for file in files {
            let size = Size::of(file)?;
            // A short job skips larger files. It would not finish them before the next batch job, which discards its
            // work.
            if self.scope == CompactionScope::Young && size.bytes >= PIECE_BYTES / 2 {
                continue;
            }
            let tier = self.tier(&size);
            if size.is_dying(self.scope, self.bounds, self.threshold(tier, fractions)) {
                dead += size.dead;
            }
            tiers.entry(tier).or_default().push(size);
        }

        // Dying files are due only if they have `DEAD_ROWS_DUE` dead rows in the whole partition. The minimum for each
        // tier is therefore either unreachable or a single row.
        let dead_due = if dead < DEAD_ROWS_DUE { u64::MAX } else { 1 };
        let candidate = |(tier, sizes)| GroupCandidate {
            share: match tier {
                FileTier::Young { share } => share,
                FileTier::Settled { range } | FileTier::Spanning { range } => self.owners[range],
            },
            files: self.due_files(sizes, self.threshold(tier, fractions), dead_due),
        };
        let candidates = tiers.into_iter().map(candidate);
        Ok(candidates.filter(|due| !due.files.is_empty()).collect())
    }

    /// Selects the due files of one tier, and keeps as many of them as one task can process.
    ///
    /// `fraction` is the tier's threshold for dying files, and `dead_due` is the number of dead rows from which they
    /// are due.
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

        // A file with half of the maximum rows is taken only if it is dying, because merging such files would not
        // reduce their number.
        sizes.retain(|size| size.rows < FILE_ROWS / 2 || is_dying(size));
        sizes.sort_by(|a, b| (a.bytes, &a.file.path).cmp(&(b.bytes, &b.file.path)));
        let mut chosen = choose(&sizes, scope, bounds, fraction, dead_due);

        // Large dying files come first, in key order, so that those that remain after the cut below are neighbours.
        chosen.sort_by_key(|size| {
            let is_first = size.bytes >= PIECE_BYTES && is_dying(size);
            (!is_first, size.file.key_range().filter(|_| is_first))
        });

        // The coordinator's memory limits the selection, which keeps at least one file.
        let mut memory = 0;
        let fitting = chosen.iter().take_while(|size| {
            memory += self.memory(size);
            memory <= self.memory_max()
        });
        let count = fitting.count().max(1);
        chosen.truncate(count);

        // The memory in which the task holds its open input files limits it further.
        let mut budget = Budget {
            rows: JOB_ROWS_MAX,
            held_bytes: bounds.held_bytes_max,
            is_whole: true,
        };
        budget.cut(chosen, scope)
    }

    /// Adds a candidate of files with overlapping key ranges, from one partition, for each share that has no other
    /// candidate.
    fn add_overlapping<'a>(
        &self,
        partitions: &[Vec<&'a Arc<AddFile>>],
        candidates: &mut Vec<GroupCandidate<'a>>,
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
                    candidates.push(GroupCandidate { share, files });
                }
            }
        }
        Ok(())
    }

    /// Turns candidates into groups while they fit the job. The first group is always admitted, so that the job makes
    /// progress.
    ///
    /// Small candidates come first, because they cost little and bound the number of files. Among the small and among
    /// the large ones, those with the highest percentage of dead rows come first.
    fn admit(&self, mut candidates: Vec<GroupCandidate<'_>>) -> Vec<FileGroup> {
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
        for GroupCandidate { share, files } in candidates {
            let memory: u64 = files.iter().map(|size| self.memory(size)).sum();
            if groups.is_empty() || (memory <= free && share_rows[share] < SHARE_ROWS_MAX) {
                free = free.saturating_sub(memory);
                share_rows[share] += rows_of(&files);
                groups.extend(group(&files, self.scope, self.bounds));
            }
        }
        groups
    }

    /// Returns whether the job may run for long. It then gets more memory for row positions, and so takes more rows.
    ///
    /// A batch may have to wait for any other kind of job, so `rows_max` also limits the duration of those.
    /// `SHARE_ROWS_MAX` applies to every job.
    fn is_long(&self) -> bool {
        self.bounds.workers > 1 && self.scope != CompactionScope::Young
    }

    /// Estimates the bytes of memory in which the coordinator records the new position of each row of a file.
    fn memory(&self, size: &Size<'_>) -> u64 {
        if !self.is_long() || size.file.key_range().is_none() {
            4 * size.rows
        } else if matches!(self.tier(size), FileTier::Settled { .. })
            && (size.rows >= FILE_ROWS / 4 || size.dead >= size.rows / 5)
        {
            // A large or old file has most of the rows between its first and last key, so the bitmap of their positions
            // is dense.
            size.rows / 2
        } else {
            2 * size.rows
        }
    }

    /// Returns the coordinator's memory for the row positions of the whole job, in bytes.
    ///
    /// A long job also gets the memory that its input files would take, because the workers read those.
    fn memory_max(&self) -> u64 {
        let row_bytes = if self.is_long() { 12 } else { 4 };
        let bytes = self.bounds.rows_max.saturating_mul(row_bytes);
        // A row takes at least half a byte, so this limit keeps the job within `JOB_ROWS_MAX` rows.
        bytes.min(JOB_ROWS_MAX / 2)
    }

    /// Returns the groups of state files, which hold tombstones, to merge: at most one for each share.
    ///
    /// Files that span several shares form a group of their own, because merging them looks up the keys of other
    /// owners.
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

        // A group takes its smallest files first, up to `TOMBSTONES_MAX` rows, and needs at least two files.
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
