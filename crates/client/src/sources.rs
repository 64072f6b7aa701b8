//! Lists and forgets the sources of numbered batches.

use tidegate_change::Result;
use tidegate_rpc::v1;
use tidegate_rpc::v1::table_service_client::TableServiceClient;

use crate::client::Client;
use crate::repeat::Repeat;

const PAGE_SIZE: u32 = 1_000;

impl Client {
    /// All sources of a table's numbered batches, in name order.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`.
    pub async fn table_sources(&self, table: &str) -> Result<Vec<v1::TableSource>> {
        let mut sources = Vec::new();
        let mut token = String::new();
        loop {
            let page_token = &token;
            let response = self.call(Repeat::Always, |channel| async move {
                let request = self.request(v1::ListTableSourcesRequest {
                    table: table.to_owned(),
                    page_size: PAGE_SIZE,
                    page_token: page_token.clone(),
                });
                let mut service = TableServiceClient::new(channel);
                service.list_table_sources(request).await
            });
            let page = response.await?.into_inner();
            sources.extend(page.sources);
            if page.next_page_token.is_empty() {
                return Ok(sources);
            }
            token = page.next_page_token;
        }
    }

    /// Forgets sources, and returns the names that the table had. A batch that one of them repeats may apply again.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or `INVALID_ARGUMENT` for the source of an existing pipeline.
    pub async fn forget_table_sources(
        &self,
        table: &str,
        sources: &[String],
    ) -> Result<Vec<String>> {
        let response = self.call(Repeat::Always, |channel| async move {
            let request = self.request(v1::ForgetTableSourcesRequest {
                table: table.to_owned(),
                sources: sources.to_vec(),
            });
            let mut service = TableServiceClient::new(channel);
            service.forget_table_sources(request).await
        });
        Ok(response.await?.into_inner().sources)
    }
}
