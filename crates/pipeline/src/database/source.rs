//! What the driver needs from a kind of database.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;

use async_trait::async_trait;
use tidegate_capture::{Address, Changes, Chunk, CopyPlan, Layout, Lsn, Problem};
use tidegate_change::{Result, Warning};

use super::adapt::Adapt;
use super::state::{Capture, Mirror};
use crate::checkpoint::Checkpoint;
use crate::session::Session;

/// A stretch of the log with whole transactions, from `start` up to, but not at, `end`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) start: Lsn,
    pub(super) end: Lsn,
    /// When its first and last transactions committed; none if it is empty.
    pub(super) times_ms: Option<(i64, i64)>,
    /// Whether it may follow a schema change.
    pub(super) has_ddl: bool,
    /// Whether it reached its size limit.
    pub(super) is_full: bool,
}

/// How a target follows its source's definition.
#[derive(Debug)]
pub(super) enum Verdict {
    Same,
    Alter {
        /// Old and new names.
        renames: Vec<(String, String)>,
        /// The text of each added column's value in existing rows, unless it is NULL.
        fills: BTreeMap<String, String>,
    },
    /// With the reason.
    Recopy(String),
}

/// Distances in the unit of a database's positions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Distances {
    /// A busy database is always a little ahead of the stream. More than this is shown as lag.
    pub(super) backlog_min: u64,
    /// A failing table that is this far behind gives up its position.
    pub(super) held_max: u64,
    /// `held_max` in words.
    pub(super) held_text: &'static str,
    /// A retry reads the log again, so retries are spaced by a second for this much of it.
    pub(super) retry_per_second: u64,
}

/// A source table as the catalog shows it.
pub(super) trait SourceTable: Adapt + Clone + Send + Sync {
    fn layout(&self) -> Layout;
    /// An estimate.
    fn rows(&self) -> u64;
    fn has_shape_of(&self, other: &Self) -> bool;
    /// What prevents mirroring it.
    fn problems(&self) -> Vec<Problem>;
    /// What its mirror lacks.
    fn warnings(&self) -> Vec<Warning>;
    /// Whether it can be copied in ranges of its key.
    fn has_ordered_key(&self) -> bool;

    /// Whether the log has its changes.
    fn is_published(&self) -> bool {
        true
    }

    /// If the log lacks its updates and deletes: how to change that.
    fn identity_fix(&self) -> Option<&str> {
        None
    }
}

/// What the checkpoint holds about one source table.
pub(crate) trait Tracking: Clone + Debug + Send + Sync + 'static {
    fn layout(&self) -> Layout;
    /// A query for the rows with a value that Delta cannot represent in one of some columns.
    fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String>;
    /// Forgets what only changes before `next` needed. `is_settled` if the stream has passed the end of its copy.
    fn advance(&mut self, next: Lsn, is_settled: bool);
}

/// A copy in progress, on its own connection.
#[async_trait]
pub(super) trait TableCopy: Send {
    async fn next_chunk(&mut self) -> Result<Chunk>;
    async fn close(self: Box<Self>);
}

/// A connection for queries, and a stream of the log with its latest spool.
#[async_trait]
pub(super) trait Database: Send + Sync + Sized {
    /// What the checkpoint holds about the log.
    type Log: Send + Sync + 'static;
    type Tracking: Tracking;
    type Table: SourceTable;
    /// The changes of a table that wait for [`Self::look_up`].
    type Lookups: Send;

    const DISTANCES: Distances;

    fn capture(checkpoint: &Checkpoint) -> &Capture<Self::Log, Self::Tracking>;
    fn capture_mut(checkpoint: &mut Checkpoint) -> &mut Capture<Self::Log, Self::Tracking>;

    /// Checks the database, and starts the stream at the earliest position that is needed.
    async fn open(session: &mut Session, address: Address, directory: &Path) -> Result<Self>;
    /// Restarts the stream at a table's position, or at the pipeline's.
    async fn seek(&mut self, session: &mut Session, position: Lsn) -> Result<()>;
    async fn close(self) -> Result<()>;
    /// Whether queries still work.
    async fn is_usable(&mut self) -> bool;
    /// The end of the log. The stream passes it even if the database is idle.
    async fn mark(&mut self) -> Result<Lsn>;
    /// The end of the log when the catalog was last read.
    fn end(log: &Self::Log) -> Lsn;

    /// Where the next spool starts.
    fn position(&self) -> Lsn;
    /// Waits until the spool is full, has reached `until`, or the stream has failed.
    async fn ready(&mut self, until: Option<Lsn>);
    /// Takes what has arrived as the latest spool.
    async fn cut(&mut self) -> Result<Span>;
    /// Notes the latest spool in the checkpoint, before any table commits it.
    async fn record(&mut self, session: &mut Session, has_waiting_copies: bool) -> Result<()>;
    /// Reads the latest spool, once, into the changes of each mirror.
    async fn translate(
        &mut self,
        mirrors: Vec<Mirror<Self::Tracking>>,
    ) -> Result<Vec<(Changes, Option<Self::Lookups>)>>;
    /// Completes changes from the database. Returns false if a row was gone.
    async fn look_up(
        &mut self,
        lookups: Self::Lookups,
        source: &Self::Table,
        changes: &mut Changes,
    ) -> Result<bool>;
    /// Lets the server remove the log before a position.
    fn confirm(&self, _position: Lsn) {}

    /// Checks that the log still has what is needed, and describes the tables that the pipeline selects.
    async fn read_tables(&mut self, session: &mut Session) -> Result<Vec<Self::Table>>;
    /// Compares a mirror with its source and the latest spool, and updates what it tracks.
    async fn follow(
        &mut self,
        mirror: &mut Mirror<Self::Tracking>,
        source: &Self::Table,
    ) -> Result<(Verdict, Option<Warning>)>;

    /// Makes the log carry a table's changes. Returns false if it already did.
    async fn publish(&mut self, _source: &Self::Table) -> Result<bool> {
        Ok(false)
    }

    /// A barrier passes once the transactions that wrote before [`Self::publish`] have ended.
    async fn raise_barrier(&mut self) -> Result<u64> {
        Ok(0)
    }

    /// Every barrier below the result has passed.
    async fn horizon(&mut self) -> Result<u64> {
        Ok(u64::MAX)
    }

    /// Describes the transactions that a barrier waits for.
    async fn blockers(&mut self, _barrier: u64) -> Result<String> {
        Ok(String::new())
    }

    /// Whether queries see every transaction that was streamed while a copy waited. It may wait a moment.
    async fn is_visible(&mut self) -> Result<bool>;
    /// What to track for a new copy that starts at the stream's position.
    fn track(&self, source: &Self::Table) -> Self::Tracking;
    /// Starts reading. The snapshot of an exact copy is noted in `tracking`.
    async fn copy(
        &mut self,
        source: Self::Table,
        plan: CopyPlan,
        tracking: &mut Self::Tracking,
    ) -> Result<Box<dyn TableCopy>>;
    /// Whether a schema change waits for a lock on the table. All later queries wait behind it.
    async fn is_awaited(&mut self, tracking: &Self::Tracking) -> Result<bool>;
}
