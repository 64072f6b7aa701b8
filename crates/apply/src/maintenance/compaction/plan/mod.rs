//! What is worth rewriting: a pure function of a version's files.
//!
//! Files of one partition are merged when many are of one size, as in any log-structured tree, so that a row
//! is rewritten a few times in its life. `dead_rows` decides when a file is rewritten for its dead rows.
//!
//! [`plan`] first considers the key index, whose job may have to run without any file. Two rules then choose their
//! files: `by_column` in a table with `cluster_by`, and otherwise `small_files` in a partitioned table. The remaining
//! files go to `by_share` if the table is divided into key ranges and the job is not a full rewrite, and otherwise to
//! `partition_groups`. Both select files with `data_files::choose`: the first for each tier, the second for each
//! partition. When none of these has work, `misread_groups` takes the files that some other engine misreads.

mod by_column;
mod by_share;
mod data_files;
mod size_classes;
mod small_files;
mod state_files;

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Result};
use tidegate_delta::TableSnapshot;
use tidegate_delta::actions::{AddFile, SPEC_DOMAIN};
use tidegate_delta::names::{self, FileLevel};
use tidegate_index::{IndexJob, IndexManifest, RUNS_MAX};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::by_column::{ClusterColumn, ColumnPlanner};
use self::by_share::SharePlanner;
use self::data_files::{Budget, Size, choose, group, overlapping};
use self::state_files::crowded_states;
use super::dead_rows;
use super::homes::FileHomes;
use crate::resources::limits;
use crate::table::progress;
use crate::table::progress::{StateFile, StateManifest};
use crate::table::ranges::{RangeTarget, TableRanges, index_job_due};
use crate::table::state_files::clustering_columns;

/// Files of one size class from which merging them is due, unless the caller says otherwise.
const FILES_DUE: usize = 16;
/// Dead rows below which rewriting a file is not due, whatever their share.
const DEAD_ROWS_DUE: u64 = 100_000;
/// Bytes from which an output file ends at the next boundary. Smaller pieces would only multiply the files.
pub(super) const PIECE_BYTES: u64 = 4 << 20;
/// Encoded bytes of an input that are in memory while it is read: a row group.
pub(super) const HELD_BYTES_MAX: u64 = 64 << 20;

/// Files up to which a table is examined after every commit.
const ALWAYS_PLANNED_FILES: usize = 1_000;
/// Files beyond those that are examined for each file that commits add or remove.
const FILES_PER_CHANGE: usize = 32;

/// What makes a file one to rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionScope {
    /// What saves more than it costs.
    Due,
    /// Of that, the smallest files where they are many: a short job, for the time that a long one takes.
    Young,
    /// Whatever leaves fewer files or dead rows.
    Asked,
    /// Every file, or those that no attempt from this one on wrote: the first job of several.
    All {
        /// The attempt.
        since: Option<AttemptId>,
    },
}

impl CompactionScope {
    /// Whether maintenance runs such jobs by itself.
    #[must_use]
    pub fn is_automatic(self) -> bool {
        matches!(self, Self::Due | Self::Young)
    }
}

/// How much one job takes, and how large its files become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionBounds {
    /// Bytes of a data file, about.
    pub target_bytes: u64,
    /// Rows that a job reads at most: it remembers where each went.
    pub rows_max: u64,
    /// Encoded bytes that its inputs hold in memory at most.
    pub held_bytes_max: u64,
    /// Files of one size class from which merging them is due.
    pub files_due: usize,
    /// The workers that share the table's key ranges. The coordinator sets it; with one, boundaries stay as they are.
    pub workers: usize,
    /// Whether boundaries stay as they are, because batches pass a job. The coordinator sets it.
    pub keeps_boundaries: bool,
    /// The least target number of keys in a key range, if not the default.
    pub keys_per_range: Option<u64>,
    /// The files of batches from this attempt on are left alone, so that a series of jobs ends.
    pub batches_before: Option<AttemptId>,
    /// Whether the table has had no recent commit, so that it keeps fewer dead rows.
    pub is_quiet: bool,
}

impl CompactionBounds {
    /// What fits into memory, with files of the usual size.
    #[must_use]
    pub fn of_memory(memory_bytes: u64) -> Self {
        Self {
            target_bytes: limits::FILE_BYTES,
            rows_max: (memory_bytes / 16).max(1 << 20),
            held_bytes_max: (memory_bytes / 2).max(HELD_BYTES_MAX),
            files_due: FILES_DUE,
            workers: 1,
            keeps_boundaries: false,
            keys_per_range: None,
            batches_before: None,
            is_quiet: false,
        }
    }

