//! A run that is written before it is known which of its entries a commit may hold.

use std::collections::HashMap;
use std::sync::Arc;

use tidegate_change::Result;

use crate::entry::{FileRef, RawEntry};
use crate::locate::Index;
use crate::manifest::{RunDescriptor, RunNames};
use crate::merge::{Merger, Source};
use crate::run::Run;
use crate::writer::{Order, RunWriter, entries_of, write_merged};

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

/// The dead rows of a run's files, by the codes of the run.
#[derive(Debug)]
pub(crate) struct DeadEntries(Vec<Vec<u64>>);

impl DeadEntries {
    fn new(files: &[FileRef], dead: &DeadPlaces) -> Self {
        let words = |file: &FileRef| dead.files.get(file).cloned().unwrap_or_default();
        Self(files.iter().map(words).collect())
    }

    pub(crate) fn contains(&self, entry: &RawEntry) -> bool {
        let file = entry.code.checked_sub(1);
        let words = file.and_then(|file| self.0.get(usize::try_from(file).ok()?));
        let word = usize::try_from(entry.row / WORD_BITS).ok();
        words
            .and_then(|words| words.get(word?))
            .is_some_and(|bits| bits & (1 << (entry.row % WORD_BITS)) != 0)
    }
}

/// Runs that stand for changes of a commit, without those whose rows died since they were written.
#[derive(Debug)]
pub(crate) struct Prepared {
    descriptors: Vec<RunDescriptor>,
    runs: Vec<Arc<Run>>,
    dead: DeadPlaces,
}

impl Prepared {
    /// Entries of the runs; some of them may be dead.
    pub(crate) fn len(&self) -> usize {
        let entries: u64 = self.descriptors.iter().map(|run| run.entries).sum();
        usize::try_from(entries).unwrap_or(usize::MAX)
    }

    /// The runs themselves, if a commit may name them as they are.
    pub(crate) fn whole(&self) -> Option<&[RunDescriptor]> {
        self.dead.is_empty().then_some(&self.descriptors)
    }

    pub(crate) fn sources(&self) -> Vec<Source> {
        let source = |run: &Arc<Run>| {
            Source::run(Arc::clone(run)).without(DeadEntries::new(run.files(), &self.dead))
        };
        self.runs.iter().map(source).collect()
    }
}

impl Index {
    /// Writes changes as a run that no manifest names yet; None where there is no change.
    ///
    /// # Errors
    /// What the store says; `INTERNAL` when two changes are of one key.
    pub async fn prepare(
        &self,
        changes: RunWriter,
        names: &mut RunNames,
    ) -> Result<Option<RunDescriptor>> {
        if changes.is_empty() {
            return Ok(None);
        }
        let order = Order {
            path: names.next_path(),
            keys: changes.keys(),
            level: 0,
            entries_max: entries_of(&changes),
            is_oldest: match changes.keys() {
                Some(span) => self.manifest().entries_near(&span) == 0,
                None => self.manifest().runs.is_empty(),
            },
            inline_bytes_max: 0,
        };
        let merger = Merger::new(changes.into_sources().await?);
        write_merged(merger, self.target(), order, None).await
    }

    /// The changes of prepared runs, except those that place a key in a dead row.
    ///
    /// # Errors
    /// `CORRUPT` when a run's bytes are not what was written; storage failures.
    pub async fn changes_of(
        &self,
        descriptors: Vec<RunDescriptor>,
        dead: DeadPlaces,
    ) -> Result<RunWriter> {
        let target = self.target();
        let mut runs = Vec::with_capacity(descriptors.len());
        for run in &descriptors {
            runs.push(Arc::new(Run::open(&target.store, &target.root, run).await?));
        }
        Ok(RunWriter::of_prepared(Prepared {
            descriptors,
            runs,
            dead,
        }))
    }
}
