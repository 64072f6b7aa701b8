//! What the driver needs from a kind of database.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_change::spec::TextComparisons;
use tidegate_change::{Error, Result, Warning};

use super::state::{Capture, Mirror};
use super::target::{Comparer, Routing, Target};
use crate::{
    Changes, Chunk, CopyPlan, Layout, Lsn, Problem, Reference, RowsWith, Scope, SpooledTable,
    Staged,
};

/// A stretch of the log with whole transactions, from `start` up to, but not at, `end`.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The position of its first transaction.
    pub start: Lsn,
    /// Where the next one starts.
    pub end: Lsn,
    /// When its first and last transactions committed; none if it is empty.
    pub times_ms: Option<(i64, i64)>,
    /// Whether it may follow a schema change.
    pub has_ddl: bool,
    /// Whether it reached its size limit.
    pub is_full: bool,
}

/// How a target follows its source's definition.
#[derive(Debug, Default)]
pub enum Verdict {
    /// The columns are unaffected.
    #[default]
    Same,
    /// Altering the target is enough.
    Alter {
        /// Old and new names.
        renames: Vec<(String, String)>,
        /// The text of each added column's value in existing rows, unless it is NULL.
        fills: BTreeMap<String, String>,
    },
    /// The table must be copied again, for this reason.
    Recopy(String),
}

/// What comparing a mirror with its source's definition found.
#[derive(Debug, Default)]
pub struct Followed {
    /// What becomes of the columns.
    pub verdict: Verdict,
    /// Rows that changed without a trace in the log, and why.
    pub unlogged: Option<(Scope, &'static str)>,
    /// Why the log may lack changes, although nothing shows that. A table whose settings allow it is compared.
    pub suspicion: Option<&'static str>,
    /// Whether a foreign key may have changed rows while it was not followed.
    pub has_lost_cascades: bool,
    /// Whether a write that was logged as a statement may have changed rows through a trigger or view.
    pub may_be_written: bool,
}

/// How a source lost rows without logging a delete for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceLoss {
    /// It was truncated.
    Truncate,
    /// It was dropped or renamed, so that its name may belong to another table.
    Table,
    /// Some of its partitions were dropped, detached or emptied.
    Partitions,
}

/// Distances in the unit of a database's positions.
#[derive(Clone, Copy, Debug)]
pub struct Distances {
    /// A busy database is always a little ahead of the stream. More than this is shown as lag.
    pub backlog_min: u64,
    /// A failing table that is this far behind gives up its position.
    pub held_max: u64,
    /// `held_max` in words.
    pub held_text: &'static str,
    /// A retry reads the log again, so retries are spaced by a second for this much of it.
    pub retry_per_second: u64,
}

/// A source table as the catalog shows it.
pub trait SourceTable: Clone + Send + Sync {
    /// Its name, as `match` sees it.
    fn name(&self) -> String;
    /// Identifies it in [`ChangeLog::touched`]. Tables may share a key.
    fn log_key(&self) -> u64;
    /// The columns and the key of its target.
    fn layout(&self) -> Layout;

    /// An estimate of its rows.
    fn rows(&self) -> u64;

    /// Whether both have the same definition.
    fn has_shape_of(&self, other: &Self) -> bool;

    /// What prevents mirroring it.
    fn problems(&self) -> Vec<Problem>;

    /// What its mirror lacks. `can_compare` if comparisons find what the log lacks.
    fn warnings(&self, can_compare: bool) -> Vec<Warning>;

    /// Its columns whose stored text compares differently from their values.
    fn text_comparisons(&self) -> TextComparisons {
        TextComparisons::new()
    }

    /// Whether it can be copied in ranges of its key.
    fn has_ordered_key(&self) -> bool;

    /// Whether it has partitions.
    fn is_partitioned(&self) -> bool {
        false
    }

    /// Whether the log has its changes.
    fn is_published(&self) -> bool {
        true
    }

    /// If the log lacks its updates and deletes: a number that changes with them, some seconds later.
    fn activity(&self) -> Option<u64> {
        None
    }

    /// The SQL condition that selects some rows, if the database is asked for rows by value.
    fn condition(&self, _rows: &RowsWith) -> Option<String> {
        None
    }

    /// Its foreign keys whose actions are not in the log.
    fn references(&self) -> Vec<Reference> {
        Vec::new()
    }
}

