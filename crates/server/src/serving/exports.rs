//! Runs a node's exports, a few at a time.

use std::sync::Arc;

use tidegate_apply::Limits;
use tidegate_change::{Error, Result};
use tidegate_query::Rows;
use tidegate_rpc::flight::ExportRequest;
use tokio::sync::OwnedSemaphorePermit;

use super::{CONCURRENT_EXPORTS, Serving};

impl Serving {
    /// The memory of one export.
    pub(crate) fn export_memory(&self) -> u64 {
        self.embedded.options.memory().queries / CONCURRENT_EXPORTS as u64
    }

    /// The memory and temporary space of one export.
    pub(crate) fn export_limits(&self) -> Limits {
        Limits {
            memory_bytes: self.export_memory(),
            spill_directory: Some(self.embedded.spill()),
            threads: None,
        }
    }

    /// Waits until another export may run.
    pub(crate) async fn export_turn(&self) -> Result<OwnedSemaphorePermit> {
        let turn = Arc::clone(&self.exports).acquire_owned().await;
        turn.map_err(|e| Error::internal("the export queue is closed").with_source(e))
    }

    /// Waits for a turn, and starts an export.
    pub(crate) async fn export_files(
        &self,
        request: ExportRequest,
    ) -> Result<(OwnedSemaphorePermit, Rows)> {
        let turn = self.export_turn().await?;
        let embedded = Arc::clone(&self.embedded);
        let limits = self.export_limits();
        let reader = embedded.current_reader().await?;
        let files = self.threads.run(async move {
            reader
                .export_files(request, &embedded.options, limits)
                .await
        });
        Ok((turn, files.await?))
    }
}
