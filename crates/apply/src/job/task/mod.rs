//! What a coordinator asks of a worker and what it gets back, as data.

mod merging;
mod reading;
mod table;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::{AttemptId, Result};
use tidegate_decode::{FileOutline, TextCount, TextRange};
use tidegate_delta::actions::AddFile;
use tidegate_index::{MergedRuns, RunDescriptor, RunGroup};
use tidegate_privacy::guard::VersionSample;

pub(crate) use self::merging::{
    Holder, LinkTask, Linked, LookupTask, MergeInput, MergeOutcome, MergeTask, Step,
};
pub(crate) use self::reading::{Access, HashTask, ReadTask, Segment, SplitTask, TaskSource};
pub use self::table::TableAt;
use super::copy::{Copied, CopyTask};
use super::pool::Peer;
use crate::compose::sweep::SweepTask;
use crate::events::held::HeldOutline;
use crate::events::ranges::key::{Key, KeyRange};
use crate::maintenance::compaction::rewrite::{RewriteOutcome, RewriteTask};
use crate::maintenance::export::{ExportTask, StagedFile};
use crate::maintenance::index_rebuild::IndexTask;
use crate::maintenance::key_map::FileSample;
use crate::maintenance::privacy::erasure::task::{EraseOutcome, EraseTask};
use crate::maintenance::reshape::{ReshapeOutcome, ReshapeTask};
use crate::maintenance::verify::{Findings, VerifyTask};
use crate::merge::snapshot::missing::Tally;
use crate::merge::writing::attempt_output::OwnerFiles;
use crate::merge::writing::vectors::{VectorsTask, WrittenVectors};
use crate::read::summary::ReadSummary;
use crate::resources::stage::RowKind;

/// Data files that one task names at most, with up to a few kilobytes of statistics each.
const MESSAGE_FILES_MAX: usize = 20_000;

/// One try of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    /// Identifies the try in its job, and what the worker holds for it.
    pub number: u32,
    /// Keeps the names of its files apart from those of other tries.
    pub writer: u32,
    /// Names its temporary files.
    pub attempt: AttemptId,
    /// Set if the task reads or writes the table.
    pub table: Option<Arc<TableAt>>,
    /// Set for the tasks of a small batch that goes to its owners. They pass the waiting tasks of large jobs.
    #[serde(default)]
    pub is_urgent: bool,
    /// What to do.
    pub task: Task,
}

/// A unit of work. Each has the `Outcome` of the same name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Hashes a span of a batch's content.
    Hash(HashTask),
    /// Finds how a large source can be split.
    Outline(SplitTask<u64>),
    /// Counts the records in a range of a text file.
    Count(SplitTask<TextRange>),
    /// Decodes sources, and holds their events.
    Read(ReadTask),
    /// Finds the keys that key changes link.
    Link(LinkTask),
    /// Finds the purge horizon of these ranges.
    Horizon(LookupTask<Range<usize>>),
    /// Adds the stored rows to a sample of the batch's keys.
    StoredRows(LookupTask<VersionSample>),
    /// Merges events with the table.
    Merge(MergeTask),
    /// Counts the stored rows that a snapshot lacks, or takes from another scope.
    Tally(SweepTask),
    /// Deletes the rows that a snapshot lacks or a truncate reaches. Its outcome is that of a merge.
    Sweep(SweepTask),
    /// Writes the change rows that the merge or sweep with this number has held back.
    WriteFeed(u32),
    /// Writes the next deletion vectors of data files.
    Vectors(VectorsTask),
    /// Samples the keys of data files.
    Sample(SampleTask),
    /// Compacts files.
    Rewrite(Arc<RewriteTask>),
    /// Rewrites files with other columns.
    Reshape(Arc<ReshapeTask>),
    /// Builds an index run from the table's rows.
    Index(Arc<IndexTask>),
    /// Merges these runs of the index.
    MergeRuns(RunGroup),
    /// Encodes rows as plain Parquet files.
    Export(Arc<ExportTask>),
    /// Checks a part of a version.
    Verify(Arc<VerifyTask>),
    /// Reads a key range of a database into a staged file.
    Copy(CopyTask),
    /// Searches files for erased keys, or removes the keys.
    Erase(Arc<EraseTask>),
}

