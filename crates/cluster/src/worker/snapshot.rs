//! Loads a version that a worker has not cached. If that would replay many commits, the job's coordinator sends it.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use bytes::Bytes;
use futures::StreamExt;
use tidegate_apply::job::{CallError, Called, Fetched, Peer, TableAt};
use tidegate_change::{Error, Result, TableVersion};
use tidegate_delta::{DeltaLog, TableSnapshot};

use super::{Fetch, Worker};

impl Worker {
    /// Lets the workers of a job that this node coordinates fetch its snapshot.
    pub(crate) fn serve_snapshot(&self, secret: u64, snapshot: &Arc<TableSnapshot>) -> bool {
        let runner = self.served().get(&secret).cloned();
        runner.is_some_and(|runner| runner.serve_snapshot(snapshot))
    }

    pub(super) async fn load_snapshot(
        &self,
        secret: u64,
        table: &TableAt,
        log: &DeltaLog,
    ) -> Result<TableSnapshot> {
        if let Some(coordinator) = &table.served_by {
            match self
                .fetch_if_far_behind(secret, coordinator, log, table.version)
                .await
            {
                Ok(Some(snapshot)) => {
                    tracing::info!(table_id = %table.id, "received the table's snapshot from the coordinator");
                    return Ok(snapshot);
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(table_id = %table.id, %error, "failed to fetch the table's snapshot; replaying its log");
                }
            }
        }
        log.snapshot(Some(table.version)).await
    }

    /// Fetches an uncommitted version, which the log cannot provide.
    pub(super) async fn fetch_branch(
        &self,
        secret: u64,
        table: &TableAt,
    ) -> Result<Arc<TableSnapshot>> {
        let coordinator = table.served_by.as_ref();
        let coordinator =
            coordinator.ok_or_else(|| Error::internal("no node serves the job's branch"))?;
        self.fetch_snapshot(secret, coordinator, table.version)
            .await
            .map(Arc::new)
    }

    async fn fetch_snapshot(
        &self,
        secret: u64,
        coordinator: &Peer,
        version: TableVersion,
    ) -> Result<TableSnapshot> {
        let what = Fetched::Snapshot;
        let rows = self.fetch_from(coordinator, Fetch { secret, what }).await;
        let chunks = rows.map_err(CallError::into_error)?.map(chunk_of).boxed();
        TableSnapshot::from_chunks(version, chunks).await
    }

    async fn fetch_if_far_behind(
        &self,
        secret: u64,
        coordinator: &Peer,
        log: &DeltaLog,
        version: TableVersion,
    ) -> Result<Option<TableSnapshot>> {
        if !log.has_long_tail(version).await? {
            return Ok(None);
        }
        let snapshot = self.fetch_snapshot(secret, coordinator, version).await?;
        // The cache identifies a snapshot by its commit in the log, which may have been rolled back.
        let is_in_log = snapshot.in_commit_timestamp_ms == Some(log.timestamp_of(version).await?);
        Ok(is_in_log.then_some(snapshot))
    }
}

fn chunk_of(rows: Called<RecordBatch>) -> Result<Bytes> {
    let rows = rows.map_err(CallError::into_error)?;
    let column = rows.columns().first().filter(|_| rows.num_rows() == 1);
    let values = column.and_then(|column| column.as_binary_opt::<i32>());
    let values = values.ok_or_else(|| Error::internal("invalid chunk of a snapshot"))?;
    Ok(Bytes::copy_from_slice(values.value(0)))
}
