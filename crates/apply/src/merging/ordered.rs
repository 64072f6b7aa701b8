//! Merges sorted input in lanes. Each lane takes one key range, in order, and writes its own sorted files.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_change::Result;
use tokio::task::JoinSet;

use super::Merging;
use super::merged::Merged;
use crate::events::backlog::EventReader;
use crate::events::ordered::{OrderedEvents, OrderedPart};
use crate::events::partition::{Slice, one_slice};
use crate::events::spilled_slices::WHOLE_SHARE;
use crate::history;
use crate::merging::dispatch;
use crate::slice::{SliceMeans, SliceOutput, Sliced};
use crate::tasks::{at_once, died, start};
use crate::writing::open_files::OpenFiles;
use crate::writing::slice_output::Output;

/// The slice size for an empty table. Without lookups to share, joining larger parts would only copy them.
pub(crate) const LOAD_SLICE_BYTES: usize = 4 << 20;

struct Lane {
    means: SliceMeans,
    reader: Arc<EventReader>,
    parts: VecDeque<OrderedPart>,
    /// The rest of a slice whose stored rows did not fit into memory.
    cut: VecDeque<Slice>,
    slice_bytes: usize,
    stored_bytes: usize,
}

/// A lane after one slice.
struct Step {
    lane: Lane,
    parts_taken: usize,
    output: Option<SliceOutput>,
}

impl Lane {
    async fn step(mut self) -> Result<Step> {
        let before = self.parts.len();
        let output = self.merge_next().await?;
        Ok(Step {
            parts_taken: before - self.parts.len(),
            lane: self,
            output,
        })
    }

    async fn merge_next(&mut self) -> Result<Option<SliceOutput>> {
        if let Some(slice) = self.cut.pop_front() {
            return history::merge_whole(&self.means, slice).await.map(Some);
        }
        let slice = self.next_slice()?;
        match dispatch::run(&self.means, slice, self.stored_bytes).await? {
            Sliced::Merged(output) => Ok(Some(*output)),
            Sliced::Cut(slices) => {
                self.cut.extend(slices);
                Ok(None)
            }
        }
    }

    fn next_slice(&mut self) -> Result<Slice> {
        let (mut parts, mut bytes) = (Vec::new(), 0);
        while let Some(part) = self
            .parts
            .pop_front_if(|part| bytes == 0 || bytes + part.bytes() <= self.slice_bytes)
        {
            bytes += part.bytes();
            parts.push(part.load(&self.reader)?);
        }
        one_slice(&parts, &self.means.table.layout)
    }
}

impl Merging<'_> {
    pub(super) async fn run_ordered(
        &self,
        events: OrderedEvents,
        merged: &mut Merged,
    ) -> Result<()> {
        let count = events.parts.len().max(1);
        let largest = events
            .parts
            .iter()
            .map(OrderedPart::bytes)
            .fold(1, usize::max);
        let lanes = (self.limits.slice_bytes(1) / largest).clamp(1, at_once());
        let slice_bytes = match self.means.table.index.manifest().runs.is_empty() {
            true => self.limits.slice_bytes(lanes).min(LOAD_SLICE_BYTES),
            false => self.limits.slice_bytes(lanes),
        };
        let mut parts = events.parts.into_iter().peekable();
        let mut tasks = JoinSet::new();
        while parts.peek().is_some() {
            let lane = Lane {
                means: SliceMeans {
                    files: Arc::new(OpenFiles::sorted(self.limits, lanes)),
                    ..self.means.clone()
                },
                reader: Arc::clone(&events.reader),
                parts: parts.by_ref().take(count.div_ceil(lanes)).collect(),
                cut: VecDeque::new(),
                slice_bytes,
                stored_bytes: self.limits.stored_bytes(lanes),
            };
            tasks.spawn(lane.step());
        }
        let result = self
            .run_lanes(&mut tasks, WHOLE_SHARE / count as u64, merged)
            .await;
        // No task may outlive a failed attempt, whose files are deleted next.
        tasks.shutdown().await;
        result
    }

    async fn run_lanes(
        &self,
        tasks: &mut JoinSet<Result<Step>>,
        part_share: u64,
        merged: &mut Merged,
    ) -> Result<()> {
        while let Some(joined) = tasks.join_next().await {
            let Step {
                lane,
                parts_taken,
                output,
            } = joined.map_err(died)??;
            if lane.parts.is_empty() && lane.cut.is_empty() {
                let mut rest = Output::default();
                rest.take_files(lane.means.files.finish().await?)?;
                merged.output.take(rest).await?;
            } else {
                start(tasks, lane.step());
            }
            if let Some(output) = output {
                merged.take(output).await?;
            }
            self.progressing.merged(part_share * parts_taken as u64);
        }
        Ok(())
    }
}
