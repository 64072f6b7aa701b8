//! Ages of changes that are committed long after they were read.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::key::KeySpan;
use tidegate_change::mutants::{Mutant, is_on};

use crate::edits::IndexEdit;
use crate::locate::Index;
use crate::manifest::{IndexManifest, RunDescriptor};

/// The marks on the indexes of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks(Arc<Mutex<Vec<Arc<MarkedRuns>>>>);

/// The runs that a job knew. While this value lives, commits do not merge them with newer ones, so the runs of the job
/// can still take their place between the two.
#[derive(Debug)]
pub struct Mark {
    known: Arc<MarkedRuns>,
    marks: Marks,
}

#[derive(Debug)]
struct MarkedRuns {
    runs: Vec<RunDescriptor>,
    paths: HashSet<String>,
    is_reserved: AtomicBool,
}

impl Marks {
    fn all(&self) -> MutexGuard<'_, Vec<Arc<MarkedRuns>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the runs of a manifest, if it has any.
    pub(crate) fn add(&self, manifest: &IndexManifest) -> Option<Mark> {
        if manifest.runs.is_empty() {
            return None;
        }
        let known = Arc::new(MarkedRuns {
            runs: manifest.runs.clone(),
            paths: manifest.runs.iter().map(|run| run.path.clone()).collect(),
            is_reserved: AtomicBool::new(false),
        });
        self.all().push(Arc::clone(&known));
        Some(Mark {
            known,
            marks: self.clone(),
        })
    }

    /// The number of a range's oldest runs that stay apart from newer ones.
    pub(crate) fn kept_in(&self, runs: &[&RunDescriptor]) -> usize {
        let all = self.all();
        let is_marked = |run: &&RunDescriptor| all.iter().any(|mark| mark.has(run));
        runs.iter().rposition(is_marked).map_or(0, |at| at + 1)
    }
}

impl MarkedRuns {
    fn has(&self, run: &RunDescriptor) -> bool {
        self.paths.contains(&run.path)
    }
}

impl Mark {
    /// Declares that the job merges marked runs. An earlier job then puts no run among them, which would void the merge.
    pub fn reserve(&self) {
        self.known.is_reserved.store(true, Ordering::Relaxed);
    }

    /// Whether another job has reserved one of these runs.
    fn is_under_reservation(&self, newer: &[RunDescriptor]) -> bool {
        self.marks.all().iter().any(|mark| {
            mark.is_reserved.load(Ordering::Relaxed) && newer.iter().any(|run| mark.has(run))
        })
    }

    /// The spans of the marked runs that may have been merged with newer ones. That is ruled out while a later marked
    /// run that overlaps them is left, because no merge passes such a run.
    fn lost_spans(&self, older: &[RunDescriptor]) -> Vec<KeySpan> {
        let present: HashSet<&str> = older.iter().map(|run| run.path.as_str()).collect();
        let mut left: Vec<KeySpan> = Vec::new();
        let mut lost = Vec::new();
        for run in self.known.runs.iter().rev() {
            if present.contains(run.path.as_str()) {
                left.push(run.span());
            } else if !left.iter().any(|span| run.may_overlap(span)) {
                lost.push(run.span());
            }
        }
        lost
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let mut all = self.marks.all();
        all.retain(|mark| !Arc::ptr_eq(mark, &self.known));
    }
}

impl Index {
    /// Marks all runs; None where there is no run.
    #[must_use]
    pub fn mark(&self) -> Option<Mark> {
        self.marks().add(self.manifest())
    }

    /// This index with the runs of a job at the age of its mark, so that newer runs override them. Also returns the runs
    /// that have no such place any more, which need [`Self::with_standing_moves`].
    #[must_use]
    pub fn with_moves(&self, mark: &Mark, edit: &IndexEdit) -> (IndexManifest, Vec<RunDescriptor>) {
        let runs = &self.manifest().runs;
        let newest = runs.iter().rposition(|run| mark.known.has(run));
        let (older, newer) = runs.split_at(newest.map_or(0, |at| at + 1));
        let is_open = newest.is_some() && !mark.is_under_reservation(newer);
        let lost = mark.lost_spans(older);
        let has_place =
            |run: &RunDescriptor| is_open && !lost.iter().any(|span| run.may_overlap(span));
        let (mut placed, mut unplaced): (Vec<_>, Vec<_>) =
            edit.added.iter().cloned().partition(has_place);
        // Shards in key order form a layer.
        placed.sort_by_key(|run| run.keys.map(|keys| (keys.first, keys.last)));
        let place = if is_on(Mutant::LateRunIsNewest) {
            runs.len()
        } else {
            older.len()
        };
        let mut manifest = self.manifest().clone();
        manifest.runs.splice(place..place, placed);
        for merged in &edit.merged {
            match manifest.with_merged(merged) {
                Some(next) => manifest = next,
                None => unplaced.extend(merged.runs.iter().cloned()),
            }
        }
        (manifest, unplaced)
    }
}
