//! A worker: runs the tasks that coordinators send, and holds their results until they are fetched.
//!
//! - `link`: how others reach it; [`Worker`] is a link itself, for its own process. [`grpc`] is one over the network.
//! - `jobs`: what it holds; `slots`: which task runs next; `host`: what it provides to their tasks.
//!
//! Half of its memory is for the running tasks of batches, a quarter for background tasks, and a quarter for results.
//! Nothing here decides what is in a table. A worker rejects the tasks of an older placement than it knows.

pub mod grpc;
mod host;
mod jobs;
mod link;
pub mod shuffle;
mod slots;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use arrow::array::RecordBatch;
use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use tidegate_apply::job::{
    CallError, Called, Capacity, Fetched, HeldBudget, Order, Peer, Reply, Rows, Runner, TableAt,
    Watcher,
};
use tidegate_apply::work::PhaseMeans;
use tidegate_apply::{JobTable, Limits, OpenIndexes, SourceFile};
use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};
use tidegate_delta::DeltaLog;

use self::host::JobHost;
use self::jobs::Jobs;
use self::slots::{Priority, Slots};
use crate::coordinator::{ReadVersions, SnapshotCache};
use crate::metadata::{NodeId, TableId};
use crate::placement::Seat;
use crate::workers::Stores;

pub use crate::workers::LookupOrder;
pub use host::{CopyGate, ExportGate, Gates, ObjectGate, SourceGate};
pub use link::{Fetch, WorkToken, WorkerLink, WorkerLinks};

/// How often a coordinator tells its workers to keep what they hold: several calls may be lost.
pub const KEEP_EVERY: Duration = Duration::from_secs(120);
/// The least memory for which a worker runs one more task at once.
const TASK_BYTES_MIN: u64 = 96 << 20;

/// What a worker works with.
#[derive(Clone, Debug)]
pub struct WorkerParts {
    /// Opens tables.
    pub stores: Arc<dyn Stores>,
    /// Opens sources.
    pub gates: Gates,
    /// Reaches other workers.
    pub links: Arc<dyn WorkerLinks>,
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// Memory, temporary space and threads of all jobs together.
    pub limits: Limits,
    /// Index entries of a batch from which its tasks write them as runs.
    pub run_entries_min: u64,
    /// Its node.
    pub node: NodeId,
    /// Random id of its process.
    pub incarnation: u64,
}

/// A worker.
#[derive(Debug)]
pub struct Worker {
    this: Weak<Self>,
    parts: WorkerParts,
    capacity: Capacity,
    slots: Slots,
    held: HeldBudget,
    /// The latest epoch of the placement that it has heard of.
    known_epoch: AtomicU64,
    jobs: Jobs,
    other_work: Arc<()>,
    /// The sources of the jobs that this node coordinates, by their secret.
    served: Mutex<BTreeMap<u64, Arc<Runner>>>,
    snapshots: SnapshotCache,
    indexes: OpenIndexes,
    read_versions: ReadVersions,
    /// The last request to clean up after an erasure that it has followed.
    scrubbed: AtomicU64,
    rows_sent: Arc<AtomicU64>,
}

