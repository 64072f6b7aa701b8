//! The driver for sources that are ordered logs.
//!
//! A source implements [`Log`] and [`Reader`]; the driver does the rest. One reader follows all partitions, and
//! fills the next batch while the previous one commits. A table that fails, or whose records are gone, falls
//! behind without holding it up. A temporary reader later fetches what the table missed.
//!
//! - `driver` is the loop, `delivery` assigns records to tables, and `catch_up` serves tables that are behind.
//! - `positions` are stored in each table. `continuity` checks them and the checkpoint against the log.
//! - `availability` stops the tables of a topic that cannot be read.
//! - `seek` moves positions, `lag` measures them, and `warnings` reports what they cannot guarantee.
//! - `stops` holds back a table for which such a warning means wrong rows.
//! - `erasures` separates the records before an erasure from those after it.

mod availability;
mod catch_up;
mod continuity;
mod delivery;
mod driver;
mod erasures;
mod lag;
mod positions;
mod seek;
mod stops;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_apply::SourceInput;
use tidegate_change::Result;
use tidegate_change::spec::SourceFormat;
use tidegate_engine::memory::ReadBuffer;
use tidegate_stream::run::Failure;

pub(crate) use driver::run;
pub(crate) use erasures::RecordTimes;
pub(crate) use lag::measure as measure_lag;
pub(crate) use seek::seek;

use crate::progress::Anchor;
use crate::spec::Start;

/// A sequence of records with rising offsets. A source with a single stream has one topic with one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Partition {
    pub(crate) topic: String,
    pub(crate) number: i32,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.number)
    }
}

pub(crate) type Offsets = BTreeMap<Partition, i64>;
pub(crate) type Ranges = BTreeMap<Partition, Range<i64>>;

/// What a log holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extent {
    /// The identity of each topic, where the source has one. Offsets apply only to the same identity.
    pub(crate) ids: BTreeMap<String, i64>,
    /// From the earliest retained offset to the end of what can be read.
    pub(crate) ranges: Ranges,
    /// Topics that may be compacted, and for how many milliseconds they keep a delete.
    pub(crate) delete_retention_ms: BTreeMap<String, i64>,
    /// Those of them whose settings cannot be read, so that their compaction is only assumed.
    pub(crate) assumed_compacted: BTreeSet<String>,
    /// Configured names and patterns that select no topic.
    pub(crate) missing: BTreeSet<String>,
    /// Topics that exist but cannot be read now. A probe returns no ranges for them.
    pub(crate) unavailable: BTreeMap<String, Failure>,
}

impl Extent {
    fn partitions<'a>(
        &'a self,
        topic: &str,
    ) -> impl Iterator<Item = (&'a Partition, &'a Range<i64>)> + use<'a> {
        let partition = |number| Partition {
            topic: topic.to_owned(),
            number,
        };
        self.ranges.range(partition(0)..=partition(i32::MAX))
    }

    fn topics(&self) -> BTreeSet<String> {
        let partitions = self.ranges.keys();
        partitions
            .map(|partition| partition.topic.clone())
            .collect()
    }
}

/// An ordered log.
pub(crate) trait Log: Send + Sync {
    /// The source's name in messages.
    fn name(&self) -> &'static str;

    /// Where the first run starts, if the pipeline file says so.
    fn start(&self) -> Option<Start>;

    /// Whether the pipeline file selects a topic, whether or not it exists.
    fn selects(&self, topic: &str) -> bool;

    /// Whether several readers may be open. If not, the main reader is closed while tables catch up.
    fn has_concurrent_readers(&self) -> bool;

    /// The selected partitions and their current ranges.
    fn probe(&self) -> BoxFuture<'_, Result<Extent>>;

    /// The first offset at or after a time. Partitions without such a record are left out.
    fn offsets_at(
        &self,
        partitions: Vec<Partition>,
        time_ms: i64,
    ) -> BoxFuture<'_, Result<Offsets>>;

