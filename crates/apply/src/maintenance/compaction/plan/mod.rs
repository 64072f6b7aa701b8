//! What is worth rewriting: a pure function of a version's files.
//!
//! Files of one partition are merged when many are of one size, as in any log-structured tree, so that a row
//! is rewritten a few times in its life. `dead_rows` decides when a file is rewritten for its dead rows.

mod by_share;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{AttemptId, Result};
use tidegate_delta::actions::{AddFile, SPEC_DOMAIN};
use tidegate_delta::data::ROW_GROUP_ROWS;
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::{TableSnapshot, path};
use tidegate_index::{IndexJob, IndexManifest, RUNS_MAX};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::by_share::SharePlanner;
use super::clustering::{self, Goal, Span};
use super::dead_rows;
use super::homes::FileHomes;
use crate::resources::limits;
use crate::table::progress;
use crate::table::progress::{StateFile, StateManifest};
use crate::table::ranges::{RangeTarget, TableRanges, index_job_due};
use crate::table::state_files::clustering_columns;

/// How many times larger the files of one size class may be than those of the next.
const CLASS_RATIO: u64 = 8;
/// Size classes; the last holds everything smaller.
const CLASSES: u32 = 5;
/// Files of one size class from which merging them is due, unless the caller says otherwise.
const FILES_DUE: usize = 16;
/// How many files of one attempt count at least: no key is in two of them, so that nobody looks into all for one.
const SAME_ATTEMPT_MAX: usize = 4;
/// How many files count as one where nearly all are of one attempt: too many are a burden to every commit.
const APART_PER_CROWDED: usize = 4;
/// Dead rows below which rewriting a file is not due, whatever their share.
const DEAD_ROWS_DUE: u64 = 100_000;
/// Files below this fraction of the target size are left to size classes: reading them whole is cheap.
const CLUSTERED_FRACTION: u64 = 128;
/// Bytes from which an output file ends at the next boundary. Smaller pieces would only multiply the files.
pub(super) const PIECE_BYTES: u64 = 4 << 20;
/// Bytes of tombstones that need no merging with others.
const STATE_BYTES: u64 = 16 << 20;
/// Encoded bytes of an input that are in memory while it is read: a row group.
pub(super) const HELD_BYTES_MAX: u64 = 64 << 20;
/// What an input takes in memory however small it is: its reader and some decoded rows.
const OPEN_BYTES: u64 = 2 << 20;
/// Rows that are decoded at once however large they are.
const OPEN_ROWS: u64 = 64;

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
}

