//! Admits the batches of this process, and passes them to the coordinator.
//!
//! Clients, statements and pipelines submit batches concurrently, but a table commits one batch at a time, and the
//! memory of the process is limited. Every batch therefore goes through `TableEngine::run_batch`, in which it:
//!
//! 1. waits until it is first in the queue of each of its tables;
//! 2. waits for up to a minute while a short compaction job works on a backlog of small files in a partitioned table;
//! 3. waits for a share of memory;
//! 4. runs on the coordinator, records its result, and triggers the maintenance that is due.
//!
//! For example, three batches arrive in this order:
//!
//! ```text
//! A (orders)      is first in the queue of orders, gets memory, and runs
//! B (orders)      waits in the queue behind A, and holds no memory
//! C (customers)   has another queue, gets memory, and runs concurrently with A
//! ```
//!
//! If A must then wait for an earlier job of `orders`, the coordinator reserves its position in Raft. A returns its
//! memory and leaves the local queue, and the reservation keeps B behind it.
//!
//! Invariant: a batch enters the queues by ascending table id and before it requests memory, and it holds no memory
//! while it waits for a table. Batches therefore cannot deadlock, and a busy table cannot take the memory that other
//! tables need.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use tidegate_apply::SourceFile;
use tidegate_apply::job::{Activity, WaitCause};
use tidegate_change::{BatchResult, Code, Error, Result};
use tidegate_cluster::coordinator::PASSING_BYTES_MAX;
use tidegate_cluster::metadata::{Passage, TableId};
use tidegate_cluster::{BatchRequest, Cancellation, MemoryShare};
use tokio::sync::OwnedMutexGuard;
use tracing::{Instrument, Span};

use super::TableEngine;
use super::stops::StopNotes;
use crate::batches::Records;
use crate::embedded::tracked::Tracked;
use crate::memory::{Demand, Grant};
use crate::monitoring::BatchTimer;

/// The queues and the status records of this process's batches.
#[derive(Debug, Default)]
pub struct Entrance {
    pub records: Records,
    /// One first-in, first-out lock for each table, so that its batches run in the order of their arrival.
    queues: Mutex<BTreeMap<TableId, Arc<tokio::sync::Mutex<()>>>>,
    closed: Cancellation,
}

/// The kind of submitter of a batch, which determines what interrupts the batch while it waits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BatchSubmitter<'a> {
    /// A client, a command or a statement. Its batch stops waiting when the entrance closes.
    Caller,
    /// A pipeline. Its batch stops waiting when the pipeline is stopped.
    Pipeline { stop: &'a Cancellation },
}

impl Entrance {
    /// Closes the entrance. A caller's batch then fails if it is waiting, or as soon as it has to wait.
    pub fn close(&self) {
        self.closed.cancel();
    }

    /// Checks that the process still accepts batches.
    ///
    /// # Errors
    /// `UNAVAILABLE` once the entrance is closed.
    pub fn require_open(&self) -> Result<()> {
        self.closed.check().map_err(|_| shutting_down())
    }

    /// Completes when the entrance is closed.
    pub(crate) async fn closed(&self) {
        self.closed.asked().await;
    }

    /// Returns the queue of a table, and removes the queues that no batch uses.
    fn queue_of(&self, table: &TableId) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        Arc::clone(queues.entry(table.clone()).or_default())
    }

    /// Completes when a batch must stop waiting, and returns the error with which the batch then fails.
    async fn interruption(&self, origin: BatchSubmitter<'_>) -> Error {
        match origin {
            BatchSubmitter::Pipeline { stop } => {
                let Err(error) = stop.guard(pending::<Result<Infallible>>()).await;
                error
            }
            BatchSubmitter::Caller => {
                self.closed().await;
                shutting_down()
            }
        }
    }
}

/// The memory and the queue positions that one batch holds.
///
/// The coordinator releases them through `MemoryShare`: the memory while the batch waits for another writer, and the
/// queue positions too while it waits for a job.
struct BatchMemoryShare<'a> {
    embedded: &'a TableEngine,
    origin: BatchSubmitter<'a>,
    demand: Demand,
    /// The granted memory. It is `None` before admission, and while the batch waits for another writer.
    grant: Mutex<Option<Grant>>,
    /// The guards that keep this batch first in the queue of each of its tables.
    queues: Mutex<Vec<OwnedMutexGuard<()>>>,
}

