//! The workers of a job, as its coordinator sees them.

use std::fmt::{Debug, Display};
use std::sync::Arc;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;

use super::task::{Fetched, Order, Reply};
use crate::resources::observer::BatchObserver;
use crate::work::SourceFile;

/// One process of a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// The node's id.
    pub node: u64,
    /// The random id of its process.
    pub incarnation: u64,
    /// Where it is reached.
    pub endpoint: String,
}

/// How much work a worker takes at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// Concurrent tasks.
    pub slots: usize,
    /// The memory of each.
    pub task_bytes: u64,
}

/// Why a call to a worker failed.
#[derive(Debug)]
pub enum CallError {
    /// It did not respond, or no longer holds what was asked for. Its work is repeated elsewhere.
    Lost(Error),
    /// It knows a later placement than the caller.
    Stale(Error),
    /// The task failed. It is repeated elsewhere only if the worker may be the cause.
    Failed(Error),
}

impl CallError {
    /// The underlying error.
    #[must_use]
    pub fn into_error(self) -> Error {
        match self {
            Self::Lost(error) | Self::Stale(error) | Self::Failed(error) => error,
        }
    }

    /// The error of a worker that does not hold what it is asked for.
    #[must_use]
    pub fn not_held(what: impl Display) -> Self {
        let message = format!("{what}: no longer available on this worker");
        Self::Lost(Error::new(Code::Unavailable, message))
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The response of a worker.
pub type Called<T> = Result<T, CallError>;

/// Record batches from a worker.
pub type Rows = BoxStream<'static, Called<RecordBatch>>;

/// Receives the progress of a task.
pub type Watcher = Option<Arc<dyn BatchObserver>>;

/// Provides workers for a scan whose size is known only while its job runs: a truncate is one event, but reads the table.
pub trait ScanPools: Sync {
    /// The workers for a scan of so many bytes; None if it runs in this process.
    fn pool(&self, bytes: u64) -> BoxFuture<'_, Result<Option<Arc<dyn Pool>>>>;
}

/// How a batch chooses among the workers of its pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    /// It uses as many workers as its input is worth.
    BySize,
    /// Its events go to the owners of their key ranges, however few they are.
    ToOwners,
}

/// The workers of one job. Dropping a call cancels it.
#[async_trait]
pub trait Pool: Debug + Send + Sync {
    /// The workers that take tasks. The order is stable for a table, so that a worker meets the same keys again. There
    /// are none while the job waits for one to return.
    ///
    /// # Errors
    /// `UNAVAILABLE` if all are lost, and the job may not wait any longer.
    fn workers(&self) -> Result<Vec<(Peer, Capacity)>>;

    /// Bytes of input that are worth one more worker.
    fn bytes_per_worker(&self) -> u64;

    /// Lets workers fetch these sources from this node, which is returned.
    fn serve(&self, sources: &[SourceFile]) -> Peer;

    /// Lets workers fetch the job's snapshot too, after [`Self::serve`]. Returns whether they can.
    fn serve_snapshot(&self, _snapshot: &Arc<TableSnapshot>) -> bool {
        false
    }

    /// Runs a task.
    async fn run(&self, worker: &Peer, order: &Order, watcher: Watcher) -> Called<Reply>;

    /// Fetches rows that a worker holds.
    async fn fetch(&self, worker: &Peer, what: Fetched) -> Called<Rows>;

    /// Removes a worker from [`Self::workers`] for a while, and gives up what it holds.
    ///
    /// # Errors
    /// `error`, if the job must not continue without it.
    fn lose(&self, worker: &Peer, error: Error) -> Result<()>;

    /// Gives a worker no tasks for a while, because one has failed there. What it holds is still fetched.
    ///
    /// # Errors
    /// `error`, if no other worker can repeat the task.
    fn avoid(&self, _worker: &Peer, error: Error) -> Result<()> {
        Err(error)
    }

    /// Tells other jobs to avoid a worker too, because the task that failed there has succeeded elsewhere.
    fn blame(&self, _worker: &Peer) {}

    /// Whether a worker is lost.
    fn is_lost(&self, worker: &Peer) -> bool;

    /// How long a task may run before it is repeated on another worker.
    fn task_timeout_ms(&self) -> u64 {
        u64::MAX
    }

    /// A monotonic time, by which slow tasks are found.
    fn now_ms(&self) -> u64;

    /// Waits until it is time to look for slow tasks again.
    async fn tick(&self);

    /// Tells the workers to drop what they hold for the job.
    async fn end(&self);
}