/// Data files of one partition, and what they become.
#[derive(Clone, Debug, PartialEq)]
pub struct FileGroup {
    /// The files.
    pub files: Vec<Arc<AddFile>>,
    /// The level of the files that take their place.
    pub level: FileLevel,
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
    let partitions = free_files(snapshot, bounds, taken);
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
        };
        plan.groups = planner.groups(&partitions, stored_index(snapshot).as_ref())?;
        plan.states = planner.states(states, ranges.boundaries());
        plan.may_merge_runs = is_alone;
    } else {
        plan.groups = partition_groups(snapshot, &partitions, scope, bounds)?;
        let crowded = crowded_states(&states, scope, bounds.files_due);
        plan.states.extend((!crowded.is_empty()).then_some(crowded));
    }
    // Rewriting every file replaces the entries that a merge of the index would copy.
    if !plan.groups.is_empty() && plan.inputs().count() == snapshot.files.len() {
        plan.index = None;
    }
    Ok(plan)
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
    let mut budget = Budget {
        rows: bounds.rows_max,
        held_bytes: bounds.held_bytes_max,
        is_whole: true,
    };
    let fraction = match candidates.is_empty() {
        true => dead_rows::FRACTION_MAX,
        false => dead_rows::cheapest_fraction(
            snapshot.files.iter().map(|file| (file, 1.0)),
            stored_index(snapshot).as_ref(),
        )?,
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
    if groups.is_empty() && scope != CompactionScope::Young {
        for files in partitions {
            if let Some(job) = group(&overlapping(files, scope, bounds)?, scope, bounds) {
                return Ok(Vec::from_iter(has_order(snapshot)?.then_some(job)));
            }
        }
    }
    Ok(groups)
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

/// Files of a partition that are rewritten because their key ranges overlap.
fn overlapping<'a>(
    files: &[&'a Arc<AddFile>],
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Result<Vec<Size<'a>>> {
    let is_full = matches!(scope, CompactionScope::All { .. });
    let bytes = |file: &AddFile| u64::try_from(file.size).unwrap_or_default();
    // A full rewrite ignores the files of concurrent batches, or it would never end.
    let counts = |file: &&Arc<AddFile>| match is_full {
        true => FileLevel::of(&file.path) == Some(FileLevel::Base) && file.key_range().is_some(),
        false => bytes(file) >= bounds.target_bytes / CLUSTERED_FRACTION,
    };
    let sizes = files
        .iter()
        .copied()
        .filter(counts)
        .map(Size::of)
        .collect::<Result<Vec<_>>>()?;
    let spans: Vec<_> = sizes
        .iter()
        .map(|size| Span {
            range: size.file.key_range(),
            bytes: size.bytes,
        })
        .collect();
    let fit = |job: &[usize]| {
        let (mut rows, mut held) = (0, 0);
        let fitting = job.iter().take_while(|file| {
            rows += sizes[**file].rows;
            held += sizes[**file].held_bytes();
            rows <= bounds.rows_max && held <= bounds.held_bytes_max
        });
        // A requested job always makes progress.
        fitting
            .count()
            .max(if scope == CompactionScope::Due { 0 } else { 2 })
    };
    let goal = if is_full {
        Goal::Disjoint
    } else {
        Goal::Bounded
    };
    let chosen: Vec<_> = clustering::choose(&spans, goal, fit)
        .into_iter()
        .map(|file| sizes[file])
        .collect();
    Ok(chosen)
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

/// A file by what rewriting it costs and saves.
#[derive(Clone, Copy, Debug)]
struct Size<'a> {
    file: &'a Arc<AddFile>,
    bytes: u64,
    rows: u64,
    dead: u64,
}

impl<'a> Size<'a> {
    fn of(file: &'a Arc<AddFile>) -> Result<Self> {
        Ok(Self {
            bytes: u64::try_from(file.size).unwrap_or_default(),
            rows: file.num_records()?,
            dead: file.deleted_count(),
            file,
        })
    }

    /// What it takes in memory while it is read.
    fn held_bytes(&self) -> u64 {
        let row_bytes = limits::row_bytes(self.file.size, self.rows);
        let decoded = row_bytes.saturating_mul(self.rows.min(OPEN_ROWS));
        // A sorted file is read one row group at a time.
        let groups = self
            .file
            .key_range()
            .map_or(1, |_| self.rows / ROW_GROUP_ROWS as u64);
        OPEN_BYTES
            .max(decoded)
            .saturating_add((self.bytes / groups.max(1)).min(HELD_BYTES_MAX))
    }

    fn is_dying(&self, scope: CompactionScope, bounds: CompactionBounds, cheapest: f64) -> bool {
        // A request exempts its own output, or it might never end beside a stream.
        let limit = if scope == CompactionScope::Asked && !bounds.leaves_alone(&self.file.path) {
            dead_rows::REQUESTED_FRACTION_MAX
        } else if bounds.is_quiet {
            dead_rows::QUIET_FRACTION_MAX
        } else {
            dead_rows::FRACTION_MAX
        };
        dead_rows::ratio(self.dead, self.rows) >= cheapest.min(limit)
    }

    /// Whether the other file is smaller, and may have keys in this file's range.
    fn takes_along(&self, other: &Self) -> bool {
        let ranges = self.file.key_range().zip(other.file.key_range());
        other.bytes < self.bytes && ranges.is_none_or(|(a, b)| a.0 <= b.1 && b.0 <= a.1)
    }
}

/// The files of a partition that are worth rewriting, smallest first.
fn choose<'a>(
    sizes: &[Size<'a>],
    scope: CompactionScope,
    bounds: CompactionBounds,
    fraction: f64,
    dead_rows_due: u64,
) -> Vec<Size<'a>> {
    if let CompactionScope::All { since } = scope {
        let is_done = |size: &&Size<'_>| {
            path::decode(&size.file.path).is_ok_and(|path| is_written_since(&path, since))
        };
        let mut rest: Vec<_> = sizes
            .iter()
            .filter(|size| !is_done(size))
            .copied()
            .collect();
        // Neighbours go into one job, so that disjoint files stay disjoint.
        rest.sort_by_key(|size| size.file.key_range());
        return rest;
    }
    let (files_due, dead_due) = match scope {
        CompactionScope::Due => (bounds.files_due, dead_rows_due),
        CompactionScope::Young => (bounds.files_due, u64::MAX),
        CompactionScope::Asked | CompactionScope::All { .. } => (2, 1),
    };
    let classes: Vec<u32> = sizes
        .iter()
        .map(|size| class_of(size.bytes, bounds.target_bytes))
        .collect();
    let attempts = joined_attempts(sizes, bounds).into_iter();
    let crowded = crowded_class(&classes, attempts, files_due, scope);
    let is_dying = |size: &Size<'_>| size.is_dying(scope, bounds, fraction);
    let mut dying: Vec<_> = sizes.iter().copied().filter(is_dying).collect();
    if dying.iter().map(|size| size.dead).sum::<u64>() < dead_due {
        dying.clear();
    }
    // Smaller overlapping files hold the newer rows of the same keys. They may at most double the job, because a file of
    // scattered changes overlaps the whole table.
    let mut spare_bytes: u64 = dying.iter().map(|size| size.bytes).sum();
    let mut chosen = Vec::new();
    for (size, class) in sizes.iter().zip(classes) {
        let is_crowded = crowded.is_some_and(|crowded| class >= crowded);
        if is_crowded || (!dying.is_empty() && is_dying(size)) {
            chosen.push(*size);
        } else if class > 0
            && size.bytes <= spare_bytes
            && dying.iter().any(|large| large.takes_along(size))
        {
            spare_bytes -= size.bytes;
            chosen.push(*size);
        }
    }
    if matches!(chosen.as_slice(), [only] if only.dead == 0) {
        chosen.clear();
    }
    chosen
}

