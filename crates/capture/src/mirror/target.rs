//! What the driver needs from the target tables and their pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tempfile::TempDir;
use tidegate_change::pipeline::HaltCause;
pub use tidegate_change::pipeline::Lag;
use tidegate_change::spec::TextComparisons;
use tidegate_change::{Error, Result, Warning, WarningCode};

use super::guards::StoredRows;
use crate::{CopyPlan, Layout, Lsn, Ranges, RemoteFile, RowIds, Staged, StagingMemory};

/// How a pipeline runs.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether it ends when it has caught up.
    pub once: bool,
    /// The current time between two batches.
    pub interval: Duration,
    /// Whether the interval and the spools may grow with the cost of commits.
    pub is_paced: bool,
    /// Most tables that are read at once, each on its own connection.
    pub reads_max: usize,
    /// Most rows in a chunk.
    pub rows_max: usize,
    /// How often a table whose updates are not in the log is compared, even if it seems idle.
    pub compare_interval: Duration,
    /// A single run compares each such table up to this size, even if it seems idle.
    pub once_rows_max: u64,
}

/// What has happened to the tables since the last refresh.
#[derive(Debug, Default)]
pub struct Refreshed {
    /// Those that were dropped, restored, or added to the pipeline file.
    pub rewound: BTreeSet<String>,
    /// Those that may have other positions, or may no longer follow the log.
    pub changed: BTreeSet<String>,
}

/// Whether the tables agree with each other after a batch.
#[derive(Clone, Debug)]
pub struct Level {
    /// Each table without an obstacle has exactly the transactions before this. None if DDL may have been missed.
    pub position: Option<Lsn>,
    /// Why each other table does not, as in "is being copied".
    pub obstacles: BTreeMap<String, &'static str>,
}

/// A message for the user.
#[derive(Clone, Copy, Debug)]
pub enum News<'a> {
    /// A step of a long operation on a table.
    Progress(&'a str, &'a str),
    /// Something that happened to a table, which the pipeline's history keeps too.
    Event(&'a str, &'a str),
    /// Something that may need the user's attention.
    Notice(&'a str),
}

/// What the settings of a target table allow.
#[derive(Clone, Copy, Debug)]
pub struct Profile {
    /// Whether its live rows have the source's values, and a row that is read again by its key corrects them.
    pub is_faithful: bool,
    /// Whether it may lack rows of the source.
    pub filters_rows: bool,
    /// Whether correcting its differences from the source is what its settings ask for.
    pub can_compare: bool,
    /// Whether it has `mode: append`.
    pub appends: bool,
    /// Whether it keeps earlier versions or deleted rows.
    pub keeps_history: bool,
}

/// A table that is ready for a copy.
#[derive(Clone, Copy, Debug)]
pub struct Prepared {
    /// Whether it may have rows that the copy must remove.
    pub replaces: bool,
    /// Whether it keeps history, and so must be read from one snapshot.
    pub needs_snapshot: bool,
    /// Whether readers would see false rows during the copy, so that all of it must be one commit.
    pub is_atomic: bool,
    /// Whether that commit must also have the copies of all other members of the table.
    pub is_joint: bool,
}

/// A change of a source's columns that needs no copy.
#[derive(Debug)]
pub struct Alteration {
    /// The columns before it.
    pub before: Layout,
    /// The columns after it.
    pub layout: Layout,
    /// Old and new names.
    pub renames: Vec<(String, String)>,
    /// The text of each added column's value in existing rows, unless it is NULL.
    pub fills: BTreeMap<String, String>,
}

/// The changes of some members of one merged table.
#[derive(Debug, Default)]
pub struct MemberAlterations {
    /// By member: its change, and the plan for events that outrank its stored rows but none of its later changes.
    pub members: BTreeMap<String, (Alteration, CopyPlan)>,
    /// Whether all members of the table then have the columns that the catalog shows.
    pub are_all_current: bool,
}

/// How the sources of a merged table fit it.
#[derive(Debug, Default)]
pub struct Merged {
    /// The members that it cannot take now.
    pub rejected: Vec<(String, Error)>,
    /// Whether it has columns that no source has.
    pub has_unused_columns: bool,
}

