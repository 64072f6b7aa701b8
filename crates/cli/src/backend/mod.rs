//! The interface through which commands reach tables, in a local directory or in a cluster.

mod batches;
mod local;
mod remote;

use async_trait::async_trait;
use futures::future::BoxFuture;
use serde_json::Value;
use tidegate_change::{BatchResult, Result, TableSpec, TableVersion};
use tidegate_client::flight::{ExportRequest, Ticket};
use tidegate_client::v1;
use tidegate_query::{Rows, StreamedChanges};
use tidegate_server::{
    HistoryLine, Optimized, OwnerChoice, RecoveredTable, Restored, TableCheck, TableDescription,
    TableListing, VacuumReport,
};
use v1::TableSource;

pub(crate) use batches::{ApplyRequest, BatchLine, BatchStatus};
pub(crate) use local::Local;
pub(crate) use remote::Remote;
pub(crate) use remote::responses::{check_of, optimized_of, report_of};

/// Operations that work the same way locally and against a cluster.
#[async_trait(?Send)]
pub(crate) trait Backend: Send + Sync {
    /// Creates a table. `text` is the spec as the user wrote it.
    async fn create_table(&self, spec: TableSpec, text: &str) -> Result<TableVersion>;

    /// Replaces a table's spec.
    async fn alter_table(&self, table: &str, spec: TableSpec, text: &str) -> Result<TableVersion>;

    /// Registers an existing table, and returns its name and version.
    async fn adopt_table(
        &self,
        location: &str,
        name: Option<&str>,
    ) -> Result<(String, TableVersion)>;

    /// Ends the quarantine of a table.
    async fn release_table(&self, table: &str) -> Result<TableVersion>;

    /// Removes and returns a table's warnings with one of the codes, or all if no code is given.
    async fn acknowledge(
        &self,
        request: &v1::AcknowledgeTableWarningsRequest,
    ) -> Result<v1::AcknowledgeTableWarningsResponse>;

    /// Lists the sources of a table's numbered batches by name.
    async fn sources(&self, table: &str) -> Result<Vec<TableSource>>;

    /// Forgets such sources, and returns the names that the table had.
    async fn forget_sources(&self, table: &str, sources: &[String]) -> Result<Vec<String>>;

    /// Lists the tables by name.
    async fn list_tables(&self) -> Result<Vec<TableListing>>;

    /// Describes a table.
    fn describe_table<'a>(&'a self, table: &'a str) -> BoxFuture<'a, Result<TableDescription>>;

    /// Lists the versions of a table, latest first.
    async fn history(&self, table: &str, limit: Option<usize>) -> Result<Vec<HistoryLine>>;

    /// Applies a batch and shows its progress.
    async fn apply(&self, request: &ApplyRequest) -> Result<BatchStatus>;

    /// Lists the batches of a table, latest first.
    async fn list_batches(&self, table: &str, limit: usize) -> Result<Vec<BatchLine>>;

    /// Returns the status of a batch.
    async fn batch(&self, table: &str, batch_id: &str) -> Result<BatchStatus>;

    /// Reads rows, changes or rejects.
    fn rows(&self, ticket: Ticket) -> BoxFuture<'_, Result<StreamedChanges>>;

    /// Returns the files of an export.
    async fn export(&self, request: ExportRequest) -> Result<Rows>;

    /// Returns the stored state of one key.
    async fn explain(&self, table: &str, key: &Value) -> Result<Value>;

    /// Applies quarantined events; `None` if there are none.
    async fn replay_rejects(&self, table: &str, dry_run: bool) -> Result<Option<BatchResult>>;

    /// Compacts a table.
    async fn optimize(&self, table: &str, full: bool) -> Result<Optimized>;

    /// Returns a table to an earlier version.
    async fn restore(&self, table: &str, version: TableVersion) -> Result<Restored>;

    /// Registers or updates all tables of the lake.
    async fn recover_lake(&self, choice: Option<OwnerChoice>) -> Result<Vec<RecoveredTable>>;

    /// Deletes expired files.
    async fn vacuum(&self, table: &str, dry_run: bool) -> Result<VacuumReport>;

    /// Erases keys and returns the receipt, or in a dry run the cost.
    async fn erase(&self, table: &str, erasure: &v1::ErasureJob, dry_run: bool) -> Result<Value>;

    /// Searches a table's files for its erased keys.
    async fn verify_erasures(&self, table: &str) -> Result<tidegate_server::ErasureSearch>;

    /// Checks a table's files and, optionally, its key index.
    async fn verify(&self, table: &str, with_index: bool) -> Result<TableCheck>;
}
