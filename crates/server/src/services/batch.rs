//! `BatchService`.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tidegate_apply::BatchPhase;
use tidegate_change::{BatchId, Code, Error, Result, Warning, WarningCode};
use tidegate_cluster::grpc_methods;
use tidegate_cluster::metadata::JobOutcome;
use tidegate_engine::access::Caller;
use tidegate_engine::batches::{BatchStatus, Runner, unknown};
use tidegate_engine::monitoring::phase_word;
use tidegate_rpc::job::{WAIT_HEADER, batch_job_id};
use tidegate_rpc::status::{error_of, status_of, status_of_field};
use tidegate_rpc::v1;
use tidegate_rpc::v1::batch_service_client::BatchServiceClient;
use tidegate_rpc::v1::batch_service_server::BatchService;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::batch_list::list_batches;
use super::{Answers, batch_watch};
use crate::batches::{cancel_on_peers, status_on_peers};
use crate::group::{Elsewhere, is_forwarded};
use crate::jobs::digests::job_with_former_id;
use crate::jobs::submitted::Submitted;
use crate::jobs::{self, status};
use crate::services::batch_watch::interrupted;
use crate::serving::Serving;
use crate::transport::deadline;

/// Time between two looks at a batch that another node runs.
const AFAR_INTERVAL: Duration = Duration::from_millis(300);
/// How long the node that runs a batch may take to say how it stands.
const RUNNER_LIMIT: Duration = Duration::from_secs(2);
/// How long a cancel waits for the batch to end.
const CANCEL_WAIT: Duration = Duration::from_secs(5);

/// Batches over gRPC.
#[derive(Clone, Debug)]
pub(crate) struct BatchApi {
    serving: Serving,
}

/// A batch that is known somewhere.
enum Found {
    /// This node can report it.
    Here(Submitted),
    /// The replicated state knows that it is under way; with the way to the node that runs it, if there is
    /// one.
    Open(OpenBatch, Option<Channel>),
}

/// A batch of which only the replicated state is known.
#[derive(Clone, Debug)]
struct OpenBatch {
    table: String,
    batch_id: String,
    is_prepared: bool,
}

impl BatchApi {
    pub(crate) fn new(serving: Serving) -> Self {
        Self { serving }
    }

    async fn find(&self, table: &str, batch_id: &str, metadata: &MetadataMap) -> Result<Found> {
        let embedded = &self.serving.embedded;
        let (id, state) = embedded.cluster().table_named(table).await?;
        let batch = BatchId(batch_id.to_owned());
        let job = embedded
            .member()
            .with_state(|state| state.jobs.of_batch(&id, &batch).cloned());
        if let Some(job) = job.as_ref().filter(|job| job.end.is_none()) {
            return Ok(Found::Here(Submitted::Job(Arc::clone(job))));
        }
        let record = self.serving.records().without_job(&id, &batch);
        // What failed here may have been applied elsewhere, and a restore may have undone what succeeded.
        if let Some(record) = record.as_ref().filter(|record| !record.status().is_final()) {
            return Ok(Found::Here(Submitted::Local(Arc::clone(record))));
        }
        let is_final = state.marks.iter().any(|mark| mark.id == batch);
        let runner = Runner::of(&state, &batch, embedded.member().node());
        // One that is under way is not looked for in the table's history, which may be long.
        if let Some(runner) = runner.filter(|runner| !is_final && !runner.is_job) {
            let open = OpenBatch {
                table: table.to_owned(),
                batch_id: batch_id.to_owned(),
                is_prepared: runner.is_prepared,
            };
            let channel = match is_forwarded(metadata) {
                true => None,
                false => self.serving.elsewhere.node(runner.node)?,
            };
            return Ok(Found::Open(open, channel));
        }
        if let Some(job) = &job
            && status::batch_result(&self.serving, job).await?.is_some()
        {
            return Ok(Found::Here(Submitted::Job(Arc::clone(job))));
        }
        if let Some(mut result) = embedded.coordinator.result_of(table, &batch).await? {
            // A client that does not wait in its submission gets the result of a skipped retry here.
            if Box::pin(embedded.has_lost_digest(table, &batch)).await? {
                let message = "the secret of the table's input digests was lost or changed, so a retry of this batch is \
                               skipped by its id; if its content differs, apply it under a new id";
                result
                    .warnings
                    .push(Warning::new(WarningCode::ReplayMismatch, message));
            }
            return Ok(Found::Here(Submitted::succeeded(&result)));
        }
        let record_ms = record
            .as_ref()
            .and_then(|record| record.status().failed_ms());
        if let Some(job) = job
            && let Some((JobOutcome::Failed(_) | JobOutcome::Cancelled, end_ms)) = job.end
            && record_ms < Some(end_ms)
        {
            return Ok(Found::Here(Submitted::Job(job)));
        }
        // A batch that waited while a column was hidden has succeeded under a keyed id.
        if let Some(record) = record.filter(|record| !matches!(record.status(), BatchStatus::Succeeded(result) if result.batch_id == batch)) {
            return Ok(Found::Here(Submitted::Local(record)));
        }
        if let Some(job) = Box::pin(job_with_former_id(&self.serving, &id, &batch)).await? {
            return Ok(Found::Here(Submitted::Job(job)));
        }
        self.find_on_peers(table, batch_id, metadata).await
    }

