//! The answering side of a worker.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_flight::FlightData;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, future};
use tidegate_apply::{BatchObserver, BatchProgress};
use tidegate_change::{Code, Error, Result as ChangeResult};
use tidegate_rpc::internal::merge_buckets_response::Answer as Merged;
use tidegate_rpc::internal::read_sources_response::Answer as Read;
use tidegate_rpc::internal::work_service_server::{WorkService, WorkServiceServer};
use tidegate_rpc::internal::{
    AbandonAttemptRequest, AbandonAttemptResponse, FinishMergeRequest, FinishMergeResponse,
    KeepAttemptRequest, KeepAttemptResponse, MergeBucketsRequest, MergeBucketsResponse,
    ReadSourcesRequest, ReadSourcesResponse, WorkProgress,
};
use tidegate_rpc::status::status_of;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::messages::{
    finish_from, merge_from, progress_to, read_from, seat_from, to_json, token_from,
};
use crate::placement::Seat;
use crate::shuffle::{self, MESSAGE_BYTES_MAX};
use crate::worker::{CallError, Called, Fetch, Worker, WorkerLink};

/// Answers of a call that wait for the caller.
const ANSWERS_WAITING: usize = 4;
/// Messages with rows that wait for the caller.
const MESSAGES_WAITING: usize = 2;

type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// Says where a file that another node names is, or refuses it: nobody makes a worker open what its node is
/// not configured for.
pub type SourceGate = Arc<dyn Fn(&Path) -> ChangeResult<PathBuf> + Send + Sync>;

/// Opens an object that another node names, if this node may read it.
pub type ObjectGate = Arc<
    dyn Fn(tidegate_apply::ObjectVersion) -> ChangeResult<Arc<dyn tidegate_apply::RemoteObject>>
        + Send
        + Sync,
>;

/// The work of a node, on threads of its own.
#[derive(Clone)]
pub struct WorkEndpoint {
    worker: Arc<Worker>,
    threads: Handle,
    gate: (SourceGate, ObjectGate),
}

impl fmt::Debug for WorkEndpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkEndpoint")
            .field("worker", &self.worker)
            .finish_non_exhaustive()
    }
}

/// The service of a worker, with its bounds, for a server to add. Work runs on the threads of `threads`.
#[must_use]
pub fn work_service(
    worker: Arc<Worker>,
    threads: Handle,
    gate: (SourceGate, ObjectGate),
) -> WorkServiceServer<WorkEndpoint> {
    WorkServiceServer::new(WorkEndpoint::new(worker, threads, gate))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// The status of an error; what a worker does not hold any more can be done again elsewhere.
fn refused(error: CallError) -> Status {
    let error = match error {
        CallError::Lost(error) if error.code() != Code::Unavailable => {
            Error::new(Code::Unavailable, error.to_string()).with_source(error)
        }
        other => other.into_error(),
    };
    status_of(&error)
}

/// Rows that a worker holds, as Flight messages; they are encoded on the threads of `threads`, as fast as
/// they are taken. `UNAVAILABLE` for what is not held.
pub fn fetched(worker: &Arc<Worker>, threads: &Handle, fetch: Fetch) -> Answers<FlightData> {
    let (sender, messages) = mpsc::channel(MESSAGES_WAITING);
    let worker = Arc::clone(worker);
    let sending = threads.spawn(async move {
        let mut rows = match worker.fetch(fetch).await {
            Ok(rows) => shuffle::encode(rows),
            Err(error) => {
                // A caller that is gone hears nothing.
                let _ = sender.send(Err(refused(error))).await;
                return;
            }
        };
        while let Some(message) = rows.next().await {
            if sender.send(message).await.is_err() {
                return;
            }
        }
    });
    // Rows that break off are not all rows: the stream must not end as if they were.
    let broken = async move {
        let died = sending.await.err()?;
        let error =
            Error::new(Code::Unavailable, "the row stream was interrupted").with_source(died);
        Some(Err(status_of(&error)))
    };
    let broken = stream::once(broken).filter_map(future::ready);
    ReceiverStream::new(messages).chain(broken).boxed()
}

/// Tells a caller how far its call is; what it does not take in time is left out.
#[derive(Debug)]
struct Telling<T> {
    answers: mpsc::Sender<Result<T, Status>>,
    progress: fn(WorkProgress) -> T,
}

impl<T: fmt::Debug + Send + 'static> BatchObserver for Telling<T> {
    fn observe(&self, progress: BatchProgress) {
        let answer = (self.progress)(progress_to(progress));
        let _ = self.answers.try_send(Ok(answer));
    }
}

impl WorkEndpoint {
    pub(crate) fn new(
        worker: Arc<Worker>,
        threads: Handle,
        gate: (SourceGate, ObjectGate),
    ) -> Self {
        Self {
            worker,
            threads,
            gate,
        }
    }

