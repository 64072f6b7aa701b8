//! One call of a compute node, until it ends or the node is lost.

use std::sync::Arc;

use arrow_flight::FlightData;
use arrow_flight::decode::FlightRecordBatchStream;
use arrow_flight::error::FlightError;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{Absence, Epoch, NodeId, State};
use tidegate_query::Rows;
use tidegate_rpc::internal::statement_service_client::StatementServiceClient;
use tidegate_rpc::internal::{RunStatementRequest, RunStatementResponse};
use tidegate_rpc::status::{error_of, is_decided};
use tidegate_server::extension::NodeHandle;
use tonic::Status;
use tonic::transport::Channel;

use super::order::{DelegatedOrder, DelegatedWork, OrderReport, from_json, to_json};
use crate::error::from_arrow;
use crate::outcome::Outcome;
use crate::warnings::StatementWarnings;

pub(crate) enum CallResult {
    /// The work has succeeded, or has failed for a reason of its own.
    Done(Result<Outcome>),
    OtherEpoch(Epoch),
    Unsuitable,
    /// The node failed before it had returned a row. It may have committed, and may still be running.
    Lost(Error),
}

/// Runs an order on a compute node. Its warnings are added to `warnings` once its rows are read.
pub(crate) async fn send(
    sender: &NodeHandle,
    delegate: NodeId,
    order: &DelegatedOrder,
    parameters: Vec<u8>,
    warnings: &StatementWarnings,
) -> CallResult {
    match call(sender, delegate, order, parameters, warnings.clone())
        .boxed()
        .await
    {
        Ok(result) => result,
        Err(error) if is_loss(&error) => CallResult::Lost(error),
        Err(error) => CallResult::Done(Err(error)),
    }
}

/// Whether an error is about the node, so that another node may succeed.
fn is_loss(error: &Error) -> bool {
    let code = error.code();
    code == Code::Unavailable || code.is_unconfirmed() || code.is_interruption()
}

async fn call(
    sender: &NodeHandle,
    delegate: NodeId,
    order: &DelegatedOrder,
    parameters: Vec<u8>,
    warnings: StatementWarnings,
) -> Result<CallResult> {
    let request = RunStatementRequest {
        order: to_json(order)?,
        parameters,
    };
    // The results that clients leave unread would fill a shared connection, and stop every other call on it.
    let channel = match order.work {
        DelegatedWork::Statement(_) => sender.connect_to(delegate)?,
        DelegatedWork::Refresh { .. } => sender.channel_to(delegate)?,
    };
    let mut messages = messages(sender, delegate, channel, request);
    let first = messages.try_next().await?.ok_or_else(|| lost(delegate))?;
    let (message, session) = match from_json(&first.report)? {
        OrderReport::Started { message, session } => (message, session),
        OrderReport::OtherEpoch(epoch) => return Ok(CallResult::OtherEpoch(epoch)),
        OrderReport::Unsuitable => return Ok(CallResult::Unsuitable),
        OrderReport::Ended(_) => return Err(Error::internal("a statement ended before it began")),
    };

    // Without the last report, a closed stream could pass for a complete result.
    let data = stream::try_unfold(
        (messages, warnings),
        move |(mut messages, warnings)| async move {
            let next = messages.try_next().await?.ok_or_else(|| lost(delegate))?;
            if next.report.is_empty() {
                let data = FlightData {
                    data_header: next.data_header,
                    data_body: next.data_body,
                    ..FlightData::default()
                };
                return Ok(Some((data, (messages, warnings))));
            }
            if let OrderReport::Ended(found) = from_json(&next.report)? {
                found
                    .into_iter()
                    .for_each(|warning| warnings.add_once(warning));
            }
            Result::<_>::Ok(None)
        },
    );
    let data = data.map_err(|error| FlightError::ExternalError(Box::new(error)));
    let mut batches = FlightRecordBatchStream::new_from_flight_data(data);

    // Until the first rows have arrived, the work can still be sent elsewhere.
    let first = match batches.try_next().await.map_err(from_flight) {
        Err(error) if is_loss(&error) || batches.schema().is_none() => return Err(error),
        first => first.transpose(),
    };
    let schema = Arc::clone(batches.schema().ok_or_else(|| lost(delegate))?);
    let has_more = matches!(first, Some(Ok(_)));
    let rest = stream::iter(has_more.then(|| batches.map_err(from_flight))).flatten();
    Ok(CallResult::Done(Ok(Outcome {
        message,
        session,
        ..Outcome::query(Rows::new(schema, stream::iter(first).chain(rest)))
    })))
}

/// The responses to a request. A paused node closes no connection, so they also fail when the cluster gives the node up.
fn messages(
    sender: &NodeHandle,
    delegate: NodeId,
    channel: Channel,
    request: RunStatementRequest,
) -> BoxStream<'static, Result<RunStatementResponse>> {
    let mut client = StatementServiceClient::new(channel).max_decoding_message_size(usize::MAX);
    let opened = async move {
        client
            .run_statement(request)
            .await
            .map(tonic::Response::into_inner)
    };
    let from_status = move |status: Status| {
        if is_decided(&status) {
            return error_of(&status);
        }
        lost(delegate).with_source(status)
    };
    let responses = stream::once(opened.boxed())
        .try_flatten()
        .map_err(from_status);
    let ended = stream::once(async move { Err(lost(delegate)) });
    responses
        .take_until(given_up(sender, delegate))
        .chain(ended)
        .boxed()
}

/// Waits until the process that a node has now is dead or cut off.
fn given_up(sender: &NodeHandle, delegate: NodeId) -> BoxFuture<'static, ()> {
    let member = Arc::clone(sender.embedded().member());
    let process = move |state: &State| {
        let is_cut_off = state.absent.get(&delegate) == Some(&Absence::NoLake);
        let worker = state.placement.workers.get(&delegate);
        worker
            .filter(|_| !is_cut_off)
            .map(|worker| worker.incarnation)
    };
    let called = member.with_state(process);
    Box::pin(async move {
        let has_changed =
            |state: &State| (called.is_none() || process(state) != called).then_some(());
        member.when(has_changed).await;
    })
}

fn lost(delegate: NodeId) -> Error {
    let message = format!("compute node {delegate} was lost while it ran the statement");
    Error::new(Code::Unavailable, message).with_hint("run the statement again")
}

fn from_flight(error: FlightError) -> Error {
    match error {
        FlightError::ExternalError(cause) => match cause.downcast::<Error>() {
            Ok(error) => *error,
            Err(other) => from_arrow(arrow::error::ArrowError::ExternalError(other)),
        },
        other => Error::internal("another node sent invalid rows").with_source(other),
    }
}
