//! Acknowledges lasting warnings.

use tidegate_change::{LastingWarning, Result};
use tidegate_rpc::v1;
use tidegate_rpc::v1::table_service_client::TableServiceClient;
use tidegate_rpc::warning::convert_warnings;

use crate::client::Client;
use crate::repeat::Repeat;
use crate::services::pipeline_service;

impl Client {
    /// Removes a table's warnings with one of the codes, or all if no code is given, and accepts its stops with those codes.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub async fn acknowledge_table(
        &self,
        request: &v1::AcknowledgeTableWarningsRequest,
    ) -> Result<v1::AcknowledgeTableWarningsResponse> {
        let response = self.call(Repeat::Always, |channel| async move {
            let request = self.request(request.clone());
            let mut service = TableServiceClient::new(channel);
            service.acknowledge_table_warnings(request).await
        });
        Ok(response.await?.into_inner())
    }

    /// Removes and returns the warnings of a pipeline that belong to none of its tables.
    ///
    /// # Errors
    /// `NOT_FOUND`.
    pub async fn acknowledge_pipeline_warnings(
        &self,
        name: &str,
        codes: &[String],
    ) -> Result<Vec<LastingWarning>> {
        let response = self.call(Repeat::Always, |channel| async move {
            let request = self.request(v1::AcknowledgePipelineWarningsRequest {
                name: name.to_owned(),
                codes: codes.to_vec(),
            });
            let mut service = pipeline_service(channel);
            service.acknowledge_pipeline_warnings(request).await
        });
        Ok(convert_warnings(response.await?.into_inner().warnings))
    }
}