/// What the checkpoint holds about one source table.
pub trait Tracking: Clone + Debug + Send + Sync + 'static {
    /// The columns and the key of its target.
    fn layout(&self) -> Layout;

    /// A query for the rows with a value that Delta cannot represent in one of some columns.
    fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String>;

    /// Forgets what only changes before `next` needed. `is_settled` if the stream has passed the end of its last read.
    fn advance(&mut self, next: Lsn, is_settled: bool);
    /// Replaces the value that a new column has in the changes from before it was added. None stands for NULL.
    fn set_fill(&mut self, _column: &str, _text: Option<String>) {}
    /// Whether it has such values.
    fn has_fills(&self) -> bool {
        false
    }
    /// Accepts the logged rows of new partitions, even if the source may have removed them without a trace.
    fn trust_partitions(&mut self) {}
    /// Whether the stream relies on the table being exactly a copy's snapshot plus the later changes.
    fn has_snapshot(&self) -> bool {
        false
    }
    /// Prepares for a time in which the stream passes without it. Returns false if it waits for a position.
    fn rest(&mut self) -> bool;
    /// Ends that time. Nothing before `next` has concerned it.
    fn resume(&mut self, _next: Lsn) {}
    /// Notes that a copy or a comparison of a polled table was committed.
    fn note_full_read(&mut self) {}
}

/// A read in progress, on its own connection.
#[async_trait]
pub trait TableCopy: Send {
    /// Reads the next chunk.
    async fn next_chunk(&mut self) -> Result<Chunk>;

    /// Reads the files and the row count of all remaining chunks, as fast as the database sends them.
    async fn read_to_end(&mut self) -> Result<Chunk> {
        let mut all = Chunk::default();
        while !all.is_last {
            let chunk = self.next_chunk().await?;
            all.files.extend(chunk.files);
            all.rows += chunk.rows;
            all.is_last = chunk.is_last;
        }
        Ok(all)
    }

    /// Ends the session.
    async fn close(self: Box<Self>);
}

/// A mirror, and its source table if that exists.
type MirrorWithSource<'a, T, S> = (Mirror<T>, Option<&'a S>);

/// The changes of a mirror, and those of them that wait for [`ChangeLog::look_up`].
type Translated<L> = (Changes, Option<L>);

/// A kind of database in all its roles.
pub trait Database: Catalog + ChangeLog + Copier {}

impl<D: Catalog + ChangeLog + Copier> Database for D {}

/// The sessions with a database, and the types that its roles share.
pub trait Connector: Send + Sync + Sized {
    /// The tables that it is mirrored to.
    type Target: Target;

    /// How it is reached.
    type Address: Send;

    /// What the checkpoint holds about the log.
    type Log: Clone + Send + Sync + 'static;

    /// What the checkpoint holds about a table.
    type Tracking: Tracking;

    /// A table of its catalog.
    type Table: SourceTable;

    /// False for a [`Poller`].
    const HAS_LOG: bool = true;

    /// Whether a target table gets its changes this way.
    fn feeds(target: &Self::Target, table: &str) -> bool {
        target.follows_log(table)
    }

    /// Its part of the checkpoint.
    fn capture(target: &Self::Target) -> &Capture<Self::Log, Self::Tracking>;

    /// Its part of the checkpoint.
    fn capture_mut(target: &mut Self::Target) -> &mut Capture<Self::Log, Self::Tracking>;

    /// Checks the database, and starts the stream at the earliest position that is needed.
    fn open<'a>(
        target: &'a mut Self::Target,
        address: Self::Address,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<Self>>;

    /// Ends its sessions.
    fn close(self) -> BoxFuture<'static, Result<()>>;

    /// Whether queries still work.
    fn is_usable(&mut self) -> BoxFuture<'_, bool>;
}