    async fn find_on_peers(
        &self,
        table: &str,
        batch_id: &str,
        metadata: &MetadataMap,
    ) -> Result<Found> {
        let asked = v1::GetBatchRequest {
            table: table.to_owned(),
            batch_id: batch_id.to_owned(),
        };
        match Box::pin(status_on_peers(&self.serving.elsewhere, asked, metadata)).await? {
            Some((batch, channel)) if batch.state() == v1::BatchState::Running => Ok(Found::Open(
                OpenBatch {
                    table: batch.table,
                    batch_id: batch.batch_id,
                    is_prepared: false,
                },
                Some(channel),
            )),
            Some((batch, _)) => Ok(Found::Here(Submitted::Ended(Box::new(batch)))),
            None => {
                let message = format!("table {table}: batch {batch_id} not found");
                Err(Error::new(Code::NotFound, message))
            }
        }
    }

    async fn submit(&self, request: Request<v1::SubmitBatchRequest>) -> Result<v1::Batch> {
        let (metadata, extensions, asked) = request.into_parts();
        let (serving, waits, over) = (
            &self.serving,
            asked.wait,
            deadline::shortly_before(&metadata),
        );
        let (caller, own) = (Caller::of(&extensions).ok(), serving.clone());
        let since = jobs::retried_since(serving, &metadata);
        let accepted = serving.threads.run(Box::pin(async move {
            // Only a refusal before the work begins can promise that no job was recorded.
            own.unless_cut_off(Code::Unavailable, Box::pin(async { Ok(()) }))
                .await?;
            let accepted = Box::pin(jobs::batch::accept(&own, asked, since));
            own.unless_cut_off(Code::OutcomeUnknown, accepted).await
        }));
        let mut submitted = accepted.await?;
        caller.inspect(|caller| submitted.audit(caller, serving));
        let waited = tokio::select! {
            waited = submitted.wait(serving), if waits => waited,
            () = serving.stopped(), if waits => Ok(()),
            () = over, if waits => Ok(()),
            else => Ok(()),
        };
        // The deadline may be near, so no other node is asked for progress.
        let local = Elsewhere::passed_on(&metadata, ());
        let batch = submitted.describe(serving, local.metadata()).await?;
        Ok(match waited {
            Ok(()) => batch,
            Err(error) if error.code().is_outage() => interrupted(batch, error),
            Err(error) => interrupted(batch, unknown(error)),
        })
    }

    /// Cancels the batch's job, and its uploads on every node: one that waits for another would run next.
    pub(super) async fn cancel(
        &self,
        asked: &v1::CancelBatchRequest,
        metadata: &MetadataMap,
    ) -> Result<()> {
        let (serving, batch) = (&self.serving, BatchId(asked.batch_id.clone()));
        let (id, _) = serving.embedded.cluster().table_named(&asked.table).await?;
        let limit =
            deadline::remaining(metadata).map_or(CANCEL_WAIT, |limit| CANCEL_WAIT.min(limit / 2));
        let record = serving.records().without_job(&id, &batch);
        let here = async {
            if let Some(record) = record {
                record.cancellation.cancel();
                deadline::within(Some(limit), record.ended()).await;
            }
        };
        let job = serving
            .embedded
            .member()
            .with_state(|state| state.jobs.of_batch(&id, &batch).cloned());
        let job = async {
            match job.filter(|_| !is_forwarded(metadata)) {
                Some(job) => status::cancel(serving, &job).await.map(drop),
                None => Ok(()),
            }
        };
        let ((), elsewhere, job) = tokio::join!(
            here,
            cancel_on_peers(&serving.elsewhere, asked, metadata, limit),
            job
        );
        elsewhere.and(job)
    }

