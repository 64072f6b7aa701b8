//! Chooses the data files of one partition or tier to rewrite, within the budget of a job.

use std::sync::Arc;

use tidegate_change::{AttemptId, Result};
use tidegate_delta::actions::AddFile;
use tidegate_delta::data::ROW_GROUP_ROWS;
use tidegate_delta::names::{self, FileLevel};
use tidegate_delta::path;

use super::size_classes::{class_of, crowded_class};
use super::{CompactionBounds, CompactionScope, FileGroup, HELD_BYTES_MAX, is_written_since};
use crate::maintenance::compaction::clustering::{self, Goal, Span};
use crate::maintenance::compaction::dead_rows;
use crate::resources::limits;

/// Files below this fraction of the target size are left to size classes: reading them whole is cheap.
const CLUSTERED_FRACTION: u64 = 128;
/// Disjoint files from this fraction of the target size count as one attempt. Those of ascending keys then wait until
/// they fill a large file, instead of passing through each size class.
const JOINED_FRACTION: u64 = 1024;
/// What an input takes in memory however small it is: its reader and some decoded rows.
const OPEN_BYTES: u64 = 2 << 20;

/// A file by what rewriting it costs and saves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size<'a> {
    pub file: &'a Arc<AddFile>,
    pub bytes: u64,
    pub rows: u64,
    pub dead: u64,
}

impl<'a> Size<'a> {
    pub(super) fn of(file: &'a Arc<AddFile>) -> Result<Self> {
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
        // A sorted file is read one row group at a time.
        let groups = self
            .file
            .key_range()
            .map_or(1, |_| self.rows / ROW_GROUP_ROWS as u64);
        OPEN_BYTES
            .max(row_bytes)
            .saturating_add((self.bytes / groups.max(1)).min(HELD_BYTES_MAX))
    }

    pub(super) fn is_dying(
        &self,
        scope: CompactionScope,
        bounds: CompactionBounds,
        cheapest: f64,
    ) -> bool {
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
pub(super) fn choose<'a>(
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
        .filter(|(_, size)| size.bytes >= bounds.target_bytes / JOINED_FRACTION)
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

/// Files of a partition that are rewritten because their key ranges overlap.
pub(super) fn overlapping<'a>(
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
    Ok(overlapping_spans(&sizes, &spans, scope, bounds))
}

/// The files of the next job that makes their spans disjoint.
pub(super) fn overlapping_spans<'a>(
    sizes: &[Size<'a>],
    spans: &[Span<'_>],
    scope: CompactionScope,
    bounds: CompactionBounds,
) -> Vec<Size<'a>> {
    let fit = |job: &[usize]| {
        let fitting = Budget::of(bounds).holds(job.iter().map(|file| &sizes[*file]));
        // A requested job always makes progress.
        fitting.max(if scope == CompactionScope::Due { 0 } else { 2 })
    };
    let goal = match scope {
        CompactionScope::All { .. } => Goal::Disjoint,
        _ => Goal::Bounded,
    };
    let chosen = clustering::choose(spans, goal, fit).into_iter();
    chosen.map(|file| sizes[file]).collect()
}

/// What is left of what a job may take.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    pub rows: u64,
    pub held_bytes: u64,
    /// Whether no file was taken.
    pub is_whole: bool,
}

impl Budget {
    pub(super) fn of(bounds: CompactionBounds) -> Self {
        Self {
            rows: bounds.rows_max,
            held_bytes: bounds.held_bytes_max,
            is_whole: true,
        }
    }

    /// How many of some files fit, from the first.
    pub(super) fn holds<'s, 'a: 's>(self, files: impl Iterator<Item = &'s Size<'a>>) -> usize {
        let mut rows = 0;
        let mut held = 0;
        let fitting = files.take_while(|size| {
            rows += size.rows;
            held += size.held_bytes();
            rows <= self.rows && held <= self.held_bytes
        });
        fitting.count()
    }

    /// As many of the files as fit, and none where that would leave as many as there were. One fits always: it would
    /// keep its dead rows for ever.
    pub(super) fn cut<'a>(
        &mut self,
        chosen: Vec<Size<'a>>,
        scope: CompactionScope,
    ) -> Vec<Size<'a>> {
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

pub(super) fn group(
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
    Some(FileGroup {
        files,
        level,
        interval_bytes: None,
    })
}