    fn require_seat(&self, seat: Option<tidegate_rpc::internal::Seat>) -> Called<()> {
        let seat: Seat = seat_from(seat)?;
        let is_own =
            seat.node == self.worker.node() && seat.incarnation == self.worker.incarnation();
        match is_own {
            true => Ok(()),
            false => Err(CallError::not_held(format!(
                "the work of node {}",
                seat.node
            ))),
        }
    }

    /// Runs a call on the threads of the node, until it ends or its caller is gone.
    fn run<T, W, F>(&self, progress: fn(WorkProgress) -> T, work: F) -> Answers<T>
    where
        T: fmt::Debug + Send + 'static,
        F: FnOnce(Arc<Worker>, Arc<dyn BatchObserver>) -> W,
        W: Future<Output = Called<T>> + Send + 'static,
    {
        let (answers, stream) = mpsc::channel(ANSWERS_WAITING);
        let teller = Arc::new(Telling {
            answers: answers.clone(),
            progress,
        });
        let work = work(Arc::clone(&self.worker), teller);
        self.threads.spawn(async move {
            let done = tokio::select! {
                done = work => done.map_err(refused),
                () = answers.closed() => return,
            };
            let _ = answers.send(done).await;
        });
        ReceiverStream::new(stream).boxed()
    }
}

#[tonic::async_trait]
impl WorkService for WorkEndpoint {
    type ReadSourcesStream = Answers<ReadSourcesResponse>;
    type MergeBucketsStream = Answers<MergeBucketsResponse>;

    async fn read_sources(
        &self,
        request: Request<ReadSourcesRequest>,
    ) -> Result<Response<Self::ReadSourcesStream>, Status> {
        let mut request = request.into_inner();
        self.require_seat(request.seat.take()).map_err(refused)?;
        let order = read_from(request, &self.gate).map_err(|e| status_of(&e))?;
        let answer = |answer| ReadSourcesResponse {
            answer: Some(answer),
        };
        let progress = |progress| ReadSourcesResponse {
            answer: Some(Read::Progress(progress)),
        };
        let work = move |worker: Arc<Worker>, teller| async move {
            let summaries = worker.read(order, Some(teller)).await?;
            let json = to_json("summaries", &summaries)?;
            Ok(answer(Read::Summaries(json)))
        };
        Ok(Response::new(self.run(progress, work)))
    }

    async fn merge_buckets(
        &self,
        request: Request<MergeBucketsRequest>,
    ) -> Result<Response<Self::MergeBucketsStream>, Status> {
        let mut request = request.into_inner();
        self.require_seat(request.seat.take()).map_err(refused)?;
        let order = merge_from(request).map_err(|e| status_of(&e))?;
        let progress = |progress| MergeBucketsResponse {
            answer: Some(Merged::Progress(progress)),
        };
        let work = move |worker: Arc<Worker>, teller| async move {
            let outcome = worker.merge(order, Some(teller)).await?;
            Ok(MergeBucketsResponse {
                answer: Some(Merged::Outcome(to_json("an outcome", &outcome)?)),
            })
        };
        Ok(Response::new(self.run(progress, work)))
    }

    async fn finish_merge(
        &self,
        request: Request<FinishMergeRequest>,
    ) -> Result<Response<FinishMergeResponse>, Status> {
        let order = finish_from(request.into_inner()).map_err(|e| status_of(&e))?;
        let worker = Arc::clone(&self.worker);
        let finished = self.threads.spawn(async move {
            let manifest = worker.finish(order).await?;
            Ok::<_, CallError>(to_json("the output manifest", &manifest)?)
        });
        let finished = finished
            .await
            .map_err(|e| status_of(&Error::internal("a call panicked").with_source(e)))?;
        let manifest = finished.map_err(refused)?;
        Ok(Response::new(FinishMergeResponse { manifest }))
    }

    async fn keep_attempt(
        &self,
        request: Request<KeepAttemptRequest>,
    ) -> Result<Response<KeepAttemptResponse>, Status> {
        let token = token_from(request.into_inner().token).map_err(|e| status_of(&e))?;
        self.worker.keep(token).await.map_err(refused)?;
        Ok(Response::new(KeepAttemptResponse {}))
    }

    async fn abandon_attempt(
        &self,
        request: Request<AbandonAttemptRequest>,
    ) -> Result<Response<AbandonAttemptResponse>, Status> {
        let token = token_from(request.into_inner().token).map_err(|e| status_of(&e))?;
        self.worker.abandon(token).await.map_err(refused)?;
        Ok(Response::new(AbandonAttemptResponse {}))
    }
}