/// The result of altering a table.
#[derive(Debug, Default)]
pub struct Altered {
    /// Why it needs a copy after all.
    pub recopy: Option<&'static str>,
    /// What its readers should know.
    pub warnings: Vec<Warning>,
}

/// What one table receives in a batch.
#[derive(Debug)]
pub struct Delivery {
    /// The events, each file with its name.
    pub files: Vec<(String, Staged)>,
    /// Further events, of a divided copy.
    pub remote: Vec<RemoteFile>,
    /// The positions that it has after them, by name.
    pub positions: BTreeMap<String, i64>,
    /// Its source.
    pub layout: Layout,
    /// Whether this is the whole of an atomic copy.
    pub is_whole_copy: bool,
    /// Whether that copy is [joint](Prepared::is_joint).
    pub is_joint: bool,
    /// A query that finds the rows with invalid values in the database.
    pub invalid_rows: Option<String>,
    /// Whether the first file has logged changes, and the other events are a large key range of a copy.
    pub(super) has_large_range: bool,
}

impl Delivery {
    /// Takes the copied rows, if they should be committed before the changes. Alone they are in key order, and become
    /// a data file that overlaps no other chunk's. The changes still win, because they have later sequences.
    pub fn take_large_range(&mut self) -> Option<Self> {
        std::mem::take(&mut self.has_large_range).then(|| Self {
            files: self.files.split_off(1),
            remote: std::mem::take(&mut self.remote),
            positions: BTreeMap::new(),
            layout: self.layout.clone(),
            is_whole_copy: false,
            is_joint: false,
            invalid_rows: self.invalid_rows.clone(),
            has_large_range: false,
        })
    }
}

/// Turns the rows of the source into the events that correct one version of a table.
pub type Comparer = Box<dyn FnOnce(Vec<Staged>) -> BoxFuture<'static, Result<Vec<Staged>>> + Send>;

/// The tables of a pipeline, and its checkpoint. A `table` may be a [member](super::member_name) of a merged one.
pub trait Target: Status + Checkpoint + Routing + Tables + Send + Sync {
    /// How it runs.
    fn options(&self) -> Options;

    /// Time on a monotonic clock.
    fn elapsed(&self) -> Duration;

    /// The same clock, for a background task.
    fn clock(&self) -> Box<dyn Fn() -> Duration + Send>;

    /// Does the pipeline's other work between two batches. Returns whether the checkpoint may have changed.
    fn after_batch(&mut self) -> bool;

    /// Notes that a table has received a complete copy of its source.
    fn note_copy(&mut self, _table: &str, _rows: u64) {}

    /// Has a table verified and repaired soon, within the budget of verification. Returns false if either is off.
    fn request_pass(&mut self, _table: &str) -> bool {
        false
    }

