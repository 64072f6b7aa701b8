//! Test alerts, and errors that are too long for a gRPC status.

use futures::future::BoxFuture;
use tidegate_change::{Error, Result};
use tidegate_rpc::batch::error_of_message;
use tidegate_rpc::v1;

use crate::client::Client;
use crate::repeat::Repeat;
use crate::services::diagnostics_service;
use crate::token::Channel;

impl Client {
    /// Makes a node post a test message to the webhook of a pipeline file.
    ///
    /// # Errors
    /// `INVALID_SPEC` if the file has no `notify`, or `IO` if the webhook does not accept the message.
    pub async fn send_test_alert(&self, spec: &str) -> Result<()> {
        let response = self.call(Repeat::WhenNotDone, |channel| async move {
            let message = v1::SendTestAlertRequest {
                spec: spec.to_owned(),
            };
            diagnostics_service(channel)
                .send_test_alert(self.request(message))
                .await
        });
        response.await.map(drop)
    }

    /// Fetches the whole text of a truncated error, over the channel that returned it.
    pub(crate) fn whole_error(
        &self,
        channel: Channel,
        error_id: String,
        truncated: Error,
    ) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            let request = self.request(v1::GetErrorRequest { error_id });
            match diagnostics_service(channel).get_error(request).await {
                Ok(response) => error_of_message(response.into_inner()),
                Err(status) => {
                    let hint = format!(
                        "{}\nthis error is truncated; failed to fetch the rest: {}",
                        truncated.hint().unwrap_or_default(),
                        status.message()
                    );
                    truncated.with_hint(hint.trim_start())
                }
            }
        })
    }
}
