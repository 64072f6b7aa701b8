//! The calling side: one connection a worker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::RecordBatch;
use arrow_flight::Ticket;
use arrow_flight::flight_service_client::FlightServiceClient;
use async_trait::async_trait;
use tidegate_apply::job::{CallError, Called, Capacity, Order, Reply, Rows, Watcher};
use tidegate_change::{Code, Error};
use tidegate_rpc::internal;
use tidegate_rpc::internal::run_task_response::Answer;
use tidegate_rpc::internal::work_service_client::WorkServiceClient;
use tidegate_rpc::ipc;
use tonic::Status;
use tonic::transport::Channel;

use super::lost_or_decided;
use super::messages::{from_json, progress_from, seat_to, to_json, token_to};
use crate::links::LinkRecord;
use crate::metadata::replicated::transport::grpc::GrpcOptions;
use crate::placement::Seat;
use crate::worker::shuffle::{self, MESSAGE_BYTES_MAX};
use crate::worker::{Fetch, LookupOrder, WorkToken, WorkerLink, WorkerLinks};

/// Reaches workers over gRPC and Flight.
#[derive(Debug)]
pub struct GrpcLinks {
    options: GrpcOptions,
    channels: Mutex<BTreeMap<String, Channel>>,
    record: Option<Arc<LinkRecord>>,
}

impl GrpcLinks {
    /// No connections yet.
    #[must_use]
    pub fn new(options: GrpcOptions) -> Self {
        Self {
            options,
            channels: Mutex::default(),
            record: None,
        }
    }

    /// Reports failed calls to a record, and follows its verdicts.
    #[must_use]
    pub fn with_record(mut self, record: Arc<LinkRecord>) -> Self {
        self.record = Some(record);
        self
    }

    /// Makes the next call to an endpoint open a new connection.
    pub(super) fn forget(&self, endpoint: &str) {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        channels.remove(endpoint);
    }

    /// A channel that connects when it is first used, and again whenever it must.
    pub(super) fn channel(&self, endpoint: &str) -> Called<Channel> {
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = channels.get(endpoint) {
            return Ok(channel.clone());
        }
        let channel = self.options.connect(endpoint).map_err(|e| {
            let message = format!("worker {endpoint}: {e}");
            CallError::Lost(Error::new(Code::Unavailable, message))
        })?;
        channels.insert(endpoint.to_owned(), channel.clone());
        Ok(channel)
    }
}

impl WorkerLinks for GrpcLinks {
    fn link(&self, seat: &Seat) -> Called<Arc<dyn WorkerLink>> {
        Ok(Arc::new(GrpcLink {
            channel: self.channel(&seat.endpoint)?,
            seat: seat.clone(),
            record: self.record.clone(),
        }))
    }

    fn record(&self) -> Option<&LinkRecord> {
        self.record.as_deref()
    }
}

#[derive(Debug)]
struct GrpcLink {
    channel: Channel,
    seat: Seat,
    record: Option<Arc<LinkRecord>>,
}

impl GrpcLink {
    fn client(&self) -> WorkServiceClient<Channel> {
        WorkServiceClient::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    fn failed(&self, status: &Status) -> CallError {
        let error = lost_or_decided(status);
        if let (CallError::Lost(_), Some(record)) = (&error, &self.record) {
            record.suspect(self.seat.node, &self.seat.endpoint);
        }
        error
    }
}

fn cut_short() -> CallError {
    CallError::Lost(Error::new(
        Code::Unavailable,
        "a worker ended a call without a response",
    ))
}

fn watch(watcher: &Watcher, progress: internal::WorkProgress) {
    if let Some(watcher) = watcher {
        watcher.observe(progress_from(progress));
    }
}

#[async_trait]
impl WorkerLink for GrpcLink {
    async fn run(
        &self,
        token: WorkToken,
        order: &Order,
        is_background: bool,
        watcher: Watcher,
    ) -> Called<(Reply, Capacity)> {
        let request = internal::RunTaskRequest {
            token: Some(token_to(token)),
            seat: Some(seat_to(&self.seat)),
            order: to_json("a task", order)?,
            is_background,
        };
        let mut answers = self
            .client()
            .run_task(request)
            .await
            .map_err(|e| self.failed(&e))?
            .into_inner();
        while let Some(answer) = answers.message().await.map_err(|e| self.failed(&e))? {
            match answer.answer {
                Some(Answer::Progress(progress)) => watch(&watcher, progress),
                Some(Answer::Reply(json)) => return Ok(from_json("the result of a task", &json)?),
                None => {}
            }
        }
        Err(cut_short())
    }

    async fn fetch(&self, fetch: Fetch) -> Called<Rows> {
        let ticket = Ticket::new(shuffle::ticket_of(&fetch)?);
        let mut client = FlightServiceClient::new(self.channel.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let messages = client
            .do_get(ticket)
            .await
            .map_err(|e| self.failed(&e))?
            .into_inner();
        Ok(shuffle::decode(messages))
    }

    async fn keep(&self, token: WorkToken) -> Called<()> {
        let request = internal::KeepJobRequest {
            token: Some(token_to(token)),
        };
        let answer = self.client().keep_job(request).await;
        answer.map(|_| ()).map_err(|e| self.failed(&e))
    }

    async fn end(&self, token: WorkToken) -> Called<()> {
        let request = internal::EndJobRequest {
            token: Some(token_to(token)),
        };
        let answer = self.client().end_job(request).await;
        answer.map(|_| ()).map_err(|e| self.failed(&e))
    }

    async fn look_up(&self, order: &LookupOrder, keys: &RecordBatch) -> Called<RecordBatch> {
        let request = internal::LookUpRequest {
            order: to_json("a lookup", order)?,
            keys: ipc::encode(keys)?,
        };
        let answer = self.client().look_up(request).await;
        Ok(ipc::decode(
            &answer.map_err(|e| self.failed(&e))?.get_ref().rows,
        )?)
    }
}
