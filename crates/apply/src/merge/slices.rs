//! Merges all events of a batch in one process: a few slices at once, or in `lanes` if there are many.

use tidegate_change::Result;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::merged::Merged;
use super::slice::{self, SliceMeans, Sliced};
use super::writing::slice_output::Output;
use super::{dispatch, lanes};
use crate::events::backlog::{Backlog, Waiting};
use crate::events::event_part::EventPart;
use crate::events::partition::{Cut, Slice, one_slice, slice_by_bucket};
use crate::resources::limits::Limits;
use crate::resources::observer::{Progressing, WHOLE_SHARE};
use crate::resources::threads::died;

/// Events of a slice at least: below, threads cost more than they save.
const SLICE_EVENTS_MIN: u64 = 4_000;
/// Events below which the slices of a batch are written to one file.
const FILE_EVENTS_MIN: u64 = 50_000;

/// What merging works with.
#[derive(Debug)]
pub(super) struct Merging<'a> {
    /// Where several slices follow each other.
    pub means: SliceMeans,
    /// For the few slices of a batch in memory, whose files take no more rows.
    pub alone: SliceMeans,
    pub limits: &'a Limits,
    pub progressing: &'a Progressing,
}

impl Merging<'_> {
    pub(super) async fn run(self, backlog: Backlog, count: u64, merged: &mut Merged) -> Result<()> {
        let threads = self.limits.at_once();
        let writers = backlog.writers(threads);
        match backlog.finish()? {
            Waiting::Held(parts) => {
                let can_join = self.means.writes_separately();
                let slices = self.cut(parts, count, if can_join { threads } else { writers })?;
                let has_small_files = count < FILE_EVENTS_MIN || slices.len() > writers;
                if can_join && has_small_files && slices.len() > 1 {
                    self.run_together(slices, merged).await?;
                } else {
                    self.run_slices(slices, merged).await?;
                }
            }
            Waiting::Ranges(queue) => {
                lanes::run(&self.means, queue, writers, merged, self.progressing).await?;
            }
        }
        let mut rest = Output::default();
        rest.take_files(self.means.files.finish(&self.means.table).await?)?;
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
        let stored_bytes = self.limits.stored_bytes(self.limits.at_once());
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
            tasks.spawn(
                async move {
                    let done = dispatch::run(&means, slice, stored_bytes).await;
                    (number, done)
                }
                .in_current_span(),
            );
        }
        for done in self.in_order(tasks, share).await? {
            self.take(done, merged).await?;
        }
        Ok(())
    }

    /// Merges slices at once, and writes what they come to as one.
    async fn run_together(&self, slices: Vec<Slice>, merged: &mut Merged) -> Result<()> {
        let stored_bytes = self.limits.stored_bytes(self.limits.at_once());
        let mut tasks = JoinSet::new();
        for (number, slice) in slices.into_iter().enumerate() {
            let means = self.alone.clone();
            tasks.spawn(
                async move {
                    let done = slice::merge_slice(&means, slice, stored_bytes).await;
                    (number, done)
                }
                .in_current_span(),
            );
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
        let stored_bytes = self.limits.stored_bytes(self.limits.at_once());
        let mut parts = parts.into_iter().enumerate();
        loop {
            let mut tasks = JoinSet::new();
            for (number, part) in parts.by_ref().take(self.limits.at_once()) {
                let means = self.means.clone();
                tasks.spawn(
                    async move { (number, dispatch::run(&means, part, stored_bytes).await) }
                        .in_current_span(),
                );
            }
            if tasks.is_empty() {
                return Ok(());
            }
            // Others tell its share.
            for done in self.in_order(tasks, 0).await? {
                Box::pin(self.take(done, merged)).await?;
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
