//! The answering side of a worker.

use std::sync::Arc;

use arrow_flight::FlightData;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, future};
use tidegate_apply::job::{CallError, Order};
use tidegate_apply::{BatchObserver, BatchProgress};
use tidegate_change::{Code, Error};
use tidegate_rpc::internal::run_task_response::Answer;
use tidegate_rpc::internal::work_service_server::{WorkService, WorkServiceServer};
use tidegate_rpc::internal::{
    EndJobRequest, EndJobResponse, KeepJobRequest, KeepJobResponse, LookUpRequest, LookUpResponse,
    RunTaskRequest, RunTaskResponse,
};
use tidegate_rpc::ipc;
use tidegate_rpc::status::status_of;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::messages::{from_json, progress_to, seat_from, to_json, token_from};
use crate::grpc_methods;
use crate::worker::shuffle::{self, MESSAGE_BYTES_MAX};
use crate::worker::{Fetch, Worker, WorkerLink};

/// Answers of a call that wait for the caller.
const ANSWERS_WAITING: usize = 4;
/// Messages with rows that wait for the caller.
const MESSAGES_WAITING: usize = 2;

type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// The work of a node, on threads of its own.
#[derive(Clone, Debug)]
pub struct WorkEndpoint {
    worker: Arc<Worker>,
    threads: Handle,
    background: Handle,
}

/// The service of a worker, for a server to add. Tasks run on `threads`, or on `background` if they yield to batches.
#[must_use]
pub fn work_service(
    worker: Arc<Worker>,
    threads: Handle,
    background: Handle,
) -> WorkServiceServer<WorkEndpoint> {
    WorkServiceServer::new(WorkEndpoint {
        worker,
        threads,
        background,
    })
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

/// Reports the progress of a task. What the caller does not take in time is left out.
#[derive(Debug)]
struct Reporter(mpsc::Sender<Result<RunTaskResponse, Status>>);

fn response(answer: Answer) -> RunTaskResponse {
    RunTaskResponse {
        answer: Some(answer),
    }
}

impl BatchObserver for Reporter {
    fn observe(&self, progress: BatchProgress) {
        let _ = self
            .0
            .try_send(Ok(response(Answer::Progress(progress_to(progress)))));
    }
}

impl WorkEndpoint {
    #[expect(clippy::unused_async, reason = "`grpc_methods!` expects a future")]
    async fn run_task(
        &self,
        request: Request<RunTaskRequest>,
    ) -> Result<Response<Answers<RunTaskResponse>>, Status> {
        let request = request.into_inner();
        let seat = seat_from(request.seat).map_err(|e| status_of(&e))?;
        if !self.worker.is_at(&seat) {
            return Err(refused(CallError::not_held(format!(
                "the work of node {}",
                seat.node
            ))));
        }
        let (answers, stream) = mpsc::channel(ANSWERS_WAITING);
        let (worker, reporter) = (
            Arc::clone(&self.worker),
            Arc::new(Reporter(answers.clone())),
        );
        let work = async move {
            let (token, order): (_, Order) = (
                token_from(request.token)?,
                from_json("a task", &request.order)?,
            );
            let reply = worker
                .run(token, &order, request.is_background, Some(reporter))
                .await?;
            Ok(response(Answer::Reply(to_json(
                "the result of a task",
                &reply,
            )?)))
        };
        let threads = match request.is_background {
            true => &self.background,
            false => &self.threads,
        };
        threads.spawn(async move {
            let done = tokio::select! {
                done = work => done.map_err(refused),
                () = answers.closed() => return,
            };
            // A caller that is gone needs no result.
            let _ = answers.send(done).await;
        });
        Ok(Response::new(ReceiverStream::new(stream).boxed()))
    }

    async fn keep_job(
        &self,
        request: Request<KeepJobRequest>,
    ) -> Result<Response<KeepJobResponse>, Status> {
        let token = token_from(request.into_inner().token).map_err(|e| status_of(&e))?;
        self.worker.keep(token).await.map_err(refused)?;
        Ok(Response::new(KeepJobResponse {}))
    }

    async fn end_job(
        &self,
        request: Request<EndJobRequest>,
    ) -> Result<Response<EndJobResponse>, Status> {
        let token = token_from(request.into_inner().token).map_err(|e| status_of(&e))?;
        self.worker.end(token).await.map_err(refused)?;
        Ok(Response::new(EndJobResponse {}))
    }

    /// It runs beside the calls and not on the threads of tasks, behind which it would wait. It also outlives a caller
    /// that has turned to another worker, so that the next lookup finds its version cached.
    async fn look_up(
        &self,
        request: Request<LookUpRequest>,
    ) -> Result<Response<LookUpResponse>, Status> {
        let (request, worker) = (request.into_inner(), Arc::clone(&self.worker));
        let answer = tokio::spawn(async move {
            let (order, keys) = (
                from_json("a lookup", &request.order)?,
                ipc::decode(&request.keys)?,
            );
            let rows = worker.look_up(&order, &keys).await;
            ipc::encode(&rows.map_err(CallError::into_error)?)
        });
        let rows = answer
            .await
            .unwrap_or_else(|e| Err(Error::internal("a lookup failed").with_source(e)));
        let rows = rows.map_err(|e| status_of(&e))?;
        Ok(Response::new(LookUpResponse { rows }))
    }
}

impl WorkService for WorkEndpoint {
    type RunTaskStream = Answers<RunTaskResponse>;

    grpc_methods! {
        WorkEndpoint:
        fn run_task(RunTaskRequest) -> Answers<RunTaskResponse>;
        fn keep_job(KeepJobRequest) -> KeepJobResponse;
        fn end_job(EndJobRequest) -> EndJobResponse;
        fn look_up(LookUpRequest) -> LookUpResponse;
    }
}