/// The result of a [`Task`], apart from its rows.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// The chaining value of the span.
    Hash(Key),
    Outline(FileOutline),
    Count(TextCount),
    /// A summary for each source, and what is held.
    Read(Vec<ReadSummary>, HeldOutline),
    /// None if there are too many keys.
    Link(Option<BTreeSet<Key>>),
    /// A sequence as JSON.
    Horizon(Value),
    StoredRows(VersionSample),
    Merge(Box<MergeOutcome>),
    Tally(Tally),
    WriteFeed(Box<OwnerFiles>),
    Vectors(WrittenVectors),
    Sample(Vec<FileSample>),
    Rewrite(Box<RewriteOutcome>),
    Reshape(ReshapeOutcome),
    Index(Option<Box<RunDescriptor>>),
    MergeRuns(MergedRuns),
    /// The rows of its files.
    Export(u64),
    /// The same, and the first of those files, which the worker has written itself.
    StagedExport(u64, Vec<StagedFile>),
    Verify(Box<Findings>),
    Copy(Copied),
    Erase(Box<EraseOutcome>),
    /// The task did nothing, because the events on this worker could not be fetched.
    InputLost(Peer),
}

/// A worker's response to an [`Order`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Reply {
    pub(crate) outcome: Outcome,
    /// The rows that it holds for [`Fetched::Output`].
    pub(crate) kinds: Vec<RowKind>,
}

impl Task {
    /// Whether only the worker that holds its input can run it.
    #[must_use]
    pub fn is_pinned(&self) -> bool {
        self.input_try().is_some()
    }

    /// The number of the try that has left the input of a pinned task on its worker.
    pub(crate) fn input_try(&self) -> Option<u32> {
        match self {
            Self::Merge(MergeTask {
                input: MergeInput::Own(number),
                ..
            })
            | Self::WriteFeed(number) => Some(*number),
            _ => None,
        }
    }

    /// The task with all that another node needs for it.
    ///
    /// # Errors
    /// Disk failures.
    pub(crate) fn for_worker(&self) -> Result<Self> {
        Ok(match self {
            Self::Tally(task) => Self::Tally(task.for_worker()?),
            Self::Sweep(task) => Self::Sweep(task.for_worker()?),
            Self::Vectors(task) => Self::Vectors(task.for_worker()?),
            other => other.clone(),
        })
    }

