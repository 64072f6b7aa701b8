//! The events of a batch, merged slice by slice.

pub(crate) mod dispatch;
pub(crate) mod history;
pub(crate) mod hot_keys;
pub(crate) mod key_changes;
mod lanes;
pub(crate) mod lookup;
pub(crate) mod merged;
pub(crate) mod part;
pub(crate) mod plan;
pub(crate) mod slice;
pub(crate) mod snapshot;
pub(crate) mod writing;

use std::sync::Arc;

use arrow::array::RecordBatch;
use tidegate_change::Result;
use tokio::task::JoinSet;

use crate::events::backlog::{Backlog, Cursor, Waiting};
use crate::events::bucket_set::BucketSet;
use crate::events::event_part::EventPart;
use crate::events::partition::{Cut, Slice, one_slice, slice_by_bucket};
use crate::merge::merged::Merged;
use crate::merge::part::MergePart;
use crate::merge::plan::{BatchTable, MergePlan, Numbers};
use crate::merge::slice::{Matches, SliceMeans, Sliced};
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::read::ReadPart;
use crate::resources::limits::Limits;
use crate::resources::observer::{Progressing, WHOLE_SHARE};
use crate::resources::spill::SpillDirectory;
use crate::resources::threads::{at_once, died};
use crate::work::PhaseMeans;

/// Events of a slice at least: below, threads cost more than they save.
const SLICE_EVENTS_MIN: u64 = 4_000;
/// Events below which the slices of a batch are written to one file.
const FILE_EVENTS_MIN: u64 = 50_000;

/// The events of some buckets, on the node that merges them.
#[derive(Debug)]
pub struct MergeIntake {
    table: BatchTable,
    means: SliceMeans,
    limits: Limits,
    directory: Arc<SpillDirectory>,
    progressing: Arc<Progressing>,
    backlog: Backlog,
    numbers: Numbers,
    events: u64,
}

impl MergeIntake {
    /// No events yet.
    ///
    /// # Errors
    /// `CORRUPT` when the plan contradicts the table.
    pub fn new(table: &BatchTable, plan: &MergePlan, means: &PhaseMeans) -> Result<Self> {
        let view = &table.view;
        let directory = SpillDirectory::new(&means.limits, view.attempt);
        let mut backlog = Backlog::new(&view.layout, &means.limits, &directory);
        backlog.settle(&plan.settled.carried)?;
        let numbers = Numbers::new(view, plan)?;
        Ok(Self {
            means: SliceMeans::new(view, &numbers, &means.limits)?,
            limits: means.limits.clone(),
            progressing: Progressing::new(means.observer.clone(), None),
            table: table.clone(),
            directory,
            backlog,
            numbers,
            events: plan.settled.counts.events,
        })
    }

    /// Takes events of a reader on another node.
    ///
    /// # Errors
    /// `STORAGE_FULL` or what else the disk says; `RESOURCE_EXHAUSTED` when memory is exceeded and the node
    /// may not spill; `CORRUPT` when they are no events of the plan's layout.
    pub fn take(&mut self, events: &RecordBatch) -> Result<()> {
        self.backlog.take_batch(events)
    }

    /// Takes all events of a reader of this process as they are.
    ///
    /// # Errors
    /// As [`Self::take`].
    pub fn take_part(&mut self, part: ReadPart) -> Result<()> {
        let Some(mut own) = part.backlog else {
            return Ok(());
        };
        if self.backlog.events() > 0 {
            let (mut at, all) = (Cursor::default(), BucketSet::all());
            while let Some(events) = own.next_batch(&mut at, &all)? {
                self.take(&events)?;
            }
            return Ok(());
        }
        own.settle(self.backlog.carried())?;
        self.backlog = own;
        Ok(())
    }

    /// Takes the rows of a snapshot that were dropped while it was read.
    pub(crate) fn take_matches(&mut self, matches: Matches) {
        self.means.matches = Arc::new(matches);
    }

    /// Merges all events with the table.
    ///
    /// # Errors
    /// Failures of storage; faults of the rules.
    pub async fn merge(mut self) -> Result<MergePart> {
        let mut merged = Merged::new(&self.limits, &self.directory)?;
        self.means.matches.add_to(&mut merged.output)?;
        self.progressing
            .begin_merging(self.events, self.table.view.resolved.spec.buckets.count());
        let count = self.backlog.events();
        let bytes_max = self.limits.slice_bytes(at_once());
        let carried = Box::pin(key_changes::carry(
            &self.means,
            &mut self.backlog,
            bytes_max,
        ))
        .await?;
        carried.report.journal.note_written(&mut merged.output);
        (merged.key_changes, merged.unresolved) = (carried.report, carried.unresolved);
        if !carried.revisions.is_empty() {
            self.means.revise(&self.numbers, carried.revisions)?;
        }
        let means = |files| SliceMeans {
            files: Arc::new(files),
            ..self.means.clone()
        };
        let merging = Merging {
            means: means(OpenFiles::within(&self.limits)),
            alone: means(OpenFiles::default()),
            limits: &self.limits,
            progressing: &self.progressing,
        };
        merging.run(self.backlog, count, &mut merged).await?;
        Ok(MergePart::new(self.table, merged, self.means.rules.feed()))
    }
}

/// What merging works with.
#[derive(Debug)]
struct Merging<'a> {
    /// Where several slices follow each other.
    means: SliceMeans,
    /// For the few slices of a batch in memory, whose files take no more rows.
    alone: SliceMeans,
    limits: &'a Limits,
    progressing: &'a Progressing,
}