impl BatchMemoryShare<'_> {
    fn grant(&self) -> MutexGuard<'_, Option<Grant>> {
        self.grant.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queues(&self) -> MutexGuard<'_, Vec<OwnedMutexGuard<()>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `wait` until it completes or the batch is interrupted. A result that is ready takes precedence.
    async fn unless_interrupted<T>(&self, wait: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            waited = wait => waited,
            error = self.interrupted() => Err(error),
        }
    }
}

impl MemoryShare for BatchMemoryShare<'_> {
    fn acquire(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move {
            let held_bytes = self.grant().as_ref().map(|grant| grant.memory_bytes);
            if let Some(bytes) = held_bytes {
                return Ok(bytes);
            }
            let admitted = self.embedded.memory.admit(self.demand);
            let grant = self.unless_interrupted(admitted).await?;
            Ok(self.grant().insert(grant).memory_bytes)
        })
    }

    fn release(&self) {
        *self.grant() = None;
    }

    fn leave_queue(&self) {
        self.queues().clear();
    }

    fn interrupted(&self) -> BoxFuture<'_, Error> {
        Box::pin(self.embedded.entrance.interruption(self.origin))
    }
}

impl TableEngine {
    /// Admits, runs and records a batch with one request per table, then runs or schedules the maintenance
    /// that is due. The requests share one cancellation, and the results are in their order.
    pub(crate) fn run_batch<'a>(
        &'a self,
        mut requests: Vec<BatchRequest>,
        origin: BatchSubmitter<'a>,
    ) -> BoxFuture<'a, Vec<Result<BatchResult>>> {
        let span = self.batch_span(&requests);
        let batch = async move {
            // The current Raft log index orders the batch among jobs: those up to this index were submitted earlier.
            let arrival = self.member().with_state(|state| state.last_applied);
            for request in &mut requests {
                request.arrival.get_or_insert(arrival);
            }
            let track = |request| Tracked::new(self, request);
            let tracked: Vec<_> = requests.iter_mut().map(track).collect();

            // The batch waits for its tables and for memory.
            let share = BatchMemoryShare {
                embedded: self,
                origin,
                demand: self.demand(&requests, origin),
                grant: Mutex::default(),
                queues: Mutex::default(),
            };
            let admitted = self.admit(&requests, &share).await;

            // The timers start after admission. If admission failed, every request fails with its error.
            let time = |request| BatchTimer::attach(request, &self.options.clock);
            let timers: Vec<_> = requests.iter_mut().map(time).collect();
            let results = match admitted {
                Ok(queues) => {
                    *share.queues() = queues;
                    tracked.iter().for_each(Tracked::start);
                    let results = self.execute(&requests, &share).await;
                    share.release();
                    share.leave_queue();
                    results
                }
                Err(error) => {
                    let refused = |_| Err(error.duplicate());
                    requests.iter().map(refused).collect()
                }
            };

            // A stop is noted before anybody can see the error, so that its remedy finds it.
            for (request, result) in requests.iter().zip(&results) {
                if let (Err(error), false) = (result, request.dry_run) {
                    let stops = StopNotes::new(self, &request.table);
                    Box::pin(stops.note(&request.owner(), error)).await;
                }
            }

            // Each request records its own result, because some tables may commit while others fail.
            let mut committed = Vec::new();
            let outcomes = requests.iter().zip(&results);
            for ((request, result), (timer, tracked)) in outcomes.zip(timers.iter().zip(tracked)) {
                timer.finish(request, result.as_ref().err());
                tracked.finish(request, result);
                if result.is_ok() && !request.dry_run {
                    committed.push(request.table.as_str());
                }
            }

            // Maintenance starts only after the batch has released its memory and its queues.
            if !committed.is_empty() {
                self.note_heads();
            }
            for table in committed {
                Box::pin(self.maintain_after_batch(table)).await;
            }
            results
        };
        Box::pin(batch.instrument(span))
    }

    /// The span of a batch. A commit of several tables is named after the first.
    fn batch_span(&self, requests: &[BatchRequest]) -> Span {
        let first = requests.first();
        tracing::debug_span!(
            "batch",
            table = first.map(|request| request.table.as_str()),
            batch_id = first.map(|request| request.key.id.0.as_str()),
            job = self.coordinator.context().run().map(|run| run.job.0),
        )
    }

    /// Runs work that reads a table before it writes, or that commits several times, at a single position in the order
    /// of the table's writers.
    ///
    /// The work must write through the handle that it receives. Otherwise its writes may wait behind its own
    /// reservation.
    ///
    /// # Errors
    /// `TABLE_NOT_FOUND`, or any error of the work.
    pub fn in_order<'a, T: Send + 'a>(
        &'a self,
        table: &'a str,
        passage: Passage,
        work: impl FnOnce(Self) -> BoxFuture<'a, Result<T>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T>> {
        Box::pin(async move {
            let (id, _) = self.cluster().table_named(table).await?;
            let queued = self.entrance.queue_of(&id).lock_owned();
            let queued =
                Box::pin(async { drop(Activity::wait_for(WaitCause::Table, queued).await) });
            let ordered = |context| work(self.with_context(context));
            self.coordinator
                .writers
                .in_order(&id, passage, queued, ordered)
                .await
        })
    }

    /// Waits for the queues of the batch's tables, for their compaction, and then for a share of memory.
    ///
    /// Returns the guards of the queues, which the batch holds while it runs.
    async fn admit(
        &self,
        requests: &[BatchRequest],
        share: &BatchMemoryShare<'_>,
    ) -> Result<Vec<OwnedMutexGuard<()>>> {
        let waiting = share.unless_interrupted(async {
            // ORDER: tables are taken by ascending id and before memory, so batches cannot deadlock.
            let ids: BTreeSet<_> = requests.iter().flat_map(|r| &r.table_id).collect();
            let mut tables = Vec::new();
            for id in ids {
                let queued = self.entrance.queue_of(id).lock_owned();
                tables.push(Activity::wait_for(WaitCause::Table, queued).await);
            }

            // A job waits for the batches that were queued before it, but does not hold the queues while it runs. The
            // coordinator decides which later batches may pass it.
            if self.coordinator.context().run().is_some() {
                tables.clear();
            }

            Box::pin(self.wait_for_compaction(requests)).await;
            share.acquire().await?;
            Ok(tables)
        });

        // All requests of a batch share one cancellation.
        match requests.first() {
            Some(first) => first.cancellation.guard(waiting).await,
            None => waiting.await,
        }
    }

    async fn execute(
        &self,
        requests: &[BatchRequest],
        memory: &BatchMemoryShare<'_>,
    ) -> Vec<Result<BatchResult>> {
        match requests {
            [one] => vec![self.coordinator.submit_within(one, memory).await],
            all => self.coordinator.submit_all_within(all, memory).await,
        }
    }

    /// Describes a batch to the memory admission, which chooses the size of its share.
    fn demand(&self, requests: &[BatchRequest], origin: BatchSubmitter<'_>) -> Demand {
        let sources = requests.iter().flat_map(|request| &request.sources);
        let bytes = |source: &SourceFile| source.input.bytes().unwrap_or_default();
        let input_bytes = sources.map(bytes).sum();
        let scans = |request: &BatchRequest| request.editor.is_some() || request.snapshot.is_some();

        // A batch that may pass a job requests a small share, because the job may hold the only large one.
        let may_pass = input_bytes <= PASSING_BYTES_MAX
            && self.coordinator.context().run().is_none()
            && self.member().with_state(|state| {
                let mut tables = requests.iter().flat_map(|request| &request.table_id);
                tables.any(|table| state.passing_key(table).is_some())
            });

        // Edits and replacements run on this node. A small batch may too, beside a large one of the same commit.
        let is_remote = |request: &BatchRequest| {
            request.editor.is_none()
                && request.replacement.is_none()
                && self
                    .cluster()
                    .sends_to_workers(request.sources.iter().map(bytes).sum())
        };
        let (remote, local): (Vec<_>, Vec<_>) =
            requests.iter().partition(|request| is_remote(request));
        let needs_memory_here = local
            .iter()
            .any(|request| scans(request) || request.replacement.is_some());

        Demand {
            runs_on_workers: !remote.is_empty() && !needs_memory_here,
            input_bytes: if may_pass { 0 } else { input_bytes },
            scans_table: requests.iter().any(scans),
            is_from_pipeline: matches!(origin, BatchSubmitter::Pipeline { .. }),
        }
    }
}

fn shutting_down() -> Error {
    Error::new(
        Code::Unavailable,
        "the node is shutting down and accepts no more batches",
    )
}
