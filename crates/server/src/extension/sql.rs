//! Recognizes the Flight calls that carry SQL, which an extension handles.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use arrow_flight::{Action, FlightData, FlightDescriptor, FlightInfo, PutResult, SchemaResult};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use serde::de::IgnoredAny;
use tidegate_change::{ReadConsistency, Result};
use tidegate_engine::access::Caller;
use tonic::{Request, Status};

use super::mirrors::consistency_header;
use crate::serving::Serving;
use crate::transport::deadline;

/// A stream of Flight messages.
pub type FlightMessages = BoxStream<'static, Result<FlightData, Status>>;

/// Who calls, and for how long.
#[derive(Clone, Debug)]
pub struct SqlCall {
    /// The authenticated caller. The handler authorizes each table.
    pub caller: Caller,
    /// The shorter of the call's deadline and `limits.query_timeout`.
    pub timeout: Duration,
    /// What the header `tidegate-read-consistency` asks for.
    pub consistency: Option<ReadConsistency>,
}

/// Handles Flight SQL and SQL tickets.
pub trait FlightSql: Debug + Send + Sync {
    /// `GetFlightInfo`.
    fn info(
        &self,
        call: SqlCall,
        descriptor: FlightDescriptor,
    ) -> BoxFuture<'_, Result<FlightInfo>>;
    /// `GetSchema`.
    fn schema<'a>(
        &'a self,
        call: SqlCall,
        command: &'a [u8],
    ) -> BoxFuture<'a, Result<SchemaResult>>;
    /// `DoGet`.
    fn get<'a>(&'a self, call: SqlCall, ticket: &'a [u8]) -> BoxFuture<'a, Result<FlightMessages>>;
    /// `DoPut`.
    fn put<'a>(
        &'a self,
        call: SqlCall,
        command: &'a [u8],
        messages: FlightMessages,
    ) -> BoxFuture<'a, Result<PutResult>>;
    /// `DoAction`.
    fn action(
        &self,
        call: SqlCall,
        action: Action,
    ) -> BoxFuture<'_, Result<Option<arrow_flight::Result>>>;
}

impl SqlCall {
    pub(crate) fn of<T>(serving: &Serving, request: &Request<T>) -> Result<Self> {
        let limit = serving.config.limits.query_timeout.duration();
        let timeout = deadline::remaining(request.metadata()).map_or(limit, |own| own.min(limit));
        Ok(Self {
            caller: Caller::of(request.extensions())?,
            timeout,
            consistency: consistency_header(request.metadata())?,
        })
    }
}

/// Whether the bytes are a protobuf `Any` with a Flight SQL message: a tag, a length, then the type URL.
#[must_use]
pub fn is_sql_command(bytes: &[u8]) -> bool {
    matches!(bytes, [0x0a, _, url @ ..] if url.starts_with(b"type.googleapis.com/arrow.flight.protocol.sql."))
}

pub(crate) fn is_sql_ticket(bytes: &[u8]) -> bool {
    is_sql_command(bytes)
        || serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(bytes)
            .is_ok_and(|fields| fields.contains_key("sql"))
}
