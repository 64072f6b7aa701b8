//! One merge task: all events of a batch at once, or consecutive key ranges that share their files.
//!
//! A load is a large range of sorted upserts for new keys. It fills one file at a time, and its index entries become
//! shards, so that the next range needs no lookup and no merge of the index.

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_index::RangeTarget;

use super::key_changes::journal::Journal;
use super::merged::Merged;
use super::part::MergePart;
use super::plan::{BatchTable, MergePlan, Numbers};
use super::slice::SliceMeans;
use super::slices::Merging;
use super::writing::open_files::OpenFiles;
use super::writing::slice_output::Output;
use super::{key_changes, lanes, undated};
use crate::events::backlog::Backlog;
use crate::read::matches::Matches;
use crate::resources::observer::{Progressing, WHOLE_SHARE};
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
    /// Events that were merged as a load.
    loaded: u64,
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
            loaded: 0,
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

    /// Merges all remaining events of the batch. `matches` are the rows of a snapshot that were left out.
    ///
    /// # Errors
    /// Failures of storage; faults of the rules.
    pub(crate) async fn merge_all(
        &mut self,
        mut backlog: Backlog,
        matches: Arc<Matches>,
    ) -> Result<()> {
        let is_large = self.has_loaded() || backlog.is_large();
        let is_load = is_large && matches.files.is_empty() && self.is_load(&backlog)?;
        if is_load {
            Box::pin(self.load(backlog)).await?;
            self.report(WHOLE_SHARE);
            return Box::pin(self.end_load()).await;
        }
        Box::pin(self.end_load()).await?;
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
        if is_shard && !self.table.view.ranges.is_divided() {
            self.merged.output.cover(backlog.span()?);
        }
        let is_load = self.is_load(&backlog)?;
        lanes::run_range(means, backlog, is_load, &mut self.merged).await
    }

    /// Ends the task's shard if it could be a key range, so that a large load gets boundaries without a rebuild.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn end_full_shard(&mut self) -> Result<()> {
        if self.merged.output.index_changes() >= RangeTarget::KEYS_PER_RANGE {
            self.merged.output.write_shard(&self.table.view).await?;
        }
        Ok(())
    }

    /// Writes files as a small batch does: concurrently, and each in one piece. No key range may have been merged yet.
    pub(crate) fn write_small_files(&mut self) {
        self.files = Arc::new(OpenFiles::sorted_and_small());
    }

    /// Whether these events may be passed to [`Self::load`].
    ///
    /// # Errors
    /// `CORRUPT` if the table's journal is invalid.
    pub(crate) fn is_load(&self, backlog: &Backlog) -> Result<bool> {
        let table = &self.table.view;
        if !backlog.has_only_sorted_upserts() || table.resolved.spec.keys.is_empty() {
            return Ok(false);
        }
        // An earlier key change may link keys of different ranges.
        let journal = Journal::of(&table.snapshot)?;
        if !journal.files.is_empty() || !journal.watched.is_empty() {
            return Ok(false);
        }
        let index = table.index.manifest();
        Ok(index.runs.is_empty()
            || backlog
                .span()?
                .is_none_or(|span| index.is_nearly_empty_in(&span)))
    }

    /// Merges the next key range of a load.
    ///
    /// # Errors
    /// As [`Self::merge_all`].
    pub(crate) async fn load(&mut self, mut backlog: Backlog) -> Result<()> {
        let index = self.table.view.index.manifest();
        let is_shard = self.table.view.index.has_room_for_runs();
        if is_shard && self.merged.output.index_changes() >= index.next_shard_entries(self.loaded) {
            self.merged.output.write_shard(&self.table.view).await?;
        }
        backlog.settle(&self.carried)?;
        self.loaded += backlog.events();
        Box::pin(self.merge_range((backlog, Arc::default()), 0, is_shard)).await
    }

    pub(crate) fn has_loaded(&self) -> bool {
        self.loaded > 0
    }

    /// Closes the last shard and the files of a load, because later keys may be outside their range.
    async fn end_load(&mut self) -> Result<()> {
        let table = &self.table.view;
        if self.has_loaded() && table.index.has_room_for_runs() {
            self.merged.output.write_shard(table).await?;
        }
        self.close_files().await
    }

    /// Deletes all that it has written.
    ///
    /// # Errors
    /// Storage failures.
    pub(crate) async fn discard(mut self) -> Result<()> {
        tracing::debug!(
            events = self.loaded,
            "later events contradict a load; reading it again"
        );
        let files = self.merged.output.files();
        let mut paths = files.written;
        paths.extend(files.runs.into_iter().map(|run| run.path));
        for path in paths {
            self.table.view.root.delete(&path).await?;
        }
        Ok(())
    }

    /// Continues the load that a read task began, and reports its progress from now on.
    pub(crate) fn resume(self, begun: Self) -> Self {
        Self {
            progressing: self.progressing,
            ..begun
        }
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
        self.close_files().await?;
        Ok(MergePart {
            wants_feed: self.means.rules.feed(),
            table: self.table,
            merged: self.merged,
        })
    }

    async fn close_files(&mut self) -> Result<()> {
        let mut rest = Output::default();
        rest.take_files(self.files.finish(&self.table.view).await?)?;
        self.merged.output.take(rest).await
    }

    /// Counts the matches, dates the undated deletes and fills in the key changes. Returns the means for these events.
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
        Box::pin(undated::date_deletes(&means.table, backlog)).await?;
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