    /// The status of a batch, wherever it is.
    pub(super) async fn status(
        &self,
        table: &str,
        batch_id: &str,
        metadata: &MetadataMap,
    ) -> Result<v1::Batch> {
        let found = self.find(table, batch_id, metadata).await?;
        let batch = self.message(found, metadata).await;
        batch.map_err(|status| error_of(&status))
    }

    async fn message(&self, found: Found, metadata: &MetadataMap) -> Result<v1::Batch, Status> {
        Ok(match found {
            Found::Here(submitted) => submitted
                .describe(&self.serving, metadata)
                .await
                .map_err(|e| status_of(&e))?,
            Found::Open(open, channel) => Self::told_afar(&open, channel, metadata).await?,
        })
    }

    /// How a batch stands by the node that has an attempt of it, or by the replicated state where that node does
    /// not answer.
    ///
    /// # Errors
    /// `NOT_FOUND` where that node started anew: what it had open is nobody's work any more, and the batch may be
    /// submitted again.
    async fn told_afar(
        open: &OpenBatch,
        channel: Option<Channel>,
        metadata: &MetadataMap,
    ) -> Result<v1::Batch, Status> {
        let Some(channel) = channel else {
            return Ok(open.message());
        };
        let asked = v1::GetBatchRequest {
            table: open.table.clone(),
            batch_id: open.batch_id.clone(),
        };
        let request = Elsewhere::passed_on(metadata, asked);
        let mut runner = BatchServiceClient::new(channel);
        let answer = deadline::within(Some(RUNNER_LIMIT), runner.get_batch(request)).await;
        match answer {
            Some(Ok(answer)) => Ok(answer.into_inner().batch.unwrap_or_default()),
            Some(Err(status)) if open.is_forgotten(&status) => Err(status),
            Some(Err(_)) | None => Ok(open.message()),
        }
    }

    /// A batch of a node that does not let itself be watched, by looks at it, until it ends.
    fn watched_from_afar(self, open: OpenBatch) -> Answers<v1::WatchBatchResponse> {
        let first = Some((self, open));
        let next = |state: Option<(Self, OpenBatch)>| async move {
            let (api, open) = state?;
            let looked = api
                .find(&open.table, &open.batch_id, &MetadataMap::new())
                .await;
            let told = match looked {
                Ok(found) => api.message(found, &MetadataMap::new()).await,
                Err(error) => Err(status_of(&error)),
            };
            let batch = match told {
                Ok(batch) => batch,
                Err(status) => return Some((Err(status), None)),
            };
            let goes_on = batch.state() == v1::BatchState::Running;
            if goes_on {
                tokio::select! {
                    () = deadline::elapsed(Some(AFAR_INTERVAL)) => {}
                    () = api.serving.stopped() => {
                        return Some((Err(status_of(&Serving::stopping())), None));
                    }
                }
            }
            let answer = v1::WatchBatchResponse { batch: Some(batch) };
            Some((Ok(answer), goes_on.then_some((api, open))))
        };
        futures::stream::unfold(first, next).boxed()
    }
}

impl OpenBatch {
    /// Whether the node that had an attempt of it knows nothing of it. What is prepared goes on without that node.
    fn is_forgotten(&self, status: &Status) -> bool {
        status.code() == tonic::Code::NotFound && !self.is_prepared
    }

    fn message(&self) -> v1::Batch {
        let phase = match self.is_prepared {
            true => phase_word(BatchPhase::Committing),
            false => phase_word(BatchPhase::Reading),
        };
        v1::Batch {
            table: self.table.clone(),
            batch_id: self.batch_id.clone(),
            job_id: batch_job_id(&self.table, &self.batch_id),
            state: v1::BatchState::Running.into(),
            progress: Some(v1::BatchProgress {
                phase: phase.to_owned(),
                ..v1::BatchProgress::default()
            }),
            ..v1::Batch::default()
        }
    }
}

