//! The gRPC services: each call is checked, done by the parts below, and answered or refused with details.
//!
//! - `batch`, `table`, `maintenance`, `job`, `cluster`: one file a service.
//! - `page`: page tokens; `rows`: rows as streams of JSON; `upgrade`: the releases that the nodes run.

mod batch;
mod batch_list;
mod batch_watch;
mod cluster;
mod job;
mod maintenance;
mod page;
mod rows;
mod table;
mod upgrade;

use std::sync::Arc;

use futures::stream::BoxStream;
use tidegate_change::Result;
use tidegate_engine::TableEngine;
use tidegate_rpc::status::status_of;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::serving::Serving;
use crate::transport::deadline;

pub(crate) use batch::BatchApi;
pub(crate) use cluster::ClusterApi;
pub(crate) use job::JobApi;
pub(crate) use maintenance::MaintenanceApi;
pub(crate) use table::TableApi;

/// A stream of answers.
pub(crate) type Answers<T> = BoxStream<'static, Result<T, Status>>;

/// Does work as a job and waits for its result. The job continues after the caller's deadline.
async fn complete(
    serving: &Serving,
    metadata: &MetadataMap,
    table: &str,
    work: tidegate_rpc::v1::submit_job_request::Work,
) -> Result<tidegate_rpc::v1::job::Result, Status> {
    let since = crate::jobs::retried_since(serving, metadata);
    let work = crate::jobs::maintenance::complete(serving.clone(), table.to_owned(), work, since);
    change(serving, metadata, |_| work).await
}

fn other_result() -> Status {
    status_of(&tidegate_change::Error::internal(
        "a job has the result of other work",
    ))
}

/// Changes something, to the end, even when the caller's time is over before.
async fn change<T, F>(
    serving: &Serving,
    metadata: &MetadataMap,
    change: impl FnOnce(Arc<TableEngine>) -> F,
) -> Result<T, Status>
where
    T: Send + 'static,
    F: Future<Output = Result<T>> + Send + 'static,
{
    let embedded = Arc::clone(&serving.embedded);
    let work = serving.threads.run(Box::pin(change(embedded)));
    let done = deadline::bounded(metadata, work).await;
    done.map_err(|e| status_of(&e))
}