/// Describes source tables, and follows changes of their definitions.
pub trait Catalog: Connector {
    /// Checks that the log still has what is needed, and describes the tables that the pipeline selects.
    fn read_tables<'a>(
        &'a mut self,
        target: &'a mut Self::Target,
    ) -> BoxFuture<'a, Result<Vec<Self::Table>>>;

    /// Returns all targets that it feeds, each with the positions of its sources among the tables that were just read.
    fn route(
        &mut self,
        target: &mut Self::Target,
        sources: &[Self::Table],
    ) -> BTreeMap<String, Result<Vec<usize>>> {
        let mut routes = target.route(&Vec::from_iter(sources.iter().map(SourceTable::name)));
        let with_sources = |table: String| {
            let positions = routes.remove(&table).unwrap_or_default();
            (table, Ok(positions))
        };
        target.tables().into_iter().map(with_sources).collect()
    }

    /// Describes those of some tables that still exist, as far as [`SourceTable::has_shape_of`] needs.
    fn describe<'a>(
        &'a mut self,
        target: &'a Self::Target,
        tables: &'a [&'a Self::Table],
    ) -> BoxFuture<'a, Result<Vec<Self::Table>>>;

    /// Fits a source to the settings and the key of a target table.
    fn adapt<'a>(
        target: &'a Self::Target,
        table: &'a str,
        source: Self::Table,
    ) -> BoxFuture<'a, Result<Self::Table>>;

    /// Compares a mirror with its source and the latest spool, and updates what it tracks.
    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Self::Tracking>,
        source: &'a Self::Table,
    ) -> BoxFuture<'a, Result<Followed>>;

    /// What the catalog shows that a source has lost since it was tracked.
    fn catalog_loss(_known: &Self::Tracking, _source: &Self::Table) -> Option<SourceLoss> {
        None
    }

    /// What a source may have lost since it was tracked, if the log of that time is gone.
    fn gap_loss(_known: &Self::Tracking, source: &Self::Table) -> Option<SourceLoss> {
        source.is_partitioned().then_some(SourceLoss::Partitions)
    }

    /// About how many bytes the checkpoint needs to track a source.
    fn tracked_bytes(source: &Self::Table) -> usize;

    /// What to track for a new copy that starts at the stream's position.
    fn track(&self, source: &Self::Table) -> Self::Tracking;
}

/// A stream of the log, with its latest spool.
pub trait ChangeLog: Connector {
    /// The changes of a table that wait for [`Self::look_up`].
    type Lookups: Send;

    /// The scale of its positions.
    const DISTANCES: Distances;

    /// Whether [`Span::has_ddl`] may concern any table, instead of only those that the spool changes.
    const LOGS_STATEMENTS: bool;

    /// How far one position is before another, in the unit of [`Self::DISTANCES`].
    #[must_use]
    fn distance(from: Lsn, to: Lsn) -> u64 {
        to.since(from)
    }

    /// Restarts the stream at a table's position, or at the pipeline's.
    fn seek<'a>(
        &'a mut self,
        target: &'a mut Self::Target,
        position: Lsn,
    ) -> BoxFuture<'a, Result<()>>;

    /// The end of the log. The stream passes it even if the database is idle.
    fn mark(&mut self) -> BoxFuture<'_, Result<Lsn>>;

    /// The end of the log when the catalog was last read.
    fn end(log: &Self::Log) -> Lsn;

    /// Where the next spool starts.
    fn position(&self) -> Lsn;

    /// Waits until the spool is full, has reached `until`, or the stream has failed.
    fn ready(&mut self, until: Option<Lsn>) -> BoxFuture<'_, ()>;

    /// What has arrived since the last cut, by [`SourceTable::log_key`].
    fn spooled(&self) -> BTreeMap<u64, SpooledTable> {
        BTreeMap::new()
    }

    /// Takes what has arrived as the latest spool.
    fn cut(&mut self) -> BoxFuture<'_, Result<Span>>;

    /// The keys of the tables whose rows the latest spool changes; none if it may change any table.
    fn touched(&self) -> Option<BTreeSet<u64>>;

    /// What the latest spool shows that a source has lost from a position on. Such a spool has [`Span::has_ddl`].
    fn logged_losses(&self, _source: &Self::Tracking, _from: Lsn) -> Vec<SourceLoss> {
        Vec::new()
    }

    /// Notes the latest spool in the checkpoint, before any table commits it.
    fn record<'a>(&'a mut self, target: &'a mut Self::Target) -> BoxFuture<'a, Result<()>>;

    /// Reads the latest spool, once, into the changes of each mirror. Each comes with its source, if that exists.
    fn translate<'a>(
        &'a mut self,
        target: &'a Self::Target,
        mirrors: Vec<MirrorWithSource<'a, Self::Tracking, Self::Table>>,
    ) -> BoxFuture<'a, Result<Vec<Translated<Self::Lookups>>>>;

    /// Completes changes from the database. Returns false if a row was gone.
    fn look_up<'a>(
        &'a mut self,
        lookups: Self::Lookups,
        source: &'a Self::Table,
        changes: &'a mut Changes,
    ) -> BoxFuture<'a, Result<bool>>;

    /// Deletes the latest spool after its batch, so that its rows are not on disk until the next cut.
    fn discard_spool(&mut self) {}

    /// Lets the server remove the log before a position.
    fn confirm(&self, _position: Lsn) {}
}

