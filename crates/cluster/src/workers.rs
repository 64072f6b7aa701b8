//! What the coordinator needs from outside: workers that execute, stores that hold tables.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tidegate_apply::job::{Pool, ScanPools};
use tidegate_apply::{BatchRole, ForeignWork, Integration, Manifest, Work};
use tidegate_change::Result;
use tidegate_delta::TableRoot;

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

/// Runs a job with its pool, and then releases what the workers hold for it.
///
/// # Errors
/// Those of [`Workers::pool`], and of the job.
pub async fn with_pool<T, F: Future<Output = Result<T>>>(
    workers: &(impl Workers + ?Sized),
    size: JobSize<'_>,
    job: impl FnOnce(Option<Arc<dyn Pool>>) -> F,
) -> Result<T> {
    let pool = workers.pool(size).await?;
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
        // Workers load only committed versions.
        if matches!(work.role, BatchRole::Replay { .. }) {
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
        let run = |pool| tidegate_apply::execute_with(&work, pool, Some(&scans));
        with_pool(self, size, run).await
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