impl Merging<'_> {
    async fn run(self, backlog: Backlog, count: u64, merged: &mut Merged) -> Result<()> {
        let threads = at_once();
        match backlog.finish()? {
            Waiting::Held(parts) => {
                let slices = self.cut(parts, count, threads)?;
                match count < FILE_EVENTS_MIN && slices.len() > 1 && self.means.writes_separately()
                {
                    true => self.run_together(slices, merged).await?,
                    false => self.run_slices(slices, merged).await?,
                }
            }
            Waiting::Ranges(queue) => self.run_lanes(queue, merged).await?,
        }
        let mut rest = Output::default();
        rest.take_files(self.means.files.finish().await?)?;
        merged.output.take(rest).await?;
        self.progressing.merged(WHOLE_SHARE);
        Ok(())
    }

    fn buckets(&self) -> u32 {
        self.means.table.resolved.spec.buckets.count()
    }

    fn cut(&self, parts: Vec<EventPart>, count: u64, threads: usize) -> Result<Vec<Slice>> {
        let (layout, buckets) = (&self.means.table.layout, self.buckets());
        if count == 0 {
            return Ok(Vec::new());
        }
        let most = usize::try_from(count / SLICE_EVENTS_MIN).unwrap_or(usize::MAX);
        let slices = threads.min(buckets as usize).min(most);
        // The keys of a slice lie all over the index: each would ask the store for most of it.
        let asks = count < FILE_EVENTS_MIN && self.means.table.index.asks_for_ranges();
        if slices < 2 || asks {
            return Ok(vec![one_slice(&parts, layout)?]);
        }
        slice_by_bucket(&parts, layout, Cut { buckets, slices })
    }

    /// Runs slices in memory, in parallel where the runtime has threads; results come in their order.
    async fn run_slices(&self, slices: Vec<Slice>, merged: &mut Merged) -> Result<()> {
        let share = WHOLE_SHARE / (slices.len() as u64).max(1);
        let stored_bytes = self.limits.stored_bytes(at_once());
        if slices.len() == 1 {
            for slice in slices {
                let done = dispatch::run(&self.alone, slice, stored_bytes).await?;
                self.take(done, merged).await?;
            }
            return Ok(());
        }
        let mut tasks = JoinSet::new();
        for (number, slice) in slices.into_iter().enumerate() {
            let means = self.alone.clone();
            tasks.spawn(async move {
                let done = dispatch::run(&means, slice, stored_bytes).await;
                (number, done)
            });
        }
        for done in self.in_order(tasks, share).await? {
            self.take(done, merged).await?;
        }
        Ok(())
    }

    /// Merges slices at once, and writes what they come to as one.
    async fn run_together(&self, slices: Vec<Slice>, merged: &mut Merged) -> Result<()> {
        let stored_bytes = self.limits.stored_bytes(at_once());
        let mut tasks = JoinSet::new();
        for (number, slice) in slices.into_iter().enumerate() {
            let means = self.alone.clone();
            tasks.spawn(async move {
                let done = slice::merge_slice(&means, slice, stored_bytes).await;
                (number, done)
            });
        }
        let (mut whole, mut cut) = (Vec::new(), Vec::new());
        // Their share is told when all is written.
        for done in self.in_order(tasks, 0).await? {
            match done {
                Sliced::Merged(own) => whole.push(*own),
                Sliced::Cut(parts) => cut.push(parts),
            }
        }
        if !whole.is_empty() {
            merged
                .take(slice::write_together(&self.alone, whole).await?)
                .await?;
        }
        for parts in cut {
            self.take(Sliced::Cut(parts), merged).await?;
        }
        Ok(())
    }

    /// Takes what became of a slice; one that was cut is merged first, a few parts at a time.
    async fn take(&self, done: Sliced, merged: &mut Merged) -> Result<()> {
        let parts = match done {
            Sliced::Merged(output) => return merged.take(*output).await,
            Sliced::Cut(parts) => parts,
        };
        let mut parts = parts.into_iter().enumerate();
        loop {
            let mut tasks = JoinSet::new();
            for (number, part) in parts.by_ref().take(at_once()) {
                let means = self.means.clone();
                tasks.spawn(async move { (number, history::merge_whole(&means, part).await) });
            }
            if tasks.is_empty() {
                return Ok(());
            }
            // Others tell its share.
            for output in self.in_order(tasks, 0).await? {
                merged.take(output).await?;
            }
        }
    }

    /// What the tasks come to, by their numbers.
    async fn in_order<T: Send + 'static>(
        &self,
        mut tasks: JoinSet<(usize, Result<T>)>,
        share: u64,
    ) -> Result<Vec<T>> {
        let gathered = self.gather(&mut tasks, share).await;
        // Nothing of a failed attempt goes on: what it wrote is removed next.
        tasks.shutdown().await;
        let mut done = gathered?;
        done.sort_by_key(|(number, _)| *number);
        Ok(done.into_iter().map(|(_, own)| own).collect())
    }

    async fn gather<T: Send + 'static>(
        &self,
        tasks: &mut JoinSet<(usize, Result<T>)>,
        share: u64,
    ) -> Result<Vec<(usize, T)>> {
        let mut done = Vec::with_capacity(tasks.len());
        while let Some(joined) = tasks.join_next().await {
            let (number, result) = joined.map_err(died)?;
            done.push((number, result?));
            self.progressing.merged(share);
        }
        Ok(done)
    }
}
