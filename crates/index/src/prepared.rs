//! A run that is written before it is known which of its entries a commit may hold.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tidegate_change::Result;

use crate::edits::{IndexEdit, RunPlan};
use crate::entry::{FileRef, Presence, RawEntry};
use crate::locate::Index;
use crate::manifest::{IndexManifest, RunDescriptor, RunNames};
use crate::merge::{Merger, Source};
use crate::run::Run;
use crate::writer::{Order, RunWriter, write_merged};

/// Moved entries are merged with their range from this fraction of its entries. They would soon make that merge due.
const MOVED_ONE_IN: u64 = 3;
/// Bits of a word in which dead rows are noted.
const WORD_BITS: u32 = u64::BITS;

/// Rows that no key's state is in any more, by file.
#[derive(Clone, Debug, Default)]
pub struct DeadPlaces {
    files: HashMap<FileRef, Vec<u64>>,
}

impl DeadPlaces {
    /// Notes a row.
    pub fn add(&mut self, file: &FileRef, row: u32) {
        if !self.files.contains_key(file) {
            self.files.insert(file.clone(), Vec::new());
        }
        let Some(words) = self.files.get_mut(file) else {
            return;
        };
        let word = usize::try_from(row / WORD_BITS).unwrap_or(usize::MAX);
        if words.len() <= word {
            words.resize(word + 1, 0);
        }
        if let Some(bits) = words.get_mut(word) {
            *bits |= 1 << (row % WORD_BITS);
        }
    }

    /// Whether no row was noted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }
}

/// The dead rows of a run's files, by the codes of the run. None stands for all rows of a file.
#[derive(Debug)]
pub(crate) struct DeadEntries(Vec<Option<Vec<u64>>>);

impl DeadEntries {
    fn new(files: &[FileRef], written: &HashSet<FileRef>, dead: &DeadPlaces) -> Self {
        let words = |file: &FileRef| {
            let words = || dead.files.get(file).cloned().unwrap_or_default();
            written.contains(file).then(words)
        };
        Self(files.iter().map(words).collect())
    }

    fn is_empty(&self) -> bool {
        let mut files = self.0.iter();
        files.all(|words| words.as_ref().is_some_and(Vec::is_empty))
    }

    /// Whether an entry names anything but a standing row of a written file.
    pub(crate) fn contains(&self, entry: &RawEntry) -> bool {
        let file = entry.code.checked_sub(1);
        let words = file.and_then(|file| self.0.get(usize::try_from(file).ok()?)?.as_ref());
        let word = usize::try_from(entry.row / WORD_BITS).unwrap_or(usize::MAX);
        words.is_none_or(|words| {
            let bits = words.get(word);
            bits.is_some_and(|bits| bits & (1 << (entry.row % WORD_BITS)) != 0)
        })
    }
}

impl Index {
    /// Writes changes as runs that no manifest names yet, one for each touched range.
    ///
    /// # Errors
    /// What the store says; `INTERNAL` when two changes are of one key.
    pub async fn prepare(
        &self,
        changes: RunWriter,
        names: &mut RunNames,
    ) -> Result<Vec<RunDescriptor>> {
        let plans = self.plan_moves(changes, &[]);
        Ok(self.write_runs(plans, names, None).await?.added)
    }

    /// As [`Self::prepare`], but merges the changes with all runs of those `ranges` in which much has moved, so that
    /// their entries are written once. `presence` is not asked about the files that the changes name.
    ///
    /// # Errors
    /// As [`Self::write_edit`].
    pub async fn prepare_moves(
        &self,
        changes: RunWriter,
        ranges: &[usize],
        names: &mut RunNames,
        presence: &(dyn Fn(&FileRef) -> Presence + Sync),
    ) -> Result<IndexEdit> {
        let written: HashSet<FileRef> = changes.files().iter().cloned().collect();
        let presence = |file: &FileRef| {
            if written.contains(file) {
                Presence::Present
            } else {
                presence(file)
            }
        };
        let plans = self.plan_moves(changes, ranges);
        self.write_runs(plans, names, Some(&presence)).await
    }

    fn plan_moves(&self, changes: RunWriter, merged_ranges: &[usize]) -> Vec<RunPlan> {
        let ranges = self.manifest().by_range(self.boundaries());
        let mut plans = Vec::new();
        for part in changes.into_ranges() {
            let merged = part
                .range_in(self.boundaries())
                .filter(|range| merged_ranges.contains(range))
                .and_then(|range| ranges.get(range))
                .filter(|runs| {
                    runs.crossed == 0 && part.entries() * MOVED_ONE_IN >= runs.entries()
                });
            plans.push(RunPlan {
                replaced: merged.map_or_else(Vec::new, |runs| runs.positions.clone()),
                changes: Some(part),
                inline_bytes_max: 0,
            });
        }
        plans
    }

    /// This index with the moves of prepared runs as its newest entries: those that name a row of the `written` files
    /// which is not dead. A run that has other entries is written again without them.
    ///
    /// # Errors
    /// `CORRUPT` when a run's bytes are not what was written; storage failures.
    pub async fn with_standing_moves(
        &self,
        mut runs: Vec<RunDescriptor>,
        written: &HashSet<FileRef>,
        dead: &DeadPlaces,
        names: &mut RunNames,
    ) -> Result<IndexManifest> {
        self.manifest().check()?;
        let target = self.target();
        let mut manifest = self.manifest().clone();
        runs.sort_by_key(|run| run.keys.map(|keys| (keys.first, keys.last)));
        for prepared in runs {
            let run = Arc::new(Run::open(&target.store, &target.root, &prepared).await?);
            let dead = DeadEntries::new(run.files(), written, dead);
            if prepared.level == 0 && dead.is_empty() {
                manifest.runs.push(prepared);
                continue;
            }
            let order = Order {
                path: names.next_path(),
                keys: prepared.keys,
                level: 0,
                entries_max: prepared.entries,
                is_oldest: false,
                inline_bytes_max: 0,
            };
            let merger = Merger::new(vec![Source::run(run).without(dead)]);
            let standing = Box::pin(write_merged(merger, target, order, None)).await?;
            manifest.runs.extend(standing);
        }
        Ok(manifest)
    }
}