/// Reads rows, at a time when the log has all later changes.
pub trait Copier: Connector {
    /// Makes the log carry a table's changes. Returns false if it already did.
    fn publish<'a>(&'a mut self, _source: &'a Self::Table) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { Ok(false) })
    }

    /// A barrier passes once the transactions that wrote before [`Self::publish`] have ended.
    fn raise_barrier(&mut self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { Ok(0) })
    }

    /// Every barrier below the result has passed.
    fn horizon(&mut self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { Ok(u64::MAX) })
    }

    /// Describes the transactions that a barrier waits for.
    fn blockers(&mut self, _barrier: u64) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move { Ok(String::new()) })
    }

    /// Whether queries see every transaction that was streamed. It may wait a moment.
    fn is_visible(&mut self) -> BoxFuture<'_, Result<bool>>;

    /// Starts reading. The snapshot of an exact copy is noted in `tracking`, so that the stream skips what it has.
    fn copy<'a>(
        &'a mut self,
        source: Self::Table,
        plan: CopyPlan,
        tracking: &'a mut Self::Tracking,
    ) -> BoxFuture<'a, Result<Box<dyn TableCopy>>>;

    /// Without a log: converts and checks all rows of an atomic copy, before they replace the table.
    fn replacer(&self, _source: &Self::Table, _plan: &CopyPlan) -> Option<Comparer> {
        None
    }

    /// Reads the rows with some values, of a table that has [`SourceTable::references`]. None if a value has no literal.
    fn read_rows<'a>(
        &'a mut self,
        _source: &'a Self::Table,
        _plan: CopyPlan,
        _wanted: &'a [RowsWith],
    ) -> BoxFuture<'a, Result<Option<Vec<Staged>>>> {
        Box::pin(async move {
            Err(Error::internal(
                "the database logs the actions of foreign keys",
            ))
        })
    }

    /// Whether a schema change waits for a lock on the table. All later queries wait behind it.
    fn is_awaited<'a>(&'a mut self, tracking: &'a Self::Tracking) -> BoxFuture<'a, Result<bool>>;
}

/// Moves the start of the next poll, and returns whether the table needs a comparison. An error becomes a notice.
pub type OnCommit = Box<dyn FnOnce() -> BoxFuture<'static, Result<bool>> + Send + Sync>;

/// What a poll found.
pub struct Poll {
    /// The rows that may have changed.
    pub changes: Option<Staged>,
    /// Called only if they were committed.
    pub on_commit: OnCommit,
}

impl Debug for Poll {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Poll")
            .field("changes", &self.changes)
            .finish_non_exhaustive()
    }
}

/// A database without a log, which is asked for the changes of each table.
///
/// Its spools are empty, and its positions are its time in microseconds. Each [`ChangeLog::mark`] raises the position by
/// at least 2, which leaves one rank to the reads of all rows and a higher one to the polls.
pub trait Poller: Database {
    /// Takes over what others have changed in the checkpoint. Returns the tables that have lost their progress.
    fn load(target: &mut Self::Target) -> Vec<String>;

    /// Writes the progress of its tables to the checkpoint.
    fn store(target: &mut Self::Target);

    /// How often all rows of a source are compared. None if it has no column to poll, so that each trigger does that.
    fn reconcile_interval(source: &Self::Table) -> Option<Duration>;

    /// Returns the work of reading the rows that have changed since the last committed poll.
    fn poll(
        &self,
        source: &Self::Table,
        mirror: &Mirror<Self::Tracking>,
        plan: CopyPlan,
    ) -> BoxFuture<'static, Result<Poll>>;
}