    fn leaves_alone(&self, path: &str) -> bool {
        self.batches_before.is_some() && is_written_since(path, self.batches_before)
    }
}

/// What one job rewrites.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CompactionPlan {
    /// Data files that are merged with each other, by partition.
    pub groups: Vec<FileGroup>,
    /// Groups of state files, of which each is merged into one.
    pub states: Vec<Vec<StateFile>>,
    /// What is done to the key index.
    pub index: Option<IndexJob>,
    /// Whether a task that moves much of a range may merge its entries with that range's runs.
    pub may_merge_runs: bool,
    /// Whether a group's new keys may get files of their own. A request must leave as few files as possible.
    pub may_cut_tails: bool,
}

/// Data files of one partition, and what they become.
#[derive(Clone, Debug, PartialEq)]
pub struct FileGroup {
    /// The files.
    pub files: Vec<Arc<AddFile>>,
    /// The level of the files that take their place.
    pub level: FileLevel,
    /// The size of an interval of the `cluster_by` column, if the rows are cut into those.
    pub interval_bytes: Option<u64>,
}

impl CompactionPlan {
    /// The paths of the data files that it rewrites.
    pub fn inputs(&self) -> impl Iterator<Item = &str> {
        let files = self.groups.iter().flat_map(|group| &group.files);
        files.map(|file| file.path.as_str())
    }

    /// Whether it changes the table's key ranges, and so must run alone.
    #[must_use]
    pub fn changes_boundaries(&self) -> bool {
        self.index
            .as_ref()
            .is_some_and(IndexJob::changes_boundaries)
    }

    /// Whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.states.is_empty() && self.index.is_none()
    }
}

/// Chooses what to rewrite of a version; `taken` are the paths of data files that other jobs rewrite.
///
/// # Errors
/// `CORRUPT` when the version's files or domains cannot be read.
pub fn plan(
    snapshot: &TableSnapshot,
    scope: CompactionScope,
    bounds: CompactionBounds,
    taken: &BTreeSet<String>,
) -> Result<CompactionPlan> {
    // Beside another job, whose own run takes its place among them, runs of the index stay as they are.
    let is_alone = scope != CompactionScope::Young && taken.is_empty();
    let ranges = TableRanges::from_snapshot(snapshot);
    let mut plan = CompactionPlan {
        index: is_alone.then(|| index_job(snapshot, bounds)).flatten(),
        ..CompactionPlan::default()
    };
    if matches!(plan.index, Some(IndexJob::Split(_)))
        && ranges.is_divided()
        && let Some(overdue) = overdue_plan(snapshot, &ranges, scope, bounds)?
    {
        return Ok(overdue);
    }
    let excludes_files = match &plan.index {
        None => false,
        // One process would merge the runs and then the files, and lose both if it dies meanwhile.
        Some(IndexJob::Merge(_)) => scope == CompactionScope::Due && !ranges.is_divided(),
        Some(_) => true,
    };
    if excludes_files {
        return Ok(plan);
    }
    let mut partitions = free_files(snapshot, bounds, taken);
    let column = ClusterColumn::of(snapshot)?;
    plan.groups = match &column {
        Some(column) => take_intervals(snapshot, &ranges, column, &mut partitions, scope, bounds)?,
        None if is_partitioned(snapshot) && scope.is_automatic() => {
            small_files::take_groups(&mut partitions, bounds)?
        }
        None => Vec::new(),
    };
    let by_key = column.is_none() && scope != CompactionScope::Young;
    plan.may_cut_tails = column.is_none() && scope.is_automatic();

    let mut states = StateManifest::default();
    if scope != CompactionScope::Young {
        states = snapshot.domain(progress::STATE)?;
        states.files.retain(|file| !bounds.leaves_alone(&file.path));
    }
    // A full rewrite also removes the overlap between shares.
    if ranges.is_divided() && !matches!(scope, CompactionScope::All { .. }) {
        let planner = SharePlanner {
            homes: FileHomes::new(&ranges)?,
            owners: ranges.owners(bounds.workers),
            scope,
            bounds,
            by_key,
        };
        let groups = planner.groups(&partitions, stored_index(snapshot).as_ref())?;
        plan.groups.extend(groups);
        plan.states = planner.states(states, ranges.boundaries());
        plan.may_merge_runs = is_alone;
    } else {
        let groups = partition_groups(snapshot, &partitions, scope, bounds)?;
        plan.groups.extend(groups);
        if plan.groups.is_empty() && by_key {
            plan.groups
                .extend(overlapping_group(snapshot, &partitions, scope, bounds)?);
        }
        let crowded = crowded_states(&states, scope, bounds.files_due);
        plan.states.extend((!crowded.is_empty()).then_some(crowded));
    }
    let is_routine = matches!(scope, CompactionScope::Due | CompactionScope::Asked);
    if plan.is_empty() && is_routine {
        plan.groups = misread_groups(snapshot, bounds, taken)?;
        plan.may_merge_runs &= plan.groups.is_empty();
    }
    // Rewriting every file replaces the entries that a merge of the index would copy.
    if !plan.groups.is_empty() && plan.inputs().count() == snapshot.files.len() {
        plan.index = None;
    }
    Ok(plan)
}

