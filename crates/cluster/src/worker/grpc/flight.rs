//! Flight of a node that only works: `DoGet` of what other nodes hold tickets for. Whoever wants anything
//! else is sent to a node that has it.

use std::fmt;
use std::sync::Arc;

use arrow_flight::flight_service_server::{FlightService, FlightServiceServer};
use arrow_flight::{
    Action, ActionType, Criteria, Empty, FlightData, FlightDescriptor, FlightInfo,
    HandshakeRequest, HandshakeResponse, PollInfo, PutResult, SchemaResult, Ticket,
};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use tidegate_rpc::peers::Peers;
use tidegate_rpc::status::status_of;
use tokio::runtime::Handle;
use tonic::{Request, Response, Status, Streaming};

use super::service::fetched;
use crate::grpc_methods;
use crate::worker::Worker;
use crate::worker::shuffle::{MESSAGE_BYTES_MAX, fetch_of};

type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// What callers hear who want what this node does not have: where to ask.
pub type Redirect = Arc<dyn Fn() -> BoxFuture<'static, Status> + Send + Sync>;

/// The rows that a worker holds.
#[derive(Clone)]
pub struct WorkFlight {
    worker: Arc<Worker>,
    threads: Handle,
    redirect: Redirect,
    peers: Peers,
}

impl fmt::Debug for WorkFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkFlight")
            .field("worker", &self.worker)
            .finish_non_exhaustive()
    }
}

/// Flight of a node that only works, for a server to add. Rows are encoded on the threads of `threads`.
#[must_use]
pub fn work_flight(
    worker: Arc<Worker>,
    threads: Handle,
    redirect: Redirect,
    peers: Peers,
) -> FlightServiceServer<WorkFlight> {
    FlightServiceServer::new(WorkFlight {
        worker,
        threads,
        redirect,
        peers,
    })
    .max_decoding_message_size(MESSAGE_BYTES_MAX)
}

impl WorkFlight {
    async fn do_get(
        &self,
        request: Request<Ticket>,
    ) -> Result<Response<Answers<FlightData>>, Status> {
        let fetch = fetch_of(&request.get_ref().ticket).map_err(|e| status_of(&e))?;
        match fetch {
            Some(fetch) => {
                let allowed = self.peers.require(request.extensions());
                allowed.map_err(|e| status_of(&e))?;
                Ok(Response::new(fetched(&self.worker, &self.threads, fetch)))
            }
            None => Err((self.redirect)().await),
        }
    }

    async fn handshake(
        &self,
        _request: Request<Streaming<HandshakeRequest>>,
    ) -> Result<Response<Answers<HandshakeResponse>>, Status> {
        Err((self.redirect)().await)
    }

    async fn list_flights(
        &self,
        _request: Request<Criteria>,
    ) -> Result<Response<Answers<FlightInfo>>, Status> {
        Err((self.redirect)().await)
    }

    async fn get_flight_info(
        &self,
        _request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        Err((self.redirect)().await)
    }

    async fn poll_flight_info(
        &self,
        _request: Request<FlightDescriptor>,
    ) -> Result<Response<PollInfo>, Status> {
        Err((self.redirect)().await)
    }

    async fn get_schema(
        &self,
        _request: Request<FlightDescriptor>,
    ) -> Result<Response<SchemaResult>, Status> {
        Err((self.redirect)().await)
    }

    async fn do_put(
        &self,
        _request: Request<Streaming<FlightData>>,
    ) -> Result<Response<Answers<PutResult>>, Status> {
        Err((self.redirect)().await)
    }

    async fn do_exchange(
        &self,
        _request: Request<Streaming<FlightData>>,
    ) -> Result<Response<Answers<FlightData>>, Status> {
        Err((self.redirect)().await)
    }

    async fn do_action(
        &self,
        _request: Request<Action>,
    ) -> Result<Response<Answers<arrow_flight::Result>>, Status> {
        Err((self.redirect)().await)
    }

    async fn list_actions(
        &self,
        _request: Request<Empty>,
    ) -> Result<Response<Answers<ActionType>>, Status> {
        Err((self.redirect)().await)
    }
}

impl FlightService for WorkFlight {
    type HandshakeStream = Answers<HandshakeResponse>;
    type ListFlightsStream = Answers<FlightInfo>;
    type DoGetStream = Answers<FlightData>;
    type DoPutStream = Answers<PutResult>;
    type DoActionStream = Answers<arrow_flight::Result>;
    type ListActionsStream = Answers<ActionType>;
    type DoExchangeStream = Answers<FlightData>;

    grpc_methods! {
        WorkFlight:
        fn do_get(Ticket) -> Answers<FlightData>;
        fn handshake(Streaming<HandshakeRequest>) -> Answers<HandshakeResponse>;
        fn list_flights(Criteria) -> Answers<FlightInfo>;
        fn get_flight_info(FlightDescriptor) -> FlightInfo;
        fn poll_flight_info(FlightDescriptor) -> PollInfo;
        fn get_schema(FlightDescriptor) -> SchemaResult;
        fn do_put(Streaming<FlightData>) -> Answers<PutResult>;
        fn do_exchange(Streaming<FlightData>) -> Answers<FlightData>;
        fn do_action(Action) -> Answers<arrow_flight::Result>;
        fn list_actions(Empty) -> Answers<ActionType>;
    }
}
