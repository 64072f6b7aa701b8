//! Comparisons of a mirror with its database.

use tidegate_change::Result;
use tidegate_rpc::v1;

use crate::client::Client;
use crate::repeat::Repeat;
use crate::services::pipeline_service;

impl Client {
    /// Makes a running mirror compare one table, or all, with the database. The results appear in its status.
    ///
    /// # Errors
    /// `NOT_FOUND` for an unknown pipeline or table, or `INVALID_ARGUMENT` if the mirror is not running.
    pub async fn request_pipeline_verification(
        &self,
        name: &str,
        table: Option<&str>,
    ) -> Result<()> {
        let response = self.call(Repeat::Always, |channel| async move {
            let message = v1::RequestPipelineVerificationRequest {
                name: name.to_owned(),
                table: table.map(str::to_owned),
            };
            let mut service = pipeline_service(channel);
            service
                .request_pipeline_verification(self.request(message))
                .await
        });
        response.await.map(drop)
    }
}
