//! What the coordinator needs from outside: workers that execute, stores that hold tables.

use std::fmt::Debug;
use std::sync::Arc;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidegate_apply::job::CallError;
use tidegate_apply::job::{Peer, Pool, Routing, ScanPools};
use tidegate_apply::{BatchRole, CacheFit, ForeignWork, Integration, Manifest, TableRanges, Work};
use tidegate_change::Result;
use tidegate_delta::{Domain, TableRoot};
use tidegate_query::keyed::Wanted;

use crate::heads::Head;
use crate::metadata::TableId;

/// A lookup in one version of a table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LookupOrder {
    /// The table's id.
    pub table: TableId,
    /// Its location.
    pub location: String,
    /// The only version at which the worker may answer.
    pub head: Head,
    /// What is returned of each key.
    pub wanted: Wanted,
}

/// How urgent a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// A batch, which fails in a cluster without workers.
    Batch,
    /// Other work that batches wait for. Its coordinator does it if there is no worker.
    Foreground,
    /// The same for work that yields to batches.
    Background,
}

/// What decides the workers of a job.
#[derive(Clone, Copy, Debug)]
pub struct JobSize<'a> {
    /// The name of its table, which orders the workers and appears in logs.
    pub table: &'a str,
    /// Bytes of its input.
    pub bytes: u64,
    /// How urgent it is.
    pub kind: JobKind,
}

/// What decides whether a batch on a table with several key ranges goes to their owners.
#[derive(Clone, Copy, Debug)]
pub struct RangedBatch {
    /// Bytes of its input.
    pub bytes: u64,
    /// The size of the table's key index.
    pub index_bytes: u64,
    /// The size of the rows that the batch may read, if the owners can cache them share by share.
    pub row_bytes: u64,
    /// Whether the table has partition columns.
    pub is_partitioned: bool,
}

/// Runs a job with its pool, and then releases what the workers hold for it.
///
/// # Errors
/// Those of [`Workers::pool`], and of the job.
pub async fn with_pool<T, F: Future<Output = Result<T>>>(
    workers: &(impl Workers + ?Sized),
    size: JobSize<'_>,
    job: impl FnOnce(Option<Arc<dyn Pool>>) -> F,
) -> Result<T> {
    with_range_pool(workers, size, false, job).await
}

/// Like [`with_pool`]. A job that `has_ranges` gets workers however small it is, so that its tasks can run on their owners.
///
/// # Errors
/// Those of [`Workers::pool`], and of the job.
pub async fn with_range_pool<T, F: Future<Output = Result<T>>>(
    workers: &(impl Workers + ?Sized),
    size: JobSize<'_>,
    has_ranges: bool,
    job: impl FnOnce(Option<Arc<dyn Pool>>) -> F,
) -> Result<T> {
    let pool = if has_ranges {
        workers.range_pool(size).await?
    } else {
        workers.pool(size).await?
    };
    let result = Box::pin(job(pool.clone())).await;
    if let Some(pool) = pool {
        pool.end().await;
    }
    result
}

/// Executes the work of an attempt.
#[async_trait]
pub trait Workers: Debug + Send + Sync {
    /// The workers of a job; None if it runs in this process.
    ///
    /// # Errors
    /// `UNAVAILABLE` for a batch in a cluster without workers.
    async fn pool(&self, job: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        let _ = job;
        Ok(None)
    }

    /// Like [`Self::pool`], but for a job of any size if the workers can own key ranges.
    ///
    /// # Errors
    /// As [`Self::pool`].
    async fn range_pool(&self, job: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        self.pool(job).await
    }

    /// Whether a batch of so many bytes would run on workers now, rather than in this process.
    fn takes_batch(&self, _bytes: u64) -> bool {
        false
    }

    /// The workers among which a table's key ranges are divided, in order.
    fn range_workers(&self, _table: &str) -> Vec<Peer> {
        Vec::new()
    }

    /// Looks up keys on one of the [`Self::range_workers`].
    ///
    /// # Errors
    /// `UNAVAILABLE` if the worker cannot be reached, or its own error.
    async fn look_up(
        &self,
        worker: &Peer,
        _order: &LookupOrder,
        _keys: &RecordBatch,
    ) -> Result<RecordBatch> {
        Err(CallError::not_held(format!("the keys of node {}", worker.node)).into_error())
    }