    /// A reader without assignments.
    fn reader(&self) -> Result<Box<dyn Reader>>;

    /// Reports the offsets below which every table has committed its records. `is_last` waits for the response.
    fn acknowledge(&self, offsets: Offsets, is_last: bool) -> BoxFuture<'_, Result<()>>;
}

/// What to read from one partition.
#[derive(Clone, Debug)]
pub(crate) struct Assignment {
    pub(crate) range: Range<i64>,
    /// An earlier record that must be unchanged, or the partition has diverged.
    pub(crate) anchor: Option<Anchor>,
    /// The topic's known source tables, for records that do not name one.
    pub(crate) sources: BTreeSet<String>,
}

pub(crate) type Assignments = BTreeMap<Partition, Assignment>;
pub(crate) type Reading = BoxFuture<'static, Result<(Box<dyn Reader>, Batch)>>;

/// Reads assigned partitions in batches of bounded size.
pub(crate) trait Reader: Send {
    /// Adds the partitions that are not assigned yet.
    fn assign(&mut self, assignments: Assignments) -> Result<()>;

    /// Starts reading a batch in the background. It ends when it is full, when all ranges are read, or once
    /// `deadline` has passed and the future is being awaited. Dropping the future stops it.
    fn read(self: Box<Self>, deadline: Option<Duration>) -> Reading;
}

/// The records of one source table in one partition, as JSON lines.
pub(crate) trait Events: Send + Sync {
    fn first_offset(&self) -> Option<i64>;

    /// The records at or after `offset`, if there are any.
    fn starting_at(&self, offset: i64) -> BoxFuture<'_, Result<Option<SelectedLines>>>;

    /// The number of records.
    fn count(&self) -> usize;

    /// When the first record was produced.
    fn first_ms(&self) -> Option<i64>;

    /// The key columns.
    fn keys(&self, format: SourceFormat) -> Vec<String>;

    /// Why the records name no table, and how to fix it.
    fn problem(&self) -> Option<String>;
}

/// The last lines of some [`Events`]. A file exists for as long as they do, and schema changes are always in memory.
pub(crate) struct SelectedLines {
    pub(crate) first_offset: i64,
    pub(crate) input: SourceInput,
    /// Whether no record has a value.
    pub(crate) are_null: bool,
}

/// Whether these lines hold only records without a value.
pub(crate) fn are_null(lines: &[u8]) -> bool {
    lines
        .split_inclusive(|byte| *byte == b'\n')
        .all(|line| line.ends_with(b",\"value\":null}\n"))
}

/// What was read from one partition.
#[derive(Default)]
pub(crate) struct PartitionBatch {
    /// The reader's position, which passes offsets that hold no event.
    pub(crate) next: i64,
    /// When the last record was produced.
    pub(crate) last_ms: Option<i64>,
    pub(crate) times: RecordTimes,
    /// The last record so far.
    pub(crate) anchor: Option<Anchor>,
    /// The last offset in this batch that holds no record, and may have been removed by compaction.
    pub(crate) hole: Option<i64>,
    /// The first tombstone that was left out, because the reader knew no source table of the topic.
    pub(crate) waiting: Option<i64>,
    /// Whether the assigned anchor was replaced by another record.
    pub(crate) has_diverged: bool,
    /// Why this reader cannot read beyond `next`. Another reader may.
    pub(crate) failure: Option<Failure>,
    /// By source table. The empty name holds invalid records, whose table is unknown.
    pub(crate) sources: BTreeMap<String, Box<dyn Events>>,
}

pub(crate) struct Batch {
    pub(crate) partitions: BTreeMap<Partition, PartitionBatch>,
    /// Whether every partition reached the end of its range, or failed.
    pub(crate) is_last: bool,
    /// Counts the records against the node's memory.
    pub(crate) _buffer: ReadBuffer,
}