    /// Verifies the tables that are due, once a single run has caught up. Returns true if that needs the tables to catch
    /// up again, and is then called again to continue.
    fn verify_single_run(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// Reports the end of a batch to those who asked a paced pipeline to commit.
    fn answer_requests(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Milliseconds since the Unix epoch.
    fn now_ms(&self) -> i64;

    /// Resolves when the run is stopped.
    fn stopped(&self) -> BoxFuture<'static, Error>;

    /// The memory in which chunks may wait for their commit; none if it needs files.
    fn staging_memory(&self) -> Option<StagingMemory> {
        None
    }

    /// A new temporary directory.
    ///
    /// # Errors
    /// `IO`.
    fn scratch(&self) -> Result<TempDir>;
}

/// What the user sees of each table: messages, warnings, errors and lag.
pub trait Status {
    /// Tells the user.
    fn report(&mut self, news: News<'_>);

    /// Keeps a warning with a table.
    fn warn<'a>(&'a mut self, table: &'a str, warning: Warning) -> BoxFuture<'a, Result<()>>;

    /// Removes a table's warnings whose cause has ended.
    fn withdraw<'a>(
        &'a mut self,
        table: &'a str,
        codes: &'a [WarningCode],
    ) -> BoxFuture<'a, Result<()>>;

    /// Whether a table may be written now.
    fn is_due(&self, table: &str) -> bool;

    /// Whether a table has an error.
    fn has_failed(&self, table: &str) -> bool;

    /// Records a table's error, and schedules its retry.
    fn fail(&mut self, table: &str, error: &Error);

    /// Stops a table until a command continues it. Meanwhile it has failed, and is never due.
    fn halt(&mut self, table: &str, cause: HaltCause, error: &Error);

    /// Whether a table is stopped in that way.
    fn is_halted(&self, _table: &str) -> bool {
        false
    }

    /// Has a failing table park its changes in the lake, if a copy could not rebuild it. Returns whether it parks them,
    /// and its latest attempt has not failed.
    fn park(&mut self, _table: &str) -> bool {
        false
    }

    /// Whether a table takes logged changes now, to apply them or to park them.
    fn takes_log(&self, table: &str) -> bool {
        self.is_due(table)
    }

    /// Clears a table's error.
    fn succeed(&mut self, table: &str);

    /// A table's lag.
    fn lag(&self, table: &str) -> Lag;

    /// Records a table's lag.
    fn set_lag(&mut self, table: &str, lag: Lag);
}

/// The durable progress of the pipeline and of its tables.
pub trait Checkpoint {
    /// Reads the tables' positions.
    fn refresh(&mut self) -> BoxFuture<'_, Result<Refreshed>>;

    /// Saves the checkpoint.
    fn save(&mut self) -> BoxFuture<'_, Result<()>>;

    /// Records the tables' versions if they agree, or else why not. Returns whether that changed the checkpoint.
    fn note_level(&mut self, level: Level) -> bool;

    /// Checks that the checkpoint has room for a new table, which with other new ones needs so many bytes.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED`.
    fn check_room(&self, table: &str, bytes: usize) -> Result<()>;

    /// A position that was committed to a table.
    fn position(&self, table: &str, name: &str) -> Option<i64>;

    /// A number that rises with each commit to a table, and never repeats.
    fn next_version(&self, table: &str) -> i64;
}

/// Which source tables the pipeline writes to which targets.
pub trait Routing {
    /// Whether the pipeline has a position in the log, or a table that is not polled.
    fn needs_log(&self) -> bool;

    /// The tables that follow the log, in order.
    fn tables(&self) -> Vec<String>;

    /// Whether a table is one of [`Self::tables`].
    fn follows_log(&self, table: &str) -> bool;

    /// Registers all source tables that exist. Returns the positions of each target's sources among them.
    fn route(&mut self, sources: &[String]) -> BTreeMap<String, Vec<usize>>;
}

/// The settings, columns and rows of the target tables.
pub trait Tables {
    /// Identifies the settings that choose and name a table's columns.
    fn selection(&self, table: &str) -> u64;

    /// Whether a query computes a table's columns.
    fn has_transform(&self, table: &str) -> bool;

    /// Whether a table has rows that a truncate must not remove unasked.
    fn refuses_truncates(&self, _table: &str) -> bool {
        false
    }

    /// Whether a table refuses truncates, or is an append table.
    fn guards_rows(&self, _table: &str) -> bool {
        false
    }

    /// Whether an append table has rows that its source lacks, if that is known. It is false for any other table.
    fn has_kept_rows(&self, _table: &str) -> Option<bool> {
        Some(false)
    }

    /// Records the answer to [`Self::has_kept_rows`], if the table is an append table.
    fn note_kept_rows(&mut self, _table: &str, _has_kept_rows: bool) {}

    /// Whether the user has acknowledged that the log lacks some changes of a table.
    fn accepts_missed_changes<'a>(
        &'a self,
        _table: &'a str,
        _code: WarningCode,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// Whether [`Self::convert`] may ask the source for values that these changes lack.
    fn reads_source(&self, _table: &str, _changes: &Staged) -> bool {
        false
    }

    /// Notes that a table's filter now depends on other types than when its rows were selected.
    fn note_filter_types<'a>(
        &'a mut self,
        _table: &'a str,
        _layout: &'a Layout,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Notes the marks that the catalog now gives the columns of each table.
    fn note_text_comparisons(&mut self, _tables: BTreeMap<String, TextComparisons>) {}

    /// Stores the noted marks in a table that has its source's columns.
    fn store_text_comparisons<'a>(&'a mut self, _table: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether a table takes copied rows as they are, so that they need not pass through this node.
    fn takes_remote_files(&self, _table: &str) -> bool {
        false
    }

    /// Why a table must be copied again, because a hidden column of its source has another name now.
    ///
    /// # Errors
    /// If a column may hold hidden values, so that the table must stop.
    fn hiding_change(&self, _table: &str, _source: &str) -> Result<Option<&'static str>> {
        Ok(None)
    }

    /// What the checkpoint may keep instead of those `fills` that belong to hidden columns.
    fn hidden_fills<'a>(
        &'a self,
        _table: &'a str,
        _fills: &'a BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Option<String>>>> {
        Box::pin(async { Ok(BTreeMap::new()) })
    }

