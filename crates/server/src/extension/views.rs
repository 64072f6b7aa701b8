//! The data that extensions provide to metrics and the console.

use arrow::array::RecordBatch;
use async_trait::async_trait;
use serde::Serialize;
use tidegate_change::{LastingWarning, Result};

use crate::access::Caller;

/// Reports the status of pipelines.
#[async_trait]
pub trait PipelineMonitor: Send + Sync {
    /// All pipelines of the cluster.
    async fn pipelines(&self) -> Result<Vec<PipelineView>>;
}

/// The status of a pipeline.
#[derive(Clone, Debug, Default)]
pub struct PipelineView {
    /// The pipeline's name.
    pub name: String,
    /// A short description of the source, without secrets.
    pub source: String,
    /// For example `running`, `paused` or `failed`.
    pub state: String,
    /// The node that runs the pipeline.
    pub owner: Option<u64>,
    /// The current error of the pipeline as a whole.
    pub error: Option<String>,
    /// Unacknowledged warnings that belong to no single table.
    pub warnings: Vec<LastingWarning>,
    /// Its target tables.
    pub tables: Vec<PipelineTableView>,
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
    /// The table's current error.
    pub error: Option<String>,
}

/// Runs SQL queries for the console.
#[async_trait]
pub trait ReadOnlySql: Send + Sync {
    /// Returns at most `max_rows` rows. Rejects statements that change anything, whatever the caller's roles.
    async fn query(&self, caller: &Caller, sql: &str, max_rows: usize) -> Result<RecordBatch>;
}
