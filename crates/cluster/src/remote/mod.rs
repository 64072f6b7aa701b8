//! Gives jobs the workers of the cluster. Their tasks are planned and scheduled by [`tidegate_apply::job`].
//!
//! A worker that was wrongly presumed dead writes files that no commit names, because a result counts only as the
//! response to a pending call (commit protocol K17).

mod backoff;
mod deadlines;
mod pool;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use tidegate_apply::job::{Activity, CallError, Capacity, Peer, Pool, Routing};
use tidegate_change::clock::{Clock, Random};
use tidegate_change::{Code, Error, Result};

use self::deadlines::Deadlines;
use self::pool::JobPool;
use crate::links::Verdict;
use crate::metadata::NodeId;
use crate::placement::{Placement, Placements, Seat};
use crate::worker::{LookupOrder, Worker, WorkerLink, WorkerLinks};
use crate::workers::{JobKind, JobSize, RangedBatch, Workers};

/// Bytes of input that are worth one more worker, by default.
pub const BYTES_PER_WORKER_DEFAULT: u64 = 8 << 20;
/// How long a task may run before it is repeated on another worker, by default.
pub const TASK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30 * 60);
/// The part of those bytes below which a batch costs less than the calls to a worker.
const TINY_PART: u64 = 16;
/// The part of its cache that each node can spare for all that the batches of one table read.
const TABLE_PART: u64 = 8;
/// How long a batch waits for a first worker, because those of a starting cluster register a moment later.
const WORKER_WAIT: Duration = Duration::from_secs(10);

/// What jobs on several workers need.
#[derive(Clone, Debug)]
pub struct RemoteParts {
    /// The workers.
    pub placements: Arc<dyn Placements>,
    /// The connections to them.
    pub links: Arc<dyn WorkerLinks>,
    /// This node, which serves the sources that only it has.
    pub local: Arc<Worker>,
    /// Where others reach this node.
    pub endpoint: String,
    /// Finds slow tasks.
    pub clock: Arc<dyn Clock>,
    /// Makes the secrets of jobs.
    pub random: Arc<dyn Random>,
    /// Bytes of input that are worth one more worker.
    pub bytes_per_worker: u64,
    /// How often workers are told to keep what they hold for a running job.
    pub keep_every: Duration,
    /// How long a task may run before it is repeated on another worker.
    pub task_timeout: Duration,
    /// Whether such a task fails if there is no other worker.
    pub end_overdue_tasks: bool,
}

/// Runs jobs on the workers of the cluster.
#[derive(Clone, Debug)]
pub struct RemoteWorkers {
    parts: Arc<RemoteParts>,
    /// What each worker reported with its last result.
    capacities: Arc<Mutex<BTreeMap<NodeId, Capacity>>>,
    retried_tasks: Arc<AtomicU64>,
    deadlines: Arc<Deadlines>,
    cache_bytes: u64,
}

impl RemoteWorkers {
    /// Workers that are found by their placement.
    #[must_use]
    pub fn new(parts: RemoteParts) -> Self {
        Self {
            deadlines: Arc::new(Deadlines::new(parts.task_timeout, parts.end_overdue_tasks)),
            parts: Arc::new(parts),
            capacities: Arc::default(),
            retried_tasks: Arc::default(),
            cache_bytes: 0,
        }
    }

    /// Sets the size of a node's cache. Without one, every batch goes to the owners of its key ranges.
    #[must_use]
    pub fn with_cache_bytes(self, cache_bytes: u64) -> Self {
        Self {
            cache_bytes,
            ..self
        }
    }

    /// Whether a job is large enough for workers, and this node is not the only one.
    fn is_worth_sending(&self, placement: &Placement, kind: JobKind, bytes: u64) -> bool {
        let (seats, worth) = (placement.seats(), self.parts.bytes_per_worker);
        let is_here = seats
            .iter()
            .any(|seat| seat.node == self.parts.local.node());
        let is_small = match kind {
            JobKind::Batch if !is_here => bytes < worth / TINY_PART,
            _ => bytes <= worth,
        };
        !is_small && seats.len() > usize::from(is_here)
    }

    /// The placement, once it holds a worker.
    async fn placement(&self) -> Result<Placement> {
        let mut placement = self.parts.placements.current().await?;
        let found = within(WORKER_WAIT, async {
            while placement.seats().is_empty() {
                placement = self.parts.placements.newer(placement.epoch).await;
            }
            placement
        });
        found.await.ok_or_else(no_worker)
    }
}