    /// How the rows of a source without a key must be identified in an existing table.
    fn row_ids<'a>(
        &'a self,
        _table: &'a str,
        _layout: &'a Layout,
    ) -> BoxFuture<'a, Result<RowIds>> {
        Box::pin(async { Ok(RowIds::default()) })
    }

    /// What an existing table's settings allow.
    fn profile<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<Profile>>;

    /// Creates or alters a table for a new copy. `is_indexed` if an index of the source has the key. It fails with
    /// `TABLE_DIFFERS` if the table is to keep its rows, and cannot.
    fn prepare<'a>(
        &'a mut self,
        table: &'a str,
        layout: &'a Layout,
        is_indexed: bool,
        stored_rows: StoredRows,
    ) -> BoxFuture<'a, Result<Prepared>>;

    /// Returns the work of giving a table other columns, which may rewrite it.
    fn alter<'a>(
        &'a mut self,
        table: &'a str,
        alteration: Alteration,
    ) -> BoxFuture<'a, Result<BoxFuture<'static, Result<Altered>>>>;

    /// Gives members of a merged table other columns, and returns the result of each.
    fn alter_members<'a>(
        &'a mut self,
        table: &'a str,
        alterations: MemberAlterations,
    ) -> BoxFuture<'a, Result<BTreeMap<String, Altered>>>;

    /// Notes the columns of all members of a merged table.
    fn describe_members<'a>(
        &'a mut self,
        table: &'a str,
        layouts: BTreeMap<String, Layout>,
    ) -> BoxFuture<'a, Merged>;

    /// Removes the columns of a merged table that none of its members has.
    fn remove_unused_columns<'a>(&'a mut self, table: &'a str) -> BoxFuture<'a, Result<()>>;

    /// Applies a table's settings to logged changes, or to copied rows.
    fn convert<'a>(
        &'a self,
        table: &'a str,
        layout: &'a Layout,
        file: Staged,
        is_logged: bool,
    ) -> BoxFuture<'a, Result<Option<Staged>>>;

    /// Some of the source's columns in the live rows of a table; none if it lacks one. Rows outside `ranges` may be left out.
    fn stored_rows<'a>(
        &'a self,
        table: &'a str,
        columns: &'a [String],
        ranges: Option<&'a Ranges>,
    ) -> BoxFuture<'a, Result<Option<BoxStream<'static, Result<RecordBatch>>>>>;

    /// Compares with the current version of a table, within the ranges of the plan if it has any.
    fn comparer<'a>(
        &'a self,
        table: &'a str,
        layout: &'a Layout,
        plan: &'a CopyPlan,
    ) -> BoxFuture<'a, Result<Comparer>>;

    /// Commits to all tables at once. Returns those that committed; the failures of the others are recorded.
    fn commit(
        &mut self,
        deliveries: BTreeMap<String, Delivery>,
    ) -> BoxFuture<'_, Result<BTreeSet<String>>>;
}