/// The attempt of each file. Large files with disjoint key ranges, such as the chunks of a copy, count as one attempt.
fn joined_attempts(sizes: &[Size<'_>], bounds: CompactionBounds) -> Vec<Option<AttemptId>> {
    // Names that Tidegate gives have nothing to decode but their partition, which tells no attempt.
    let mut attempts: Vec<_> = sizes
        .iter()
        .map(|size| names::attempt_of(&size.file.path))
        .collect();
    let mut large: Vec<_> = sizes
        .iter()
        .enumerate()
        .filter(|(_, size)| size.bytes >= bounds.target_bytes / CLUSTERED_FRACTION)
        .filter_map(|(position, size)| Some((size.file.key_range()?, position)))
        .collect();
    large.sort_unstable_by_key(|((_, last), _)| *last);
    let joined = large.first().and_then(|(_, position)| attempts[*position]);
    let mut end = None;
    for ((first, last), position) in large {
        if end < Some(first) {
            attempts[position] = joined;
            end = Some(last);
        }
    }
    attempts
}

/// The size class of a file: 0 for those that need no company, greater for smaller ones.
fn class_of(bytes: u64, target_bytes: u64) -> u32 {
    let mut bound = target_bytes / CLASS_RATIO;
    let mut class = 0;
    while bytes < bound && class + 1 < CLASSES {
        class += 1;
        bound /= CLASS_RATIO;
    }
    class
}

/// The class of the largest files that are many, or of the smallest for a short job; all smaller ones are merged with them.
fn crowded_class(
    classes: &[u32],
    attempts: impl Iterator<Item = Option<AttemptId>>,
    files_due: usize,
    scope: CompactionScope,
) -> Option<u32> {
    if !matches!(scope, CompactionScope::Due | CompactionScope::Young) {
        let small = classes.iter().filter(|class| **class > 0).count();
        return (small >= files_due).then_some(1);
    }
    let mut by_class: BTreeMap<u32, BTreeMap<Option<AttemptId>, usize>> = BTreeMap::new();
    for (class, attempt) in classes.iter().zip(attempts) {
        *by_class
            .entry(*class)
            .or_default()
            .entry(attempt)
            .or_default() += 1;
    }
    let is_crowded = |class: &u32| {
        let own = by_class.get(class);
        own.is_some_and(|own| crowd(own) >= files_due)
    };
    match scope {
        CompactionScope::Young => (1..CLASSES).rev().find(is_crowded),
        _ => (1..CLASSES).find(is_crowded),
    }
}

/// How many files it is to a reader that looks for a key.
fn crowd(by_attempt: &BTreeMap<Option<AttemptId>, usize>) -> usize {
    let all: usize = by_attempt.values().sum();
    let apart = by_attempt.iter().map(|(attempt, files)| match attempt {
        Some(_) => (*files).min(SAME_ATTEMPT_MAX),
        None => *files,
    });
    apart.sum::<usize>().max(all / APART_PER_CROWDED)
}

fn crowded_states(
    states: &StateManifest,
    scope: CompactionScope,
    files_due: usize,
) -> Vec<StateFile> {
    if let CompactionScope::All { since } = scope {
        return unwritten_states(states, since);
    }
    let classes: Vec<u32> = states
        .files
        .iter()
        .map(|file| class_of(file.planned_bytes(), STATE_BYTES))
        .collect();
    let files_due = match scope {
        CompactionScope::Due | CompactionScope::Young => files_due,
        CompactionScope::Asked | CompactionScope::All { .. } => 2,
    };
    let attempts = states
        .files
        .iter()
        .map(|file| names::attempt_of(&file.path));
    let Some(crowded) = crowded_class(&classes, attempts, files_due, scope) else {
        return Vec::new();
    };
    let all = states.files.iter().zip(classes);
    let mut bytes = 0;
    all.filter(|(_, class)| *class >= crowded)
        .map(|(file, _)| file.clone())
        .take_while(|file| {
            bytes += file.planned_bytes();
            file.decoded_bytes.is_none() || bytes <= STATE_BYTES
        })
        .collect()
}

/// The next state files of a full rewrite, which drops every tombstone that the index does not point to.
fn unwritten_states(states: &StateManifest, since: Option<AttemptId>) -> Vec<StateFile> {
    if states.files.len() < 2 {
        return Vec::new();
    }
    let mut bytes = 0;
    let fits = |file: &&StateFile| {
        let is_first = bytes == 0;
        bytes += file.planned_bytes();
        is_first || bytes <= STATE_BYTES
    };
    states
        .files
        .iter()
        .filter(|file| !is_written_since(&file.path, since))
        .take_while(fits)
        .cloned()
        .collect()
}

fn is_written_since(path: &str, since: Option<AttemptId>) -> bool {
    names::attempt_of(path)
        .zip(since)
        .is_some_and(|(own, since)| own.writer == since.writer && own.index >= since.index)
}

/// What is left of what a job may take.
#[derive(Clone, Copy, Debug)]
struct Budget {
    rows: u64,
    held_bytes: u64,
    /// Whether no file was taken.
    is_whole: bool,
}

impl Budget {
    /// As many of the files as fit, and none where that would leave as many as there were. One fits always: it would
    /// keep its dead rows for ever.
    fn cut<'a>(&mut self, chosen: Vec<Size<'a>>, scope: CompactionScope) -> Vec<Size<'a>> {
        let mut rest = *self;
        let mut taken = Vec::new();
        for size in chosen {
            let held = size.held_bytes();
            let is_first = taken.is_empty() && rest.is_whole;
            if !is_first && (size.rows > rest.rows || held > rest.held_bytes) {
                continue;
            }
            rest.rows = rest.rows.saturating_sub(size.rows);
            rest.held_bytes = rest.held_bytes.saturating_sub(held);
            taken.push(size);
        }
        let is_useful = match taken.as_slice() {
            [] => false,
            [only] => match scope {
                // A short job that rewrites one file leaves as many: it would go on for ever.
                CompactionScope::Young => false,
                CompactionScope::All { .. } => true,
                CompactionScope::Due | CompactionScope::Asked => only.dead > 0,
            },
            _ => true,
        };
        if !is_useful {
            return Vec::new();
        }
        // Partitions are read one after the other: only rows add up.
        self.rows = rest.rows;
        self.is_whole = false;
        taken
    }
}

fn group(
    chosen: &[Size<'_>],
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Option<FileGroup> {
    if chosen.is_empty() {
        return None;
    }
    let bytes = chosen.iter().map(|size| size.bytes).sum();
    let level = match (class_of(bytes, bounds.target_bytes), scope) {
        (0, _) | (_, CompactionScope::All { .. }) => FileLevel::Base,
        _ => FileLevel::Merged,
    };
    let files = chosen.iter().map(|size| Arc::clone(size.file)).collect();
    Some(FileGroup { files, level })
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
