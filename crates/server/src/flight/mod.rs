//! Arrow Flight: change events in, rows and changes out, on the port of the other services.
//!
//! - `get`: `DoGet`, `GetFlightInfo`, `GetSchema`.
//! - `put`: `DoPut`, from the first message to the result.
//! - `intake`: what a put holds, on its way to disk.

mod get;
mod intake;
mod put;

use std::sync::Arc;

use arrow_flight::flight_service_server::FlightService;
use arrow_flight::{
    Action, ActionType, Criteria, Empty, FlightData, FlightDescriptor, FlightInfo,
    HandshakeRequest, HandshakeResponse, PollInfo, PutResult, SchemaResult, Ticket,
};
use futures::{StreamExt, TryStreamExt, stream};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::grpc_methods;
use tidegate_cluster::shuffle::fetch_of;
use tidegate_cluster::worker::grpc::fetched;
use tidegate_rpc::status::status_of;
use tonic::{Request, Response, Status, Streaming};

use crate::extension::sql::{FlightMessages, FlightSql, SqlCall, is_sql_command, is_sql_ticket};
use crate::services::Answers;
use crate::serving::Serving;

/// Flight over the tables of a node.
#[derive(Clone, Debug)]
pub(crate) struct FlightEndpoint {
    serving: Serving,
    sql: Option<Arc<dyn FlightSql>>,
}

impl FlightEndpoint {
    pub(crate) fn new(serving: Serving, sql: Option<Arc<dyn FlightSql>>) -> Self {
        Self { serving, sql }
    }

    fn sql<T>(&self, request: &Request<T>) -> Result<(&dyn FlightSql, SqlCall), Status> {
        let sql = self.sql.as_deref().ok_or_else(|| without("SQL"))?;
        Ok((
            sql,
            SqlCall::of(&self.serving, request).map_err(|e| status_of(&e))?,
        ))
    }

    /// Only the first message shows whether a put is a batch or SQL.
    async fn put(self, mut request: Request<FlightMessages>) -> Result<Answers<PutResult>, Status> {
        let limits = &self.serving.config.limits;
        let first = put::next_of(request.get_mut(), limits.put_idle_timeout.duration())
            .await
            .map_err(|e| status_of(&e))?;
        let descriptor = first
            .iter()
            .flatten()
            .find_map(|first| first.flight_descriptor.as_ref());
        let command = descriptor
            .map(|descriptor| descriptor.cmd.clone())
            .unwrap_or_default();
        let request = request.map(|rest| stream::iter(first).chain(rest).boxed());
        if !is_sql_command(&command) {
            return Ok(put::take(self.serving.clone(), request));
        }
        let ((sql, call), bytes_max) = (self.sql(&request)?, limits.flight_message_bytes.0);
        let checked = request.into_inner().map(move |message| {
            let message = message?;
            if !message.data_header.is_empty() {
                intake::guard::check_message(&message, bytes_max).map_err(|e| status_of(&e))?;
            }
            Ok(message)
        });
        let result = sql.put(call, &command, checked.boxed()).await;
        Ok(stream::iter([result.map_err(|e| status_of(&e))]).boxed())
    }
}

/// The table that a descriptor's path names.
fn table_of(descriptor: &FlightDescriptor) -> Result<String> {
    match descriptor.path.as_slice() {
        [table] => Ok(table.clone()),
        _ => Err(Error::new(
            Code::InvalidArgument,
            "descriptor: expected a path with one table name",
        )),
    }
}

fn without(what: &str) -> Status {
    let message = format!("Flight {what} is not supported");
    status_of(&Error::new(Code::Unsupported, message))
}

