//! One merge task: all events of a batch at once, or consecutive key ranges that share their files.

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_change::key::KeySpan;

use super::merged::Merged;
use super::part::MergePart;
use super::plan::{BatchTable, MergePlan, Numbers};
use super::slice::SliceMeans;
use super::slices::Merging;
use super::writing::open_files::OpenFiles;
use super::writing::slice_output::Output;
use super::{key_changes, lanes};
use crate::events::backlog::Backlog;
use crate::read::matches::Matches;
use crate::resources::observer::Progressing;
use crate::resources::spill::SpillDirectory;
use crate::work::PhaseMeans;

/// A merge in progress.
#[derive(Debug)]
pub(crate) struct Merger {
    table: BatchTable,
    means: SliceMeans,
    numbers: Numbers,
    carried: Vec<bool>,
    directory: Arc<SpillDirectory>,
    progressing: Arc<Progressing>,
    merged: Merged,
    /// The files that consecutive key ranges share.
    files: Arc<OpenFiles>,
}

impl Merger {
    /// # Errors
    /// `CORRUPT` when the plan contradicts the table.
    pub(crate) fn new(table: &BatchTable, plan: &MergePlan, means: &PhaseMeans) -> Result<Self> {
        let (view, limits) = (&table.view, &means.limits);
        let directory = SpillDirectory::new(limits, view.attempt);
        let numbers = Numbers::new(view, plan)?;
        let progressing = Progressing::new(means.observer.clone(), None);
        progressing.begin_merging(
            plan.settled.counts.events,
            view.resolved.spec.buckets.count(),
        );
        Ok(Self {
            means: SliceMeans::new(view, &numbers, limits)?,
            merged: Merged::new(limits, &directory)?,
            files: Arc::new(OpenFiles::sorted(limits, 1)),
            carried: plan.settled.carried.clone(),
            table: table.clone(),
            directory,
            progressing,
            numbers,
        })
    }

    pub(crate) fn means(&self) -> &SliceMeans {
        &self.means
    }

    /// An empty backlog for the events of a key range.
    ///
    /// # Errors
    /// `INTERNAL` if the plan has another layout than the table.
    pub(crate) fn backlog(&self) -> Result<Backlog> {
        let mut backlog =
            Backlog::new(&self.table.view.layout, &self.means.limits, &self.directory);
        backlog.settle(&self.carried)?;
        Ok(backlog)
    }

    /// Merges all events of the batch, on all threads. `matches` are the rows of a snapshot that were left out.
    ///
    /// # Errors
    /// Failures of storage; faults of the rules.
    pub(crate) async fn merge_all(
        &mut self,
        mut backlog: Backlog,
        matches: Arc<Matches>,
    ) -> Result<()> {
        backlog.settle(&self.carried)?;
        let count = backlog.events();
        let means = self.prepare(&mut backlog, matches, 0).await?;
        let with = |files| SliceMeans {
            files: Arc::new(files),
            ..means.clone()
        };
        let merging = Merging {
            means: with(OpenFiles::within(&means.limits)),
            alone: with(OpenFiles::default()),
            limits: &means.limits,
            progressing: &self.progressing,
        };
        merging.run(backlog, count, &mut self.merged).await
    }

    /// Merges the next key range of a batch with so many deletes. With `is_shard`, the task's index run will span its keys.
    ///
    /// # Errors
    /// As [`Self::merge_all`].
    pub(crate) async fn merge_range(
        &mut self,
        (mut backlog, matches): (Backlog, Arc<Matches>),
        batch_deletes: u64,
        is_shard: bool,
    ) -> Result<()> {
        let mut means = self.prepare(&mut backlog, matches, batch_deletes).await?;
        means.files = Arc::clone(&self.files);
        if is_shard {
            let output = &mut self.merged.output;
            backlog.visit(|part| KeySpan::of(&part.keys).map(|keys| output.cover(keys)))?;
        }
        lanes::run_range(means, backlog, &mut self.merged).await
    }

    /// Reports that one more share of the task is merged.
    pub(crate) fn report(&self, share: u64) {
        self.progressing.merged(share);
    }

    /// Closes the files.
    ///
    /// # Errors
    /// Failures of storage.
    pub(crate) async fn finish(mut self) -> Result<MergePart> {
        let mut rest = Output::default();
        rest.take_files(self.files.finish().await?)?;
        self.merged.output.take(rest).await?;
        Ok(MergePart {
            wants_feed: self.means.rules.feed(),
            table: self.table,
            merged: self.merged,
        })
    }

    /// Counts the matches and fills in the key changes. Returns the means for these events.
    async fn prepare(
        &mut self,
        backlog: &mut Backlog,
        matches: Arc<Matches>,
        batch_deletes: u64,
    ) -> Result<SliceMeans> {
        let merged = &mut self.merged;
        for (path, rows) in matches.by_file() {
            merged.output.counters.unchanged += rows.len() as u64;
            merged.output.seen.add(path, rows)?;
        }
        let mut means = SliceMeans {
            matches,
            ..self.means.clone()
        };
        let bytes_max = means.limits.slice_bytes(means.limits.at_once());
        let carry = key_changes::carry(
            &means,
            backlog,
            bytes_max,
            batch_deletes,
            &mut merged.departures,
        );
        let carried = Box::pin(carry).await?;
        merged.key_changes.add(carried.report);
        merged.unresolved += carried.unresolved;
        if !carried.revisions.is_empty() {
            means.revise(&self.numbers, carried.revisions)?;
        }
        Ok(means)
    }
}