    /// The name of its phase.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Hash(_) => "hash",
            Self::Outline(_) | Self::Count(_) => "split",
            Self::Read(_) => "read",
            Self::Link(_) => "link",
            Self::Horizon(_) | Self::StoredRows(_) => "lookup",
            Self::Merge(_) => "merge",
            Self::Vectors(_) => "vectors",
            Self::Tally(_) | Self::Sweep(_) => "sweep",
            Self::WriteFeed(_) => "feed",
            Self::Sample(_) => "sample",
            Self::Rewrite(_) | Self::Reshape(_) => "rewrite",
            Self::Index(_) | Self::MergeRuns(_) => "index",
            Self::Export(_) => "export",
            Self::Verify(_) => "verify",
            Self::Copy(_) => "copy",
            Self::Erase(task) => task.name(),
        }
    }

    /// Whether it is the only task of its phase, and may use all threads of its worker.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        match self {
            Self::Read(task) => task.partitioning.is_none(),
            Self::Merge(task) => matches!(task.input, MergeInput::Own(_)),
            Self::Export(task) => task.share.is_none(),
            _ => false,
        }
    }

    pub(crate) fn needs_table(&self) -> bool {
        !matches!(
            self,
            Self::Hash(_)
                | Self::Outline(_)
                | Self::Count(_)
                | Self::Read(_)
                | Self::WriteFeed(_)
                | Self::Copy(_)
        )
    }

    /// Whether it may write files of the table, which takes one of a job's writer numbers.
    #[must_use]
    pub fn writes_files(&self) -> bool {
        if let Self::Erase(task) = self {
            return task.writes_files();
        }
        if let Self::Read(task) = self {
            return task.may_load;
        }
        self.needs_table()
            && !matches!(
                self,
                Self::Horizon(_)
                    | Self::StoredRows(_)
                    | Self::Sample(_)
                    | Self::Tally(_)
                    | Self::Export(_)
                    | Self::Verify(_)
            )
    }

    /// Its expected cost, relative to the other tasks of its phase.
    pub(crate) fn weight(&self) -> u64 {
        let rows = |rows: &Range<u32>| rows.len() as u64;
        match self {
            Self::Read(task) => task.sources.iter().map(TaskSource::read_bytes).sum(),
            Self::Rewrite(task) => {
                let inputs = task.groups.iter().flat_map(|group| &group.inputs);
                inputs.map(|input| rows(&input.rows)).sum()
            }
            Self::Reshape(task) => task.files.iter().map(|file| file.size.unsigned_abs()).sum(),
            Self::Tally(task) | Self::Sweep(task) => task.bytes(),
            Self::Merge(task) => task.owner.as_ref().map_or(1, |(_, bytes)| *bytes),
            _ => 1,
        }
    }

    /// Whether it names too many files for one message. It then runs on the job's coordinator.
    pub(crate) fn is_oversized(&self) -> bool {
        match self {
            Self::Erase(task) => task.is_oversized(),
            Self::Index(task) => task.files.len() > MESSAGE_FILES_MAX,
            Self::Reshape(task) => task.files.len() > MESSAGE_FILES_MAX,
            Self::Export(task) => task
                .share
                .iter()
                .any(|own| own.files.len() > MESSAGE_FILES_MAX),
            _ => false,
        }
    }

    /// Whether the job's coordinator sends it all its sources.
    pub(crate) fn is_served(&mut self) -> bool {
        let mut sources = self.sources_mut().iter();
        sources.all(|own| matches!(own.access, Access::Served(_)))
    }

    /// The sources that it opens.
    pub(crate) fn sources_mut(&mut self) -> &mut [TaskSource] {
        match self {
            Self::Hash(task) => &mut task.sources,
            Self::Outline(task) => std::slice::from_mut(&mut task.source),
            Self::Count(task) => std::slice::from_mut(&mut task.source),
            Self::Read(task) => &mut task.sources,
            _ => &mut [],
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SampleTask {
    pub files: Vec<Arc<AddFile>>,
    /// Rows from one sample to the next.
    pub interval: usize,
}

/// What is fetched from a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fetched {
    /// Events that read tasks hold.
    Events(Selection),
    /// For each selected event, the digest that recognizes an unchanged row of a snapshot, given the table's seed.
    Digests(Selection, u64),
    /// Rows of the result of the try with this number. They can be fetched once.
    Output(u32, RowKind),
    /// Bytes of the source with this number, from the job's coordinator.
    Source(u32, Range<u64>),
    /// The chunks of the job's [`tidegate_delta::TableSnapshot`], from its coordinator.
    Snapshot,
}

/// Some events of some read tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub reads: Vec<u32>,
    pub keys: KeyRange,
    pub filter: Filter,
}

/// Which events of a key range are selected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Filter {
    All,
    Keys(Arc<BTreeSet<Key>>),
    /// Key changes that lack values.
    Lacking,
    /// Deletes with one of these sequences.
    DeletesAt(Arc<BTreeSet<Key>>),
    /// A bit for each event that `All` selects, least significant first.
    Bits(Key),
}