impl FlightEndpoint {
    async fn do_get(
        &self,
        request: Request<Ticket>,
    ) -> Result<Response<Answers<FlightData>>, Status> {
        if is_sql_ticket(&request.get_ref().ticket) {
            let (sql, call) = self.sql(&request)?;
            return sql
                .get(call, &request.get_ref().ticket)
                .await
                .map(Response::new)
                .map_err(|e| status_of(&e));
        }
        if let Some(work) = &self.serving.work {
            let fetch = fetch_of(&request.get_ref().ticket).map_err(|e| status_of(&e))?;
            if let Some(fetch) = fetch {
                let allowed = get::authorize_shuffle(&self.serving, request.extensions());
                allowed.map_err(|e| status_of(&e))?;
                let work = &work.own;
                return Ok(Response::new(fetched(&work.worker, &work.handle(), fetch)));
            }
        }
        let rows = get::rows(&self.serving, &request).await;
        rows.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn get_flight_info(
        &self,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<FlightInfo>, Status> {
        if is_sql_command(&request.get_ref().cmd) {
            let (sql, call) = self.sql(&request)?;
            return sql
                .info(call, request.into_inner())
                .await
                .map(Response::new)
                .map_err(|e| status_of(&e));
        }
        let info = get::flight_info(&self.serving, &request).await;
        info.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn get_schema(
        &self,
        request: Request<FlightDescriptor>,
    ) -> Result<Response<SchemaResult>, Status> {
        if is_sql_command(&request.get_ref().cmd) {
            let (sql, call) = self.sql(&request)?;
            return sql
                .schema(call, &request.get_ref().cmd)
                .await
                .map(Response::new)
                .map_err(|e| status_of(&e));
        }
        let schema = get::schema(&self.serving, &request).await;
        schema.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn list_flights(
        &self,
        request: Request<Criteria>,
    ) -> Result<Response<Answers<FlightInfo>>, Status> {
        let flights = get::flights(&self.serving, request.extensions()).await;
        flights.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn do_action(
        &self,
        request: Request<Action>,
    ) -> Result<Response<Answers<arrow_flight::Result>>, Status> {
        let (sql, call) = self.sql(&request)?;
        let result = sql
            .action(call, request.into_inner())
            .await
            .map_err(|e| status_of(&e))?;
        Ok(Response::new(stream::iter(result.map(Ok)).boxed()))
    }
}

#[tonic::async_trait]
impl FlightService for FlightEndpoint {
    type HandshakeStream = Answers<HandshakeResponse>;
    type ListFlightsStream = Answers<FlightInfo>;
    type DoGetStream = Answers<FlightData>;
    type DoPutStream = Answers<PutResult>;
    type DoActionStream = Answers<arrow_flight::Result>;
    type ListActionsStream = Answers<ActionType>;
    type DoExchangeStream = Answers<FlightData>;

    grpc_methods! {
        FlightEndpoint:
        fn do_get(Ticket) -> Answers<FlightData>;
        fn get_flight_info(FlightDescriptor) -> FlightInfo;
        fn get_schema(FlightDescriptor) -> SchemaResult;
        fn list_flights(Criteria) -> Answers<FlightInfo>;
        fn do_action(Action) -> Answers<arrow_flight::Result>;
    }

    async fn do_put(
        &self,
        request: Request<Streaming<FlightData>>,
    ) -> Result<Response<Self::DoPutStream>, Status> {
        let answers = stream::once(self.clone().put(request.map(StreamExt::boxed)))
            .try_flatten()
            .boxed();
        Ok(Response::new(answers))
    }

    async fn handshake(
        &self,
        _request: Request<Streaming<HandshakeRequest>>,
    ) -> Result<Response<Self::HandshakeStream>, Status> {
        // The JDBC driver tests its token with this call. The access rules have already checked it.
        Ok(Response::new(stream::empty().boxed()))
    }

    async fn poll_flight_info(
        &self,
        _request: Request<FlightDescriptor>,
    ) -> Result<Response<PollInfo>, Status> {
        Err(without("PollFlightInfo"))
    }

    async fn do_exchange(
        &self,
        _request: Request<Streaming<FlightData>>,
    ) -> Result<Response<Self::DoExchangeStream>, Status> {
        Err(without("DoExchange"))
    }

    async fn list_actions(
        &self,
        _request: Request<Empty>,
    ) -> Result<Response<Self::ListActionsStream>, Status> {
        Err(without("ListActions"))
    }
}
