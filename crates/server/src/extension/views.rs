//! The data that extensions provide to metrics and the console.

use std::collections::BTreeMap;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidegate_change::stop::{StopRemedy, TableStop};
use tidegate_change::{Code, Error, LastingWarning, Result, Warning};
use tidegate_engine::access::Caller;
use tidegate_engine::monitoring::PartitionLagView;

/// Reports on pipelines, and controls them. Reads use this node's state, so they need no quorum.
pub trait PipelineMonitor: Send + Sync {
    /// All pipelines of the cluster.
    fn pipelines(&self) -> BoxFuture<'_, Result<Vec<PipelineView>>>;

    /// A pipeline's recent events, oldest first.
    fn events<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<PipelineEventView>>>;

    /// The stored pipeline file, without secrets.
    fn definition<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<serde_json::Value>>;

    /// The lag of each of a pipeline's tables since this node started, for at most a day, oldest first.
    fn lag_history(&self, name: &str) -> BTreeMap<String, Vec<LagSample>>;

    /// Pauses or resumes a pipeline for the client named `by`, which must already be authorized.
    fn set_paused<'a>(
        &'a self,
        name: &'a str,
        is_paused: bool,
        by: &'a str,
    ) -> BoxFuture<'a, Result<()>>;

    /// Removes and returns the pipeline's own warnings with one of the codes, or all if no code is given.
    fn acknowledge<'a>(
        &'a self,
        name: &'a str,
        codes: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<LastingWarning>>>;

    /// Runs an operation for the client named `by`, which must already be authorized. Returns the response as JSON.
    fn operate(
        &self,
        name: String,
        operation: PipelineOperation,
        by: String,
    ) -> BoxFuture<'static, Result<serde_json::Value>>;

    /// Runs a mirror's preflight, and lists the tables of its database. Changes nothing.
    fn check_mirror<'a>(&'a self, request: &'a MirrorRequest)
    -> BoxFuture<'a, Result<MirrorCheck>>;

    /// Stores a mirror that passes its preflight, for the admin named `by`. Returns the pipeline's name.
    fn start_mirror<'a>(
        &'a self,
        request: &'a MirrorRequest,
        by: &'a str,
    ) -> BoxFuture<'a, Result<String>>;
}

/// What the console can do with a pipeline. Each variant is named like the last part of its route.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum PipelineOperation {
    /// Lists the tables of a mirror's database that can be added.
    Unselected {},
    /// Edits the file of a stored mirror.
    Select {
        /// Source tables to mirror.
        #[serde(default)]
        add: Vec<String>,
        /// Source tables to stop mirroring.
        #[serde(default)]
        exclude: Vec<String>,
        /// Whether it only returns the warnings of the edit.
        #[serde(default)]
        dry_run: bool,
    },
    /// Copies tables again.
    Recopy {
        /// The target. Without it and a source, the whole mirror starts over.
        table: Option<String>,
        /// The source table.
        source: Option<String>,
    },
    /// Requests a comparison with the database.
    Verify {
        /// None selects all tables.
        table: Option<String>,
    },
    /// Acknowledges all warnings, and drops retired tables.
    Clean {
        /// The tables whose drop the user has confirmed. None makes it a dry run.
        table_ids: Option<Vec<String>>,
    },
    /// Removes the pipeline and its replication slot.
    Drop {
        /// Whether to drop a mirror whose database is unreachable.
        #[serde(default)]
        force: bool,
    },
}

