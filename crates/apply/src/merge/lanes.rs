//! Merges a large batch in lanes. Each lane takes one key range, in order, and writes its own sorted files.
//!
//! A slice therefore meets only the stored pages of its own keys, if the table is clustered.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_change::Result;
use tokio::task::JoinSet;

use super::merged::Merged;
use super::{dispatch, hot_keys};
use crate::events::backlog::{Backlog, Waiting};
use crate::events::event_part::EventPart;
use crate::events::partition::{Slice, one_slice};
use crate::events::ranges::queue::{Next, SliceQueue};
use crate::merge::slice::{SliceMeans, SliceOutput, Sliced};
use crate::merge::writing::open_files::OpenFiles;
use crate::merge::writing::slice_output::Output;
use crate::resources::observer::{Progressing, WHOLE_SHARE};
use crate::resources::threads::{died, start};
use crate::table::TableView;

/// The slice size for new keys. Without lookups to share, larger slices would only miss the CPU's cache.
const LOAD_SLICE_BYTES: usize = 4 << 20;
/// The same in a partitioned table, where a slice's rows are copied apart for each partition.
const PARTITIONED_LOAD_SLICE_BYTES: usize = 64 << 20;
/// The slice size where lookups are cheap. With its stored rows and change feed, a slice takes up to eight times as much.
const LOCAL_SLICE_BYTES: usize = 16 << 20;

struct Lane {
    means: SliceMeans,
    /// Events that are one slice as they are.
    held: Vec<EventPart>,
    queue: SliceQueue,
    /// The rest of a slice whose stored rows did not fit in memory.
    cut: VecDeque<Slice>,
    is_first_slice: bool,
    /// Whether the table has few or none of the keys.
    is_load: bool,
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
    fn new(means: SliceMeans, queue: SliceQueue, slice_bytes: usize) -> Box<Self> {
        Box::new(Self {
            stored_bytes: means.limits.stored_bytes(means.limits.at_once()),
            is_load: means.table.index.manifest().runs.is_empty(),
            means,
            held: Vec::new(),
            queue,
            cut: VecDeque::new(),
            is_first_slice: true,
            slice_bytes,
        })
    }

    async fn step(mut self: Box<Self>) -> Result<Step> {
        let before = self.queue.rows;
        let Some(output) = self.merge_and_write().await? else {
            let mut output = Output::default();
            output.take_files(self.means.files.finish(&self.means.table).await?)?;
            return Ok(Step::Ended(Box::new(output)));
        };
        Ok(Step::Merged {
            rows_taken: before - self.queue.rows,
            lane: self,
            output,
        })
    }

    /// Takes the next slice, which has no output if it had to be cut; None after the last.
    async fn merge_and_write(&mut self) -> Result<Option<Option<Box<SliceOutput>>>> {
        Ok(match self.merge_next().await? {
            None => None,
            Some(Sliced::Merged(mut own)) => {
                own.output.write_certain_feed(&self.means.table).await?;
                Some(Some(own))
            }
            Some(Sliced::Cut(slices)) => {
                // They come before the rest of an earlier cut, in key order.
                slices
                    .into_iter()
                    .rev()
                    .for_each(|slice| self.cut.push_front(slice));
                Some(None)
            }
        })
    }

    /// The size up to which small key ranges are merged as one slice.
    fn joined_bytes(&self) -> usize {
        let table = &self.means.table;
        // Only a lookup shows whether the index is local.
        let is_remote = !self.is_first_slice && table.index.asks_for_ranges();
        if self.is_load {
            load_slice_bytes(table)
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
            return dispatch::run(&self.means, slice, self.stored_bytes)
                .await
                .map(Some);
        }
        let joined_bytes = self.joined_bytes().min(self.slice_bytes);
        self.is_first_slice = false;
        let next = match self.held.is_empty() {
            true => self.queue.next(joined_bytes, self.slice_bytes)?,
            false => Some(Next::Slice(std::mem::take(&mut self.held))),
        };
        match next {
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

fn load_slice_bytes(table: &TableView) -> usize {
    if table.resolved.spec.partition_by.is_empty() {
        LOAD_SLICE_BYTES
    } else {
        PARTITIONED_LOAD_SLICE_BYTES
    }
}

/// Merges a queue in at most so many lanes.
pub(super) async fn run(
    means: &SliceMeans,
    queue: SliceQueue,
    lanes: usize,
    merged: &mut Merged,
    progressing: &Progressing,
) -> Result<()> {
    let (limits, rows) = (&means.limits, queue.rows);
    // The last run of events stays in memory, and has the rest of the share.
    let slice_bytes = limits.slice_bytes(limits.at_once()) / 4 * 3;
    let queues = queue.into_lanes(lanes, slice_bytes)?;
    let (mut tasks, count) = (JoinSet::new(), queues.len());
    for queue in queues {
        let means = SliceMeans {
            files: Arc::new(OpenFiles::sorted(limits, count)),
            ..means.clone()
        };
        start(&mut tasks, Lane::new(means, queue, slice_bytes).step());
    }
    let result = gather(&mut tasks, rows, merged, progressing).await;
    // No task may outlive a failed attempt, whose files are deleted next.
    tasks.shutdown().await;
    result
}

/// Merges one key range as part of a lane whose files stay open. A range that fits in a slice is not partitioned again.
pub(super) async fn run_range(
    means: SliceMeans,
    backlog: Backlog,
    is_load: bool,
    merged: &mut Merged,
) -> Result<()> {
    let slice_bytes = means.limits.slice_bytes(means.limits.at_once());
    let (reader, layout) = (backlog.reader(), backlog.layout().clone());
    let whole_bytes_max = if is_load {
        load_slice_bytes(&means.table).min(slice_bytes)
    } else {
        slice_bytes
    };
    let (queue, held) = match backlog.finish_within(whole_bytes_max)? {
        Waiting::Held(parts) => (SliceQueue::new(Vec::new(), reader, layout), parts),
        Waiting::Ranges(queue) => (queue, Vec::new()),
    };
    let mut lane = Lane::new(means, queue, slice_bytes);
    lane.held = held;
    lane.is_load |= is_load;
    while let Some(output) = lane.merge_and_write().await? {
        if let Some(output) = output {
            merged.take(*output).await?;
        }
    }
    Ok(())
}

async fn gather(
    tasks: &mut JoinSet<Result<Step>>,
    rows: usize,
    merged: &mut Merged,
    progressing: &Progressing,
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
                progressing
                    .merged(WHOLE_SHARE.saturating_mul(rows_taken as u64) / rows.max(1) as u64);
            }
            Step::Ended(output) => merged.output.take(*output).await?,
        }
    }
    Ok(())
}
