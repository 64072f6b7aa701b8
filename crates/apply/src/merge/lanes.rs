//! Merges a large batch in lanes. Each lane takes one key range, in order, and writes its own sorted files.
//!
//! A slice therefore meets only the stored pages of its own keys, if the table is clustered.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_change::Result;
use tokio::task::JoinSet;

use super::merged::Merged;
use super::{Merging, dispatch, hot_keys};
use crate::events::partition::{Slice, one_slice};
use crate::events::ranges::queue::{Next, SliceQueue};
use crate::merge::history;
use crate::merge::slice::{SliceMeans, SliceOutput, Sliced};
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::resources::observer::WHOLE_SHARE;
use crate::resources::threads::{at_once, died, start};

/// The slice size for an empty table. Without lookups to share, larger slices would only miss the CPU's cache.
const LOAD_SLICE_BYTES: usize = 4 << 20;
/// The slice size where lookups are cheap. With its stored rows and change feed, a slice takes up to eight times as much.
const LOCAL_SLICE_BYTES: usize = 16 << 20;

struct Lane {
    means: SliceMeans,
    queue: SliceQueue,
    /// The rest of a slice whose stored rows did not fit in memory.
    cut: VecDeque<Slice>,
    is_first_slice: bool,
    slice_bytes: usize,
    stored_bytes: usize,
}

/// A lane after one slice.
enum Step {
    Merged {
        lane: Box<Lane>,
        rows_taken: usize,
        output: Option<Box<SliceOutput>>,
    },
    /// It had no more events, and closed its files.
    Ended(Box<Output>),
}

impl Lane {
    async fn step(mut self: Box<Self>) -> Result<Step> {
        let before = self.queue.rows;
        let Some(done) = self.merge_next().await? else {
            let mut output = Output::default();
            output.take_files(self.means.files.finish().await?)?;
            return Ok(Step::Ended(Box::new(output)));
        };
        let output = match done {
            Sliced::Merged(mut own) => {
                own.output.write_certain_feed(&self.means.table).await?;
                Some(own)
            }
            Sliced::Cut(slices) => {
                self.cut.extend(slices);
                None
            }
        };
        Ok(Step::Merged {
            rows_taken: before - self.queue.rows,
            lane: self,
            output,
        })
    }

    /// The size up to which small key ranges are merged as one slice.
    fn joined_bytes(&self) -> usize {
        let table = &self.means.table;
        // Only a lookup shows whether the index is local.
        let is_remote = !self.is_first_slice && table.index.asks_for_ranges();
        if table.index.manifest().runs.is_empty() {
            LOAD_SLICE_BYTES
        } else if is_remote || !table.resolved.spec.partition_by.is_empty() {
            // Each slice downloads most of the index, or visits every partition.
            self.slice_bytes
        } else {
            LOCAL_SLICE_BYTES
        }
    }

    async fn merge_next(&mut self) -> Result<Option<Sliced>> {
        let whole = |output| Some(Sliced::Merged(Box::new(output)));
        if let Some(slice) = self.cut.pop_front() {
            return history::merge_whole(&self.means, slice).await.map(whole);
        }
        let joined_bytes = self.joined_bytes().min(self.slice_bytes);
        self.is_first_slice = false;
        match self.queue.next(joined_bytes, self.slice_bytes)? {
            None => Ok(None),
            Some(Next::Slice(parts)) => {
                let slice = one_slice(&parts, &self.means.table.layout)?;
                drop(parts);
                let run = dispatch::run(&self.means, slice, self.stored_bytes);
                run.await.map(Some)
            }
            Some(Next::HotKey(batches)) => {
                let reader = Arc::clone(&self.queue.reader);
                let run = hot_keys::run(&self.means, reader, batches, self.slice_bytes);
                run.await.map(whole)
            }
        }
    }
}

impl Merging<'_> {
    pub(super) async fn run_lanes(&self, queue: SliceQueue, merged: &mut Merged) -> Result<()> {
        let rows = queue.rows;
        // The last run of events stays in memory, and has the rest of the share.
        let slice_bytes = self.limits.slice_bytes(at_once()) / 4 * 3;
        let queues = queue.into_lanes(at_once(), slice_bytes)?;
        let (mut tasks, count) = (JoinSet::new(), queues.len());
        for queue in queues {
            let lane = Box::new(Lane {
                means: SliceMeans {
                    files: Arc::new(OpenFiles::sorted(self.limits, count)),
                    ..self.means.clone()
                },
                queue,
                cut: VecDeque::new(),
                is_first_slice: true,
                slice_bytes,
                stored_bytes: self.limits.stored_bytes(at_once()),
            });
            start(&mut tasks, lane.step());
        }
        let result = self.gather_lanes(&mut tasks, rows, merged).await;
        // No task may outlive a failed attempt, whose files are deleted next.
        tasks.shutdown().await;
        result
    }

    async fn gather_lanes(
        &self,
        tasks: &mut JoinSet<Result<Step>>,
        rows: usize,
        merged: &mut Merged,
    ) -> Result<()> {
        while let Some(joined) = tasks.join_next().await {
            match joined.map_err(died)?? {
                Step::Merged {
                    lane,
                    rows_taken,
                    output,
                } => {
                    start(tasks, lane.step());
                    if let Some(output) = output {
                        merged.take(*output).await?;
                    }
                    let share = WHOLE_SHARE.saturating_mul(rows_taken as u64) / rows.max(1) as u64;
                    self.progressing.merged(share);
                }
                Step::Ended(output) => merged.output.take(*output).await?,
            }
        }
        Ok(())
    }
}