/// Rewrites the files with a column index, from which Trino returns deleted rows, and those with a narrower type than the
/// table's, from which DuckDB loses rows.
fn misread_groups(
    snapshot: &TableSnapshot,
    bounds: CompactionBounds,
    taken: &BTreeSet<String>,
) -> Result<Vec<FileGroup>> {
    let refinements = snapshot.schema().refinements();
    let is_misread = |file: &&Arc<AddFile>| {
        file.may_have_column_index()
            || (refinements.is_some() && file.refinements() != refinements.as_deref())
    };
    if !snapshot.files.iter().any(|file| is_misread(&file)) {
        return Ok(Vec::new());
    }
    let mut partitions = free_files(snapshot, bounds, taken);
    for files in &mut partitions {
        files.retain(is_misread);
    }
    let scope = CompactionScope::All { since: None };
    partition_groups(snapshot, &partitions, scope, bounds)
}

/// Plans the groups that are cut by the `cluster_by` column. It leaves only loose files to the other rules, and none if it
/// has filled the job.
fn take_intervals(
    snapshot: &TableSnapshot,
    ranges: &TableRanges,
    column: &ClusterColumn,
    partitions: &mut Vec<Vec<&Arc<AddFile>>>,
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Result<Vec<FileGroup>> {
    let Some(files) = partitions.first_mut() else {
        return Ok(Vec::new());
    };
    if scope != CompactionScope::Young {
        let planner = ColumnPlanner {
            column,
            homes: FileHomes::new(ranges)?,
            is_divided: ranges.is_divided(),
            scope,
            bounds,
            dead_fraction: cheapest_fraction(snapshot)?,
        };
        let groups = planner.groups(files)?;
        if !groups.is_empty() {
            partitions.clear();
            return Ok(groups);
        }
    }
    files.retain(|file| !column.has_cut(file));
    Ok(Vec::new())
}

/// Whether the small files of a partitioned table grow faster than compaction merges them.
#[must_use]
pub fn has_small_file_backlog(snapshot: &TableSnapshot, bounds: CompactionBounds) -> bool {
    is_partitioned(snapshot)
        && small_files::has_backlog(&mut free_files(snapshot, bounds, &BTreeSet::new()), bounds)
}

fn is_partitioned(snapshot: &TableSnapshot) -> bool {
    !snapshot.metadata.partition_columns.is_empty()
}

fn cheapest_fraction(snapshot: &TableSnapshot) -> Result<f64> {
    let files = snapshot.files.iter().map(|file| (file, 1.0));
    dead_rows::cheapest_fraction(files, stored_index(snapshot).as_ref())
}

/// The work that precedes a split. Ranges of uniform keys outgrow their target together, and splitting them one after
/// another would otherwise suspend all other maintenance.
fn overdue_plan(
    snapshot: &TableSnapshot,
    ranges: &TableRanges,
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Result<Option<CompactionPlan>> {
    let bounds = CompactionBounds {
        keeps_boundaries: true,
        ..bounds
    };
    let routine = plan(snapshot, scope, bounds, &BTreeSet::new())?;
    let has_many_runs = ranges.sizes().iter().any(|size| size.runs > RUNS_MAX / 2);
    let is_overdue = (routine.index.is_some() && has_many_runs)
        || (!routine.groups.is_empty() && dead_rows::has_backlog(snapshot)?);
    Ok(is_overdue.then_some(routine))
}

/// Chooses at most one group in each partition, whatever the key ranges are.
fn partition_groups(
    snapshot: &TableSnapshot,
    partitions: &[Vec<&Arc<AddFile>>],
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Result<Vec<FileGroup>> {
    let candidates = partitions
        .iter()
        .filter(|files| may_be_due(files, scope, bounds.files_due));
    let candidates: Vec<_> = candidates.collect();
    let mut budget = Budget::of(bounds);
    let fraction = match candidates.is_empty() {
        true => dead_rows::FRACTION_MAX,
        false => cheapest_fraction(snapshot)?,
    };
    let mut groups = Vec::new();
    for files in candidates {
        let mut sizes = files
            .iter()
            .copied()
            .map(Size::of)
            .collect::<Result<Vec<_>>>()?;
        sizes.sort_by(|a, b| (a.bytes, &a.file.path).cmp(&(b.bytes, &b.file.path)));
        let chosen = choose(&sizes, scope, bounds, fraction, DEAD_ROWS_DUE);
        let chosen = budget.cut(chosen, scope);
        groups.extend(group(&chosen, scope, bounds));
    }
    Ok(groups)
}

/// The files of the first partition whose key ranges overlap too much.
fn overlapping_group(
    snapshot: &TableSnapshot,
    partitions: &[Vec<&Arc<AddFile>>],
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Result<Option<FileGroup>> {
    for files in partitions {
        if let Some(job) = group(&overlapping(files, scope, bounds)?, scope, bounds) {
            return Ok(has_order(snapshot)?.then_some(job));
        }
    }
    Ok(None)
}

/// The files that a job may take, by partition.
fn free_files<'a>(
    snapshot: &'a TableSnapshot,
    bounds: CompactionBounds,
    taken: &BTreeSet<String>,
) -> Vec<Vec<&'a Arc<AddFile>>> {
    // What other engines appended to a table without keys has no hidden columns to be sorted by.
    let is_free = |file: &&Arc<AddFile>| {
        let is_later =
            bounds.leaves_alone(&file.path) && FileLevel::of(&file.path) == Some(FileLevel::Fresh);
        file.is_own() && !taken.contains(&file.path) && !is_later
    };
    // Comparing the values themselves misses the cache at every step, so a hash of them comes first.
    let keyed = |file: &'a Arc<AddFile>| {
        let values = file.partition_values.values().flatten();
        let hash = values.fold(0, |hash, value| xxh3_64_with_seed(value.as_bytes(), hash));
        ((hash, &file.partition_values), file)
    };
    let mut files: Vec<_> = snapshot.files.iter().filter(is_free).map(keyed).collect();
    files.sort_by_key(|(partition, _)| *partition);
    let partitions = files.chunk_by(|a, b| a.0 == b.0);
    partitions
        .map(|files| files.iter().map(|(_, file)| *file).collect())
        .collect()
}

fn has_order(snapshot: &TableSnapshot) -> Result<bool> {
    let resolved: Option<ResolvedSpec> = snapshot.domain(SPEC_DOMAIN)?;
    Ok(resolved.is_some_and(|ResolvedSpec { spec, .. }| {
        !spec.keys.is_empty() || !clustering_columns(&spec, snapshot.schema()).is_empty()
    }))
}

/// None if the index is missing or unreadable; the next batch then rebuilds it.
fn stored_index(snapshot: &TableSnapshot) -> Option<IndexManifest> {
    IndexManifest::from_json(snapshot.domains.get(progress::INDEX)?).ok()
}

/// What the index and the key ranges of a version need.
#[must_use]
pub fn index_job(snapshot: &TableSnapshot, bounds: CompactionBounds) -> Option<IndexJob> {
    let target = RangeTarget {
        workers: bounds.workers,
        keys_per_range: bounds.keys_per_range.unwrap_or(RangeTarget::KEYS_PER_RANGE),
    };
    let may_divide = bounds.workers > 1 && !bounds.keeps_boundaries;
    index_job_due(snapshot, may_divide.then_some(target))
}

/// Whether a look at the files' rows could find something, so that most batches cost no such look.
fn may_be_due(files: &[&Arc<AddFile>], scope: CompactionScope, files_due: usize) -> bool {
    let dead = || files.iter().map(|file| file.deleted_count()).sum::<u64>();
    match scope {
        CompactionScope::Due => files.len() >= files_due || dead() >= DEAD_ROWS_DUE,
        CompactionScope::Young => files.len() >= files_due,
        CompactionScope::Asked | CompactionScope::All { .. } => true,
    }
}

fn is_written_since(path: &str, since: Option<AttemptId>) -> bool {
    names::attempt_of(path)
        .zip(since)
        .is_some_and(|(own, since)| own.writer == since.writer && own.index >= since.index)
}

/// Whether enough files have changed to plan again, after planning found no work.
///
/// Planning scans every file. This amortizes the scan over commits, so that their cost does not grow with the table.
#[must_use]
pub fn is_worth_planning(files: usize, changes: u64) -> bool {
    changes >= (files.saturating_sub(ALWAYS_PLANNED_FILES) / FILES_PER_CHANGE) as u64
}

#[cfg(test)]
mod tests;