impl BatchApi {
    async fn submit_batch(
        &self,
        request: Request<v1::SubmitBatchRequest>,
    ) -> Result<Response<v1::SubmitBatchResponse>, Status> {
        check_batch_id(&request.get_ref().batch_id)?;
        let metadata = request.metadata().clone();
        let batch = deadline::bounded(&metadata, Box::pin(self.submit(request))).await;
        let batch = Some(batch.map_err(|e| status_of(&e))?);
        Ok(Response::new(v1::SubmitBatchResponse { batch }))
    }

    async fn get_batch(
        &self,
        request: Request<v1::GetBatchRequest>,
    ) -> Result<Response<v1::GetBatchResponse>, Status> {
        let (metadata, asked) = (request.metadata(), request.get_ref());
        let work = Box::pin(self.find(&asked.table, &asked.batch_id, metadata));
        let work = self.serving.unless_cut_off(Code::Unavailable, work);
        let found = deadline::bounded(metadata, work).await;
        let batch = self
            .message(found.map_err(|e| status_of(&e))?, metadata)
            .await?;
        Ok(Response::new(v1::GetBatchResponse { batch: Some(batch) }))
    }

    async fn watch_batch(
        &self,
        request: Request<v1::WatchBatchRequest>,
    ) -> Result<Response<Answers<v1::WatchBatchResponse>>, Status> {
        let (metadata, asked) = (request.metadata(), request.get_ref());
        let found = Box::pin(self.find(&asked.table, &asked.batch_id, metadata));
        let found = self.serving.unless_cut_off(Code::Unavailable, found).await;
        match found.map_err(|e| status_of(&e))? {
            Found::Here(submitted) => {
                let ends_at_outage = !metadata.contains_key(WAIT_HEADER);
                let batches = batch_watch::watch(self.serving.clone(), submitted, ends_at_outage);
                Ok(Response::new(batches))
            }
            Found::Open(open, channel) => {
                if let Some(channel) = channel {
                    let request = Elsewhere::passed_on(metadata, asked.clone());
                    let mut runner = BatchServiceClient::new(channel);
                    match runner.watch_batch(request).await {
                        Ok(answer) => return Ok(Response::new(answer.into_inner().boxed())),
                        Err(status) if open.is_forgotten(&status) => return Err(status),
                        Err(_) => {}
                    }
                }
                Ok(Response::new(self.clone().watched_from_afar(open)))
            }
        }
    }

    async fn list_batches(
        &self,
        request: Request<v1::ListBatchesRequest>,
    ) -> Result<Response<v1::ListBatchesResponse>, Status> {
        let work = list_batches(&self.serving, &request);
        let page = deadline::bounded(request.metadata(), work).await;
        page.map(Response::new).map_err(|e| status_of(&e))
    }

    async fn cancel_batch(
        &self,
        request: Request<v1::CancelBatchRequest>,
    ) -> Result<Response<v1::CancelBatchResponse>, Status> {
        let (metadata, asked) = (request.metadata(), request.get_ref());
        let work = async {
            self.cancel(asked, metadata).await?;
            self.find(&asked.table, &asked.batch_id, metadata).await
        };
        let found = deadline::bounded(metadata, Box::pin(work)).await;
        let batch = Some(
            self.message(found.map_err(|e| status_of(&e))?, metadata)
                .await?,
        );
        Ok(Response::new(v1::CancelBatchResponse { batch }))
    }
}

impl BatchService for BatchApi {
    type WatchBatchStream = Answers<v1::WatchBatchResponse>;

    grpc_methods! {
        BatchApi:
        fn submit_batch(v1::SubmitBatchRequest) -> v1::SubmitBatchResponse;
        fn get_batch(v1::GetBatchRequest) -> v1::GetBatchResponse;
        fn watch_batch(v1::WatchBatchRequest) -> Answers<v1::WatchBatchResponse>;
        fn list_batches(v1::ListBatchesRequest) -> v1::ListBatchesResponse;
        fn cancel_batch(v1::CancelBatchRequest) -> v1::CancelBatchResponse;
    }
}

fn check_batch_id(id: &str) -> Result<(), Status> {
    use tidegate_cluster::metadata::limits::NAME_BYTES_MAX;
    if id.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let message = format!("batch_id: is longer than {NAME_BYTES_MAX} bytes");
    let error = Error::new(Code::InvalidArgument, message);
    Err(status_of_field("batch_id", &error))
}