    /// Where the events of a batch go, if there are [`Self::range_workers`].
    fn routing(&self, _batch: RangedBatch) -> Routing {
        Routing::ToOwners
    }

    /// The number of processes that run tasks.
    fn count(&self) -> usize {
        1
    }

    /// The tasks of this node's jobs that were repeated, because their worker failed or was lost.
    fn retried_tasks(&self) -> u64 {
        0
    }

    /// Writes the files of an attempt, under its name, and says what its commit must hold.
    ///
    /// # Errors
    /// When the batch is refused or storage fails; what was written is collected by the caller.
    async fn execute(&self, work: Work) -> Result<Manifest> {
        let routing = routing_of(self, &work)?;
        let is_routed = routing == Routing::ToOwners;
        // Workers must fetch the whole snapshot of a branch, which pays off only for their cached ranges.
        if matches!(work.role, BatchRole::Replay { .. }) && !is_routed {
            return tidegate_apply::execute(&work, None).await;
        }
        let size = JobSize {
            table: &work.resolved.spec.name,
            bytes: work.source_bytes(),
            kind: JobKind::Batch,
        };
        let scans = Scans {
            workers: self,
            table: size.table,
        };
        let run = |pool| tidegate_apply::execute_with(&work, pool, routing, Some(&scans));
        with_range_pool(self, size, is_routed, run).await
    }

    /// Takes in what other engines committed: writes files under the attempt's name and says what its commit
    /// must hold. In this process, unless a worker does it elsewhere.
    ///
    /// # Errors
    /// `FOREIGN_DUPLICATE`, `FOREIGN_REWRITE`, or failures of storage.
    async fn integrate(&self, work: ForeignWork) -> Result<Integration> {
        integrate(&work).await
    }
}

fn routing_of(workers: &(impl Workers + ?Sized), work: &Work) -> Result<Routing> {
    let spec = &work.resolved.spec;
    if !work.snapshot.domains.contains_key(Domain::Ranges) {
        return Ok(Routing::BySize);
    }
    let owners = workers.range_workers(&spec.name).len();
    let ranges = TableRanges::from_snapshot(&work.snapshot);
    if owners == 0 || !ranges.is_divided() {
        return Ok(Routing::BySize);
    }
    let fit = CacheFit::of(&work.snapshot, spec, work.root.cache_bytes());
    Ok(workers.routing(RangedBatch {
        bytes: work.source_bytes(),
        index_bytes: ranges.sizes().iter().map(|size| size.bytes).sum(),
        row_bytes: fit.map_or(Ok(0), |fit| fit.divisible_bytes(&ranges, owners))?,
        is_partitioned: !spec.partition_by.is_empty(),
    }))
}

/// The workers for the sweep of a batch.
struct Scans<'a, W: ?Sized> {
    workers: &'a W,
    table: &'a str,
}

impl<W: Workers + ?Sized> ScanPools for Scans<'_, W> {
    fn pool(&self, bytes: u64) -> BoxFuture<'_, Result<Option<Arc<dyn Pool>>>> {
        self.workers.pool(JobSize {
            table: self.table,
            bytes,
            kind: JobKind::Foreground,
        })
    }
}

/// The worker of embedded mode: executes in this process.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalWorkers;

impl Workers for LocalWorkers {}

/// Opens the places where tables lie.
pub trait Stores: Debug + Send + Sync {
    /// The root of a table at a location, as the replicated state holds it.
    ///
    /// # Errors
    /// `INVALID_LOCATION` for a place outside the configured roots.
    fn open(&self, location: &str) -> Result<TableRoot>;

    /// Removes unfinished writes below a location; only called by the holder of the directory.
    ///
    /// # Errors
    /// What the store says.
    fn remove_temporaries(&self, location: &str) -> Result<u64> {
        let _ = location;
        Ok(0)
    }

    /// Removes the directories at and below a location that hold nothing, where the store has directories.
    ///
    /// # Errors
    /// What the store says.
    fn remove_empty_directories(&self, location: &str) -> Result<()> {
        let _ = location;
        Ok(())
    }
}

/// Boxed here, so that no implementation of [`Workers`] compiles this future again.
fn integrate(work: &ForeignWork) -> BoxFuture<'_, Result<Integration>> {
    Box::pin(tidegate_apply::integrate(work))
}
