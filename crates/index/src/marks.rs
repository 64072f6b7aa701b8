//! Ages of changes that are committed long after they were read.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::mutants::{Mutant, is_on};

use crate::locate::Index;
use crate::manifest::{IndexManifest, MergedRuns, RunDescriptor};

/// The marks on the indexes of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Marks(Arc<Mutex<Vec<String>>>);

/// The newest run that a job knew. While this value lives, commits merge neither it nor older runs with newer ones:
/// a run of the job can still take its place between the two.
#[derive(Debug)]
pub struct Mark {
    path: String,
    marks: Marks,
}

impl Marks {
    fn paths(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of oldest runs that stay apart from newer ones.
    pub(crate) fn kept_in(&self, manifest: &IndexManifest) -> usize {
        let paths = self.paths();
        let is_marked = |run: &RunDescriptor| paths.contains(&run.path);
        let newest = manifest.runs.iter().rposition(is_marked);
        newest.map_or(0, |newest| newest + 1)
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let mut paths = self.marks.paths();
        if let Some(own) = paths.iter().position(|path| *path == self.path) {
            paths.swap_remove(own);
        }
    }
}

#[cfg(test)]
impl Mark {
    pub(crate) fn at(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            marks: Marks::default(),
        }
    }
}

impl Index {
    /// Marks the newest run; None where there is no run.
    #[must_use]
    pub fn mark(&self) -> Option<Mark> {
        let marks = self.marks().clone();
        let path = self.manifest().runs.last()?.path.clone();
        marks.paths().push(path.clone());
        Some(Mark { path, marks })
    }
}

impl IndexManifest {
    /// This index with runs that are as old as a mark, so that newer runs override them. None if the marked run is
    /// gone, unless it is among `merged`.
    #[must_use]
    pub fn with_runs_at(
        &self,
        mark: &Mark,
        merged: &[MergedRuns],
        runs: &[RunDescriptor],
    ) -> Option<Self> {
        let place = |path: &str| self.runs.iter().position(|run| run.path == path);
        let is_marked = |run: &RunDescriptor| run.path == mark.path;
        let merged = merged.iter().find(|own| own.replaced.iter().any(is_marked));
        let marked = place(&mark.path).or_else(|| place(&merged?.runs.last()?.path))?;
        let place = match is_on(Mutant::LateRunIsNewest) {
            true => self.runs.len(),
            false => marked + 1,
        };
        let mut manifest = self.clone();
        manifest.runs.splice(place..place, runs.iter().cloned());
        Some(manifest)
    }
}
