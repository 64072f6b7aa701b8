//! The exchange of link reports: `tidegate.internal.v1.LinkService`.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{Ready, ready};
use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};
use tidegate_rpc::internal::link_service_client::LinkServiceClient;
use tidegate_rpc::internal::link_service_server::{LinkService, LinkServiceServer};
use tidegate_rpc::internal::{ExchangeReportsRequest, ExchangeReportsResponse};
use tidegate_rpc::status::status_of;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::messages::{from_json, to_json};
use crate::grpc_methods;
use crate::links::{LinkRecord, Timing};
use crate::metadata::NodeId;

/// Both sides of the exchange. Neither waits for the log, the store or the work threads.
#[derive(Clone, Debug)]
pub struct ReportExchange {
    /// This node's record.
    pub record: Arc<LinkRecord>,
    /// Measures round trips and skew.
    pub clock: Arc<dyn Clock>,
}

impl ReportExchange {
    /// The service, for a server to add.
    #[must_use]
    pub fn service(self) -> LinkServiceServer<Self> {
        LinkServiceServer::new(self)
    }

    /// Exchanges reports with a node.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the call fails, or `INVALID_ARGUMENT` for an invalid response.
    pub async fn call(&self, channel: Channel, to: Option<NodeId>) -> Result<Timing> {
        let reports = to_json("link reports", &self.record.message_for(to))?;
        let sent_ms = self.clock.now_ms();
        let sent_ns = self.clock.monotonic_ns();
        let response = LinkServiceClient::new(channel)
            .exchange_reports(ExchangeReportsRequest { reports })
            .await
            .map_err(|status| Error::new(Code::Unavailable, root_cause(&status)))?
            .into_inner();
        let timing = Timing {
            round_trip: Duration::from_nanos(self.clock.monotonic_ns().saturating_sub(sent_ns)),
            skew_ms: response
                .now_ms
                .saturating_sub(sent_ms.midpoint(self.clock.now_ms())),
        };
        self.record
            .receive(from_json("link reports", &response.reports)?)?;
        Ok(timing)
    }

    fn respond(&self, request: &ExchangeReportsRequest) -> Result<ExchangeReportsResponse> {
        let sender = self
            .record
            .receive(from_json("link reports", &request.reports)?)?;
        Ok(ExchangeReportsResponse {
            reports: to_json("link reports", &self.record.message_for(Some(sender)))?,
            now_ms: self.clock.now_ms(),
        })
    }

    fn exchange_reports(
        &self,
        request: Request<ExchangeReportsRequest>,
    ) -> Ready<Result<Response<ExchangeReportsResponse>, Status>> {
        let response = self.respond(request.get_ref());
        ready(response.map(Response::new).map_err(|e| status_of(&e)))
    }
}

/// The message of a status with its innermost cause, because tonic's own can be as vague as "transport error".
fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    match causes.last().map(ToString::to_string) {
        Some(cause) if !status.message().contains(&cause) => {
            format!("{}: {cause}", status.message())
        }
        _ => status.message().to_owned(),
    }
}

impl LinkService for ReportExchange {
    grpc_methods! {
        ReportExchange:
        fn exchange_reports(ExchangeReportsRequest) -> ExchangeReportsResponse;
    }
}
