//! Streams sorted Parquet into an empty table: a chunk is merged and written as soon as it is decoded, so no event
//! waits in memory or in a temporary file.
//!
//! The rules of a merge depend on the whole batch, so this is speculative. It merges by the rules that the first chunk
//! implies. If a later chunk is out of order or implies other rules, the files written so far are deleted and the batch
//! takes the usual path. `survey` makes that rare by checking the footers first.

mod lane;
mod survey;

use std::sync::Arc;

use tidegate_change::{Error, Result};
use tokio::task::JoinSet;

use self::lane::{Lane, Reading, Taken};
use crate::events::partition::one_slice;
use crate::events::spilled_slices::WHOLE_SHARE;
use crate::merging::dispatch;
use crate::merging::merged::Merged;
use crate::merging::part::MergePart;
use crate::observer::Progressing;
use crate::plan::{BatchContext, BatchTable, MergePlan, Numbers};
use crate::read::settle::Settled;
use crate::read::spec::ReadSpec;
use crate::read::{NumberedSource, source_bytes};
use crate::slice::{SliceMeans, SliceOutput, Sliced};
use crate::spill::SpillDirectory;
use crate::tasks::{at_once, died, start};
use crate::work::Work;
use crate::writing::open_files::OpenFiles;
use crate::writing::slice_output::Output;

/// Why a batch is not streamed. That includes every error in reading: the usual path reports the first one in the
/// order of the sources, which concurrent lanes cannot.
#[derive(Debug)]
struct Unsuited(String);

impl From<Error> for Unsuited {
    fn from(error: Error) -> Self {
        Self(error.to_string())
    }
}

impl From<&str> for Unsuited {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

type Suited<T> = std::result::Result<T, Unsuited>;

/// Reads and merges a first load in one pass. None if the batch must take the usual path; nothing of it is left then.
///
/// # Errors
/// Storage failures; `DUPLICATE_KEY` in a snapshot.
pub(crate) async fn stream(
    work: &Work,
    spec: &ReadSpec,
    sources: &[NumberedSource<'_>],
) -> Result<Option<(MergePart, Settled)>> {
    if !spec.is_unwritten || work.rebuild_index {
        return Ok(None);
    }
    match try_stream(work, spec, sources).await? {
        Ok(loaded) => {
            tracing::debug!("streamed the first load");
            Ok(Some(loaded))
        }
        Err(Unsuited(reason)) => {
            tracing::debug!(%reason, "the first load is not streamed");
            Ok(None)
        }
    }
}

async fn try_stream(
    work: &Work,
    spec: &ReadSpec,
    sources: &[NumberedSource<'_>],
) -> Result<Suited<(MergePart, Settled)>> {
    let limits = &work.limits;
    let directory = SpillDirectory::new(limits, work.attempt);
    let count = limits.chunks_at_once(at_once()).min(at_once());
    let (lanes, expected) = match Reading::start(spec, sources, &directory, limits, count) {
        Ok(started) => started,
        Err(reason) => return Ok(Err(reason)),
    };
    // Each round has its own file numbers: caches assume that a name is never reused.
    let table = BatchTable::open(&BatchContext::of(work), &expected, 1 + spec.round)?;
    let plan = MergePlan::new(&table, expected).await?;
    let means = SliceMeans::new(&table.view, &Numbers::new(&table.view, &plan)?, limits)?;
    let mut load = Load {
        merged: Merged::new(limits, &directory)?,
        progressing: Progressing::new(work.observer.clone(), source_bytes(sources)),
        events: 0,
        bytes: 0,
    };
    let (mut tasks, count) = (JoinSet::new(), lanes.len());
    for lane in lanes {
        let means = SliceMeans {
            files: Arc::new(OpenFiles::sorted(limits, count)),
            ..means.clone()
        };
        tasks.spawn(step(lane, means));
    }
    let ended = load.run(&mut tasks).await;
    // No task may outlive a failed attempt, whose files are deleted next.
    tasks.shutdown().await;
    match ended?.and_then(|lanes| lane::conclude(lanes, spec, &plan.settled)) {
        Ok(settled) => {
            let buckets = settled.resolved.spec.buckets.count();
            load.progressing.begin_merging(load.events, buckets);
            load.progressing.merged(WHOLE_SHARE);
            let part = MergePart::new(table, load.merged, means.rules.feed());
            Ok(Ok((part, settled)))
        }
        Err(reason) => {
            for path in &load.merged.output.written {
                work.root.delete(path).await?;
            }
            Ok(Err(reason))
        }
    }
}

/// A lane after one step.
enum Step {
    Merged(Lane, SliceMeans, Taken, Option<Box<SliceOutput>>),
    /// It had no more events, and closed its files.
    Ended(Lane, Box<Output>),
    Abandoned(Unsuited),
}

async fn step(mut lane: Lane, means: SliceMeans) -> Result<Step> {
    let mut taken = match lane.take() {
        Ok(Some(taken)) => taken,
        Ok(None) => {
            let mut output = Output::default();
            output.take_files(means.files.finish().await?)?;
            return Ok(Step::Ended(lane, Box::new(output)));
        }
        Err(reason) => return Ok(Step::Abandoned(reason)),
    };
    if taken.parts.is_empty() {
        return Ok(Step::Merged(lane, means, taken, None));
    }
    let events = one_slice(&std::mem::take(&mut taken.parts), &means.table.layout)?;
    match dispatch::run(&means, events, usize::MAX).await? {
        Sliced::Merged(output) => Ok(Step::Merged(lane, means, taken, Some(output))),
        Sliced::Cut(_) => Err(Error::internal("a first load found stored rows")),
    }
}

/// What all lanes have done so far.
struct Load {
    merged: Merged,
    progressing: Arc<Progressing>,
    events: u64,
    bytes: u64,
}

impl Load {
    /// Runs the lanes to their ends. If one gives up, the others finish their steps, so that all files are known.
    async fn run(&mut self, tasks: &mut JoinSet<Result<Step>>) -> Result<Suited<Vec<Lane>>> {
        let mut ended = Ok(Vec::new());
        while let Some(joined) = tasks.join_next().await {
            match joined.map_err(died)?? {
                Step::Merged(lane, means, taken, output) => {
                    if ended.is_ok() {
                        start(tasks, step(lane, means));
                    }
                    if let Some(output) = output {
                        self.merged.take(*output).await?;
                    }
                    for rejects in taken.rejects {
                        self.merged.rejects.push(rejects)?;
                    }
                    self.events += taken.events;
                    self.bytes += taken.bytes;
                    self.progressing.read(self.events, self.bytes);
                }
                Step::Ended(lane, output) => {
                    self.merged.output.take(*output).await?;
                    if let Ok(lanes) = &mut ended {
                        lanes.push(lane);
                    }
                }
                Step::Abandoned(reason) => ended = Err(reason),
            }
        }
        Ok(ended)
    }
}