/// A mirror to set up.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MirrorRequest {
    /// `env:NAME` or `file:PATH`, where the node finds the database's URL.
    pub url: String,
    /// The pipeline's name. Defaults to the database's.
    pub name: Option<String>,
    /// A PostgreSQL publication that an administrator made.
    pub publication: Option<String>,
    /// Names of the form `schema.table`. Defaults to all present and future tables of the default schema.
    pub tables: Option<Vec<String>>,
    /// Whether all present and future tables of the default schema are mirrored in addition to `tables`.
    #[serde(default)]
    pub whole_schema: bool,
    /// The tables to leave out.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// The tables that also get a history table with commit times.
    #[serde(default)]
    pub history: Vec<String>,
    /// The columns to mask.
    #[serde(default)]
    pub masks: Vec<MirrorMask>,
    /// `env:NAME` or `file:PATH`, where the node finds the secret of hashed columns.
    pub mask_secret: Option<String>,
    /// The type for numeric columns without a precision, or with more digits than Delta has.
    pub numeric: Option<String>,
    /// Whether the tables also get Iceberg metadata.
    #[serde(default)]
    pub iceberg: bool,
    /// Sets `verify.repair`, which is also the default.
    #[serde(default)]
    pub repair: bool,
    /// Whether the mirror starts although PostgreSQL retains WAL without a limit.
    #[serde(default)]
    pub unlimited_wal: bool,
    /// Whether the mirror may replace the rows of tables that came from another database.
    #[serde(default)]
    pub replace_tables: bool,
}

/// A masked column of a mirror.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MirrorMask {
    /// `schema.table`
    pub source: String,
    /// The column's name.
    pub column: String,
    /// `hash` or `null`.
    pub mask: String,
}

/// The result of a mirror's preflight.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorCheck {
    /// The pipeline's name.
    pub name: String,
    /// The pipeline file.
    pub file: String,
    /// Whether the database is PostgreSQL.
    pub is_postgres: bool,
    /// The database's tables, unless the obstacle prevents listing them.
    pub tables: Vec<MirrorTable>,
    /// Why the mirror cannot start.
    pub obstacle: Option<MirrorObstacle>,
    /// What the mirror would do with each table, as `pipeline validate` prints it.
    pub plan: Vec<MirrorStep>,
}

/// A step of a mirror's plan.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorStep {
    /// The target.
    pub table: String,
    /// For example `create`, `skip` or `fail`.
    pub action: String,
    /// Why.
    pub reason: String,
}

/// A table of a source database.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorTable {
    /// `schema.table`
    pub source: String,
    /// Its target, if it is selected.
    pub table: Option<String>,
    /// Whether the target exists.
    pub exists: bool,
    /// Whether it is in the default schema.
    pub in_default_schema: bool,
    /// Its key columns.
    pub keys: Vec<String>,
    /// Its other columns, which can be masked.
    pub value_columns: Vec<String>,
    /// The database's estimate of its rows.
    pub rows: Option<u64>,
}

/// A failed preflight.
#[derive(Clone, Debug, Serialize)]
pub struct MirrorObstacle {
    /// The error code.
    pub code: String,
    /// What is wrong.
    pub message: String,
    /// How to fix it, if there is no SQL for that.
    pub hint: Option<String>,
    /// The statements that fix it.
    pub sql: Option<String>,
}

/// The status of a pipeline.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PipelineView {
    /// The pipeline's name.
    pub name: String,
    /// A short description of the source, without secrets.
    pub source: String,
    /// For example `running`, `paused` or `failed`.
    pub state: String,
    /// Whether a command runs it, so that it cannot be paused.
    pub is_foreground: bool,
    /// The node that runs the pipeline.
    pub owner: Option<u64>,
    /// The current error of the pipeline as a whole.
    pub error: Option<String>,
    /// The step that its hint names.
    pub remedy: Option<StopRemedy>,
    /// How to fix it.
    pub hint: Option<String>,
    /// When it began.
    pub error_since_ms: Option<i64>,
    /// The client that paused the pipeline.
    pub paused_by: Option<String>,
    /// When it was paused.
    pub paused_ms: Option<i64>,
    /// Unacknowledged warnings that belong to no single table.
    pub warnings: Vec<LastingWarning>,
    /// Whether it has had a replication slot, even if the retained WAL is unknown.
    pub retains_wal: bool,
    /// The bytes of WAL that its replication slot keeps in the source database.
    pub retained_wal_bytes: Option<u64>,
    /// The bytes that the database may write before it invalidates the slot, if it has a limit.
    pub safe_wal_bytes: Option<u64>,
    /// The interval of a paced pipeline. This much lag is expected.
    pub paced_interval_seconds: Option<f64>,
    /// The last measurement of `retained_wal_bytes`. It keeps an alert firing while the database is unreachable.
    pub last_retained_wal_bytes: Option<u64>,
    /// The last measurement of `safe_wal_bytes`.
    pub last_safe_wal_bytes: Option<u64>,
    /// Its target tables.
    pub tables: Vec<PipelineTableView>,
    /// For a mirror: the state of each source table, once for each of its targets.
    pub source_tables: Vec<SourceTableView>,
}

