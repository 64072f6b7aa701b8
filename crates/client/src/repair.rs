//! Diagnosing and repairing the contents of a table.

use tidegate_change::{BatchResult, Result};
use tidegate_rpc::batch::result_from;
use tidegate_rpc::v1;

use crate::client::Client;
use crate::repeat::Repeat;
use crate::services::maintenance_service;

impl Client {
    /// Returns what a table stores for a key, and the commit that wrote it. Key and result are JSON.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, `INVALID_ARGUMENT` for an invalid key, or storage errors.
    pub async fn explain_key(&self, table: &str, key: &str) -> Result<String> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::ExplainKeyRequest {
                table: table.to_owned(),
                key: key.to_owned(),
            };
            maintenance_service(channel)
                .explain_key(self.request(message))
                .await
        });
        Ok(response.await?.into_inner().explanation)
    }

    /// Applies quarantined events, once. Returns `None` if there is nothing to replay.
    ///
    /// # Errors
    /// The errors of a batch. A failed replay leaves the events in quarantine.
    pub async fn replay_rejects(&self, table: &str, dry_run: bool) -> Result<Option<BatchResult>> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::ReplayRejectsRequest {
                table: table.to_owned(),
                dry_run,
            };
            maintenance_service(channel)
                .replay_rejects(self.request(message))
                .await
        });
        let v1::ReplayRejectsResponse { batch_id, result } = response.await?.into_inner();
        result
            .map(|result| result_from(table, &batch_id, result))
            .transpose()
    }
}
