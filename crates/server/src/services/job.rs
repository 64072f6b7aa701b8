//! `JobService`.

use std::pin::pin;
use std::time::Duration;

use tidegate_change::Result;
use tidegate_cluster::grpc_methods;
use tidegate_cluster::metadata::Job;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::runtime::pause;
use tidegate_rpc::job::batch_of_job_id;
use tidegate_rpc::status::status_of;
use tidegate_rpc::v1;
use tidegate_rpc::v1::job_service_server::JobService;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::batch::BatchApi;
use super::page;
use crate::jobs::audit::conclude_with_job;
use crate::jobs::submitted::job_of;
use crate::jobs::{maintenance, status};
use crate::serving::Serving;
use crate::transport::deadline;

/// The time between two looks at an awaited batch that has no job.
const BATCH_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Jobs over gRPC.
#[derive(Clone, Debug)]
pub(crate) struct JobApi {
    serving: Serving,
}

impl JobApi {
    pub(crate) fn new(serving: Serving) -> Self {
        Self { serving }
    }

    async fn describe(
        &self,
        job: &Job,
        caller: &Caller,
        metadata: &MetadataMap,
    ) -> Result<Option<v1::Job>> {
        let mut message = status::describe(&self.serving, job, metadata).await?;
        // Differences can name keys.
        if let Some(v1::job::Result::Verify(check)) = &mut message.result
            && !caller.allows(Permission::Maintain(&job.request.table_name))
        {
            check.differences.clear();
        }
        Ok(Some(message))
    }

    /// The table and the id of the batch that a job id names, unless a recorded job has that id.
    fn batch_named<'a>(&self, job_id: &'a str) -> Option<(&'a str, &'a str)> {
        let member = self.serving.embedded.member();
        batch_of_job_id(job_id)
            .filter(|_| member.with_state(|state| state.jobs.named(job_id).is_none()))
    }

    /// A batch that has no job. If it is running, this waits for its end or for `enough`.
    async fn batch_job(
        &self,
        table: &str,
        batch_id: &str,
        metadata: &MetadataMap,
        enough: impl Future<Output = ()>,
    ) -> Result<v1::Job> {
        let batches = BatchApi::new(self.serving.clone());
        let mut enough = pin!(enough);
        loop {
            let batch = Box::pin(batches.status(table, batch_id, metadata)).await?;
            if batch.state() != v1::BatchState::Running {
                return Ok(job_of(batch));
            }
            tokio::select! {
                () = pause(BATCH_POLL_INTERVAL) => {}
                () = &mut enough => return Ok(job_of(batch)),
                () = self.serving.stopped() => return Ok(job_of(batch)),
            }
        }
    }

    async fn list(
        &self,
        caller: &Caller,
        asked: &v1::ListJobsRequest,
    ) -> Result<v1::ListJobsResponse> {
        if !asked.table.is_empty() {
            caller.require(Permission::Inspect(&asked.table))?;
        }
        let (after, size) = (
            page::place::<(bool, u64)>(&asked.page_token)?,
            page::size(asked.page_size),
        );
        let state = self.serving.embedded.cluster().state().await?;
        let place = |job: &Job| (job.end.is_none(), job.number.0);
        let is_listed = |job: &Job| {
            let table = &job.request.table_name;
            job.is_listed()
                && (asked.table.is_empty() || asked.table == *table)
                && caller.allows(Permission::Inspect(table))
                && after.is_none_or(|after| place(job) < after)
        };
        let mut jobs: Vec<_> = state.jobs.all().filter(|job| is_listed(job)).collect();
        jobs.sort_by_key(|job| std::cmp::Reverse(place(job)));
        let last = jobs.get(size - 1).filter(|_| jobs.len() > size);
        Ok(v1::ListJobsResponse {
            next_page_token: last
                .map(|job| page::token(&place(job)))
                .transpose()?
                .unwrap_or_default(),
            jobs: jobs
                .iter()
                .take(size)
                .map(|job| status::summary(&state, job))
                .collect(),
        })
    }
}

async fn respond<T>(
    metadata: &MetadataMap,
    work: impl Future<Output = Result<T>>,
) -> Result<Response<T>, Status> {
    let done = deadline::bounded(metadata, Box::pin(work)).await;
    done.map(Response::new).map_err(|e| status_of(&e))
}