/// The stored state of a source table in one of its targets.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SourceTableView {
    /// `schema.table`
    pub source: String,
    /// The target, which need not exist.
    pub table: String,
    /// For example `following` or `not_followed`.
    pub state: String,
    /// Why it has this state; may be empty.
    pub reason: String,
    /// The command, SQL or edit that ends the state; may be empty.
    pub remedy: String,
    /// Whether the target has rows of the source, and no longer receives its changes.
    pub is_stale: bool,
    /// When it entered the state.
    pub since_ms: Option<i64>,
}

/// The status of one target table of a pipeline.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PipelineTableView {
    /// The table's name.
    pub table: String,
    /// Source events that are not committed yet, if known.
    pub lag_events: Option<u64>,
    /// How far the table is behind its source, if known.
    pub lag_seconds: Option<f64>,
    /// Offsets, files or source versions that are not committed yet.
    pub pending: u64,
    /// The rows that its copy has committed, until the copy ends.
    pub copied_rows: Option<u64>,
    /// The table's current error.
    pub error: Option<String>,
    /// That error with its remedy.
    #[serde(skip)]
    pub stop: Option<TableStop>,
    /// How to fix it.
    pub hint: Option<String>,
    /// When it began.
    pub error_since_ms: Option<i64>,
    /// The keys that differed from the database in the latest scheduled comparison, unless it was skipped or failed.
    pub differences: Option<u64>,
    /// Whether that comparison failed.
    pub verify_failed: bool,
    /// When it finished.
    pub verified_ms: Option<i64>,
    /// Why it was skipped or failed.
    pub verify_reason: Option<String>,
    /// The bytes that comparisons have read from the database in the last 24 hours.
    pub verify_bytes_per_day: Option<u64>,
    /// When a comparison last found the table equal to its source.
    pub equal_ms: Option<i64>,
    /// For a mirror: the state of the source table that most needs attention.
    pub state: Option<String>,
    /// Its lag in each Kafka partition, if known.
    pub partitions: Vec<PartitionLagView>,
}

/// Something that happened to a pipeline.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PipelineEventView {
    /// When.
    pub time_ms: i64,
    /// For example `error`, `paused` or `owner`.
    pub kind: String,
    /// The table, if it concerns only one.
    pub table: Option<String>,
    /// A description.
    pub message: String,
    /// An error's code.
    pub code: Option<String>,
    /// How to fix an error.
    pub hint: Option<String>,
    /// The client that requested it.
    pub by: Option<String>,
    /// The id of the new owner.
    pub node: Option<String>,
}

/// A table's lag at one time, or its highest lag in a period that begins then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct LagSample {
    /// When.
    pub time_ms: i64,
    /// How far the table was behind its source, if known.
    pub lag_seconds: Option<f64>,
    /// Source events that were not committed, if known.
    pub lag_events: Option<u64>,
}

/// The rows and the warnings of one statement.
pub type ConsoleResult = (RecordBatch, Vec<Warning>);

/// Runs SQL queries for the console.
pub trait ConsoleSql: Send + Sync {
    /// Returns at most `max_rows` rows and the warnings of each query, or else of the last statement. Rejects statements that change anything, whatever the caller's roles.
    fn query<'a>(
        &'a self,
        caller: &'a Caller,
        sql: &'a str,
        max_rows: usize,
    ) -> BoxFuture<'a, Result<Vec<ConsoleResult>>>;

    /// Refreshes a materialized view as the caller's statement would, and returns what was done.
    fn refresh<'a>(&'a self, _caller: &'a Caller, _view: &'a str) -> BoxFuture<'a, Result<String>> {
        Box::pin(async {
            Err(Error::new(
                Code::Unsupported,
                "this node does not refresh views",
            ))
        })
    }
}