/// The error of a batch in a cluster without workers.
#[must_use]
pub fn no_worker() -> Error {
    Error::new(Code::Unavailable, "the cluster has no worker")
        .with_hint("start a node with the worker role, or restart a drained one")
}

#[expect(
    clippy::disallowed_methods,
    reason = "pacing decides nothing about a job's result"
)]
async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}

#[expect(
    clippy::disallowed_methods,
    reason = "a timeout decides nothing about a job's result"
)]
async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit, work).await.ok()
}

/// While each node can cache all that a batch reads, owners are not worth their calls for a tiny batch, or a file in each
/// partition.
fn choose_routing(batch: RangedBatch, cache_bytes: u64, bytes_per_worker: u64) -> Routing {
    let is_cached = batch.index_bytes + batch.row_bytes <= cache_bytes / TABLE_PART;
    if is_cached && (batch.is_partitioned || batch.bytes < bytes_per_worker / TINY_PART) {
        Routing::BySize
    } else {
        Routing::ToOwners
    }
}

#[async_trait]
impl Workers for RemoteWorkers {
    async fn pool(&self, job: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        Activity::note_input(job.bytes);
        let placement = match job.kind {
            JobKind::Batch => self.placement().await?,
            JobKind::Foreground | JobKind::Background => self.parts.placements.known(),
        };
        if !self.is_worth_sending(&placement, job.kind, job.bytes) {
            return Ok(None);
        }
        Ok(Some(JobPool::start(self.clone(), job, placement)))
    }

    async fn range_pool(&self, job: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        let placement = self.parts.placements.known();
        let here = self.parts.local.node();
        let has_others = placement.seats().iter().any(|seat| seat.node != here);
        if !has_others {
            return self.pool(job).await;
        }
        Activity::note_input(job.bytes);
        Ok(Some(JobPool::start(self.clone(), job, placement)))
    }

    fn takes_batch(&self, bytes: u64) -> bool {
        self.is_worth_sending(&self.parts.placements.known(), JobKind::Batch, bytes)
    }

    fn range_workers(&self, table: &str) -> Vec<Peer> {
        let placement = self.parts.placements.known();
        let now_ms = self.parts.clock.now_ms();
        let is_healthy = |seat: &Seat| {
            let exclusion = placement.excluded.get(&seat.node);
            let record = self.parts.links.record();
            exclusion.is_none_or(|exclusion| exclusion.until_ms <= now_ms)
                && !record.is_some_and(|record| record.holds(Verdict::Avoid(seat.node)))
        };
        let mut seats = placement.seats_for(table);
        // As in a job's pool, excluded workers get tasks only if there are no others.
        if seats.iter().any(is_healthy) {
            seats.retain(is_healthy);
        }
        seats.iter().map(Peer::from).collect()
    }

    async fn look_up(
        &self,
        worker: &Peer,
        order: &LookupOrder,
        keys: &RecordBatch,
    ) -> Result<RecordBatch> {
        let seat = Seat::from(worker);
        let answer = match self.parts.local.is_at(&seat) {
            true => self.parts.local.look_up(order, keys).await,
            false => async { self.parts.links.link(&seat)?.look_up(order, keys).await }.await,
        };
        answer.map_err(CallError::into_error)
    }

    fn routing(&self, batch: RangedBatch) -> Routing {
        choose_routing(batch, self.cache_bytes, self.parts.bytes_per_worker)
    }

    fn count(&self) -> usize {
        self.parts.placements.known().seats().len().max(1)
    }

    fn retried_tasks(&self) -> u64 {
        self.retried_tasks.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_batch_goes_to_owners_once_what_it_reads_exceeds_an_eighth_of_the_cache() {
        for (bytes, index_bytes, row_bytes, is_partitioned, expected) in [
            (511 << 10, 100, 0, false, Routing::BySize),
            (512 << 10, 100, 0, false, Routing::ToOwners),
            (1 << 30, 100, 0, true, Routing::BySize),
            (1, 101, 0, false, Routing::ToOwners),
            (1, 101, 0, true, Routing::ToOwners),
            (1, 10, 90, false, Routing::BySize),
            (1, 10, 91, false, Routing::ToOwners),
        ] {
            let batch = RangedBatch {
                bytes,
                index_bytes,
                row_bytes,
                is_partitioned,
            };
            let routing = choose_routing(batch, 800, BYTES_PER_WORKER_DEFAULT);
            assert_eq!(routing, expected, "{batch:?}");
        }
    }
}