impl Worker {
    /// A worker that holds nothing.
    #[must_use]
    pub fn new(parts: WorkerParts) -> Arc<Self> {
        let memory = parts.limits.memory_bytes;
        let fitting = usize::try_from(memory / 2 / TASK_BYTES_MIN).unwrap_or(usize::MAX);
        let slots = fitting.clamp(1, parts.limits.at_once());
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            parts,
            capacity: Capacity {
                slots,
                task_bytes: memory / 2 / slots as u64,
            },
            slots: Slots::new(slots),
            held: HeldBudget::new(memory / 4),
            known_epoch: AtomicU64::new(0),
            jobs: Jobs::default(),
            other_work: Arc::default(),
            served: Mutex::default(),
            snapshots: SnapshotCache::default(),
            indexes: OpenIndexes::default(),
            read_versions: ReadVersions::default(),
            scrubbed: AtomicU64::new(0),
            rows_sent: Arc::default(),
        })
    }

    /// Its node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.parts.node
    }

    /// Random id of its process.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.parts.incarnation
    }

    /// Whether a seat is that of this process.
    #[must_use]
    pub fn is_at(&self, seat: &Seat) -> bool {
        seat.node == self.parts.node && seat.incarnation == self.parts.incarnation
    }

    /// How many tasks of batches it runs at once.
    #[must_use]
    pub fn capacity(&self) -> Capacity {
        self.capacity
    }

    /// Learns of a placement, and rejects the tasks of older ones from here on. Drops the jobs of dead coordinators too.
    pub fn learn_epoch(&self, epoch: u64) {
        self.known_epoch.fetch_max(epoch, Ordering::SeqCst);
        self.jobs.expire(self.parts.clock.monotonic_ns());
    }

    /// Drops what lookups have cached, once for each erasure's request to clean up.
    pub fn scrub(&self, index: u64) {
        if self.scrubbed.fetch_max(index, Ordering::Relaxed) < index {
            self.read_versions.clear();
            self.indexes.clear();
        }
    }

    /// Jobs that it holds something for.
    #[must_use]
    pub fn jobs_count(&self) -> usize {
        self.jobs.count() + Arc::strong_count(&self.other_work) - 1
    }

    /// Counts other work of this node as a job, while the result is held.
    #[must_use]
    pub fn count_as_job(&self) -> Arc<()> {
        Arc::clone(&self.other_work)
    }

    /// Events that others have fetched, or are about to take, since the process began.
    #[must_use]
    pub fn rows_sent(&self) -> u64 {
        self.rows_sent.load(Ordering::Relaxed)
    }

    /// Lets the workers of a job that this node coordinates fetch its sources.
    pub(crate) fn serve(&self, secret: u64, sources: &[SourceFile]) {
        self.served()
            .insert(secret, Runner::of_coordinator(sources));
    }

    pub(crate) fn stop_serving(&self, secret: u64) {
        self.served().remove(&secret);
    }

    fn served(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Runner>>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The runner of a job, unless the token is of an older placement than this worker knows.
    fn enter(&self, token: WorkToken) -> Called<Arc<Runner>> {
        let known = self.known_epoch.fetch_max(token.epoch, Ordering::SeqCst);
        if token.epoch < known {
            let message = format!(
                "stale placement epoch {}, the current epoch is {known}",
                token.epoch
            );
            return Err(CallError::Stale(Error::new(Code::Fenced, message)));
        }
        self.jobs
            .enter(token.secret, self.parts.clock.monotonic_ns(), || {
                Runner::of_worker(Arc::new(JobHost {
                    worker: Weak::clone(&self.this),
                    secret: token.secret,
                    gates: self.parts.gates.clone(),
                    held: self.held.clone(),
                    run_entries_min: self.parts.run_entries_min,
                }))
            })
    }

    fn table<'a>(
        &'a self,
        secret: u64,
        runner: &'a Runner,
        table: &'a TableAt,
    ) -> BoxFuture<'a, Result<JobTable>> {
        Box::pin(async move {
            let root = self.parts.stores.open(&table.location)?;
            if table.is_uncommitted {
                // The node's cached snapshot and open index stay those of the table, which the passing batches need.
                let snapshot = runner
                    .snapshot(Box::pin(self.fetch_branch(secret, table)))
                    .await?;
                return table.open(root, snapshot, OpenIndexes::default());
            }
            let (id, log) = (TableId(table.id.clone()), DeltaLog::new(root.clone()));
            let uncached = Box::pin(self.load_snapshot(secret, table, &log));
            let load = self.snapshots.at_or_load(
                &id,
                &log,
                (table.version, None),
                &table.ancestors,
                uncached,
            );
            let snapshot = runner.snapshot(load).await?;
            table.open(root, snapshot, self.indexes.clone())
        })
    }

    async fn fetch_from(&self, from: &Peer, fetch: Fetch) -> Called<Rows> {
        let seat = Seat::from(from);
        if self.is_at(&seat) {
            return self.rows(fetch);
        }
        self.parts.links.link(&seat)?.fetch(fetch).await
    }

    fn rows(&self, Fetch { secret, what }: Fetch) -> Called<Rows> {
        let runner = match what {
            Fetched::Source(..) | Fetched::Snapshot => {
                let served = self.served().get(&secret).cloned();
                served.ok_or_else(|| CallError::not_held("the sources of the job"))?
            }
            _ => self.jobs.get(secret, self.parts.clock.monotonic_ns())?,
        };
        runner.rows(what)
    }
}

#[async_trait]
impl WorkerLink for Worker {
    async fn run(
        &self,
        token: WorkToken,
        order: &Order,
        is_background: bool,
        watcher: Watcher,
    ) -> Called<(Reply, Capacity)> {
        let runner = self.enter(token)?;
        let priority = if is_background {
            Priority::Background
        } else if order.is_urgent || order.task.is_alone() {
            Priority::Small
        } else {
            Priority::Large
        };
        let slot = self.slots.take(priority).await?;
        let table = match &order.table {
            Some(table) => Some(self.table(token.secret, &runner, table).await?),
            None => None,
        };
        let limits = Limits {
            memory_bytes: self.capacity.task_bytes >> u32::from(slot.is_background),
            spill_directory: self.parts.limits.spill_directory.clone(),
            threads: match order.task.is_alone() {
                true => self.parts.limits.threads,
                false => Some(1),
            },
        };
        let means = PhaseMeans {
            limits,
            observer: watcher,
        };
        Ok((
            runner.run(order, table.as_ref(), &means).await?,
            self.capacity,
        ))
    }

    async fn fetch(&self, fetch: Fetch) -> Called<Rows> {
        let are_events = matches!(fetch.what, Fetched::Events(_));
        let (rows, sent) = (shuffle::cut(self.rows(fetch)?), Arc::clone(&self.rows_sent));
        let counted = rows.inspect_ok(move |rows| {
            sent.fetch_add(
                u64::from(are_events) * rows.num_rows() as u64,
                Ordering::Relaxed,
            );
        });
        Ok(counted.boxed())
    }

    async fn keep(&self, token: WorkToken) -> Called<()> {
        self.jobs
            .get(token.secret, self.parts.clock.monotonic_ns())
            .map(drop)
    }

    async fn end(&self, token: WorkToken) -> Called<()> {
        self.jobs.remove(token.secret);
        Ok(())
    }

    async fn look_up(&self, order: &LookupOrder, keys: &RecordBatch) -> Called<RecordBatch> {
        let (caches, open) = ((&self.snapshots, &self.indexes), || {
            self.parts.stores.open(&order.location)
        });
        let version = self
            .read_versions
            .at((&order.table, order.head), caches, open)
            .await?;
        let rows = version.keyed.answer(keys, &order.wanted).await?;
        tracing::debug!(
            location = order.location,
            keys = keys.num_rows(),
            "looked up keys"
        );
        Ok(rows)
    }
}