impl JobApi {
    async fn submit_job(
        &self,
        request: Request<v1::SubmitJobRequest>,
    ) -> Result<Response<v1::StartJobResponse>, Status> {
        let (metadata, extensions, mut asked) = request.into_parts();
        respond(&metadata, async {
            let (caller, serving) = (Caller::of(&extensions)?, self.serving.clone());
            if let Some(erasure) = asked.work.as_mut().and_then(|work| work.erasure_mut()) {
                erasure.requested_by = caller.signature(&erasure.requested_by);
            }
            let job = self
                .serving
                .threads
                .run(Box::pin(async move {
                    maintenance::start(&serving, asked, None).await
                }))
                .await?;
            conclude_with_job(&caller, &self.serving, &job);
            Ok(v1::StartJobResponse {
                job: self.describe(&job, &caller, &metadata).await?,
            })
        })
        .await
    }

    async fn get_job(
        &self,
        request: Request<v1::GetJobRequest>,
    ) -> Result<Response<v1::GetJobResponse>, Status> {
        let (metadata, extensions, asked) = request.into_parts();
        let over = deadline::shortly_before(&metadata);
        respond(&metadata, async {
            let caller = Caller::of(&extensions)?;
            if let Some((table, batch_id)) = self.batch_named(&asked.job_id) {
                caller.require(Permission::Inspect(table))?;
                let enough = async {
                    if asked.wait {
                        over.await;
                    }
                };
                let job = self.batch_job(table, batch_id, &metadata, enough).await?;
                return Ok(v1::GetJobResponse { job: Some(job) });
            }

            let mut job = status::named(&self.serving, &asked.job_id).await?;
            caller.require(Permission::Inspect(&job.request.table_name))?;
            if asked.wait {
                tokio::select! {
                    finished = status::finished(&self.serving, &job) => job = finished,
                    // No time is left to ask another node for progress.
                    () = over => {
                        let summary = self.serving.embedded.member().with_state(|state| status::summary(state, &job));
                        return Ok(v1::GetJobResponse { job: Some(summary) });
                    }
                }
            }
            Ok(v1::GetJobResponse { job: self.describe(&job, &caller, &metadata).await? })
        })
        .await
    }

    async fn list_jobs(
        &self,
        request: Request<v1::ListJobsRequest>,
    ) -> Result<Response<v1::ListJobsResponse>, Status> {
        let work = async {
            self.list(&Caller::of(request.extensions())?, request.get_ref())
                .await
        };
        respond(request.metadata(), work).await
    }

    async fn cancel_job(
        &self,
        request: Request<v1::CancelJobRequest>,
    ) -> Result<Response<v1::CancelJobResponse>, Status> {
        let (metadata, extensions, asked) = request.into_parts();
        respond(&metadata, async {
            let caller = Caller::of(&extensions)?;
            if let Some((table, batch_id)) = self.batch_named(&asked.job_id) {
                caller.require(Permission::Write(table))?;
                let batch = v1::CancelBatchRequest {
                    table: table.to_owned(),
                    batch_id: batch_id.to_owned(),
                };
                Box::pin(BatchApi::new(self.serving.clone()).cancel(&batch, &metadata)).await?;
                let job = self.batch_job(table, batch_id, &metadata, async {}).await?;
                return Ok(v1::CancelJobResponse { job: Some(job) });
            }

            let job = status::named(&self.serving, &asked.job_id).await?;
            caller.require(Permission::Maintain(&job.request.table_name))?;
            let job = status::cancel(&self.serving, &job).await?;
            Ok(v1::CancelJobResponse {
                job: self.describe(&job, &caller, &metadata).await?,
            })
        })
        .await
    }
}

impl JobService for JobApi {
    grpc_methods! {
        JobApi:
        fn submit_job(v1::SubmitJobRequest) -> v1::StartJobResponse;
        fn get_job(v1::GetJobRequest) -> v1::GetJobResponse;
        fn list_jobs(v1::ListJobsRequest) -> v1::ListJobsResponse;
        fn cancel_job(v1::CancelJobRequest) -> v1::CancelJobResponse;
    }
}
