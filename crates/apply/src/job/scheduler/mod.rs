//! Runs the tasks of a job's phases, and yields at most one result for each.
//!
//! - [`Job`] holds what outlives a phase: the table, the numbers of tries, and what is known of the workers;
//! - `phase` is the loop that starts and repeats tries, and `calls` runs one of them;
//! - `queue` decides which worker runs which task, and `retries` what follows a failure;
//! - `owners` maps key ranges, keys and files to workers;
//! - `board` sums the progress of the tasks.

mod board;
mod calls;
mod owners;
mod phase;
mod queue;
mod retries;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::{AttemptId, Code, Digest, Error, Result};
use tidegate_delta::actions::{Action, to_bytes};

use self::calls::Call;
pub(super) use self::owners::Owners;
pub(super) use self::phase::Phase;
pub(super) use self::queue::is_overloaded;
use self::retries::FailedTries;
use super::activity::Activity;
use super::pool::{Capacity, Peer, Pool};
use super::runner::Runner;
use super::task::{Order, Outcome, TableAt, Task, TaskSource};
use crate::resources::observer::BatchProgress;
use crate::resources::spill::SpillDirectory;
use crate::resources::stage::Stage;
use crate::table::TableView;
use crate::table::context::{COORDINATOR, JobTable, WRITERS_MAX};
use crate::work::{PhaseMeans, SourceFile};

/// At most one worker in this many is left out of a job because it is slow.
const WORKERS_PER_SLOW: usize = 4;
/// A replay uses workers only below this writer number, which leaves enough for its tasks and their repetitions.
const REPLAY_WRITERS_MAX: u32 = WRITERS_MAX / 4 * 3;

/// One job, on the node that coordinates it.
#[derive(Debug)]
pub(super) struct Job {
    pool: Option<Arc<dyn Pool>>,
    /// Workers that the job's input is worth.
    workers_max: usize,
    /// Whether it is a batch whose events go to the owners of their ranges.
    is_routed: bool,
    /// See [`Order::is_urgent`].
    is_urgent: bool,
    /// This node, if workers may fetch sources from it.
    here: Option<Peer>,
    pub(super) local: Arc<Runner>,
    pub(super) means: PhaseMeans,
    attempt: AttemptId,
    table: Option<JobTable>,
    table_at: Option<Arc<TableAt>>,
    /// Workers whose task finished first on a worker that started it later.
    overtaken: Mutex<BTreeSet<Peer>>,
    /// The workers as the pool last named any, by which phases are planned while the job waits for one to return.
    last_workers: Mutex<Vec<(Peer, Capacity)>>,
    /// The worker of each try whose result counts, by its number.
    holders: Mutex<BTreeMap<u32, Option<Peer>>>,
    /// The failures of a batch's only merge. Each of its tries is a phase, because its input must be read again.
    only_merge: Mutex<FailedTries>,
    next_number: AtomicU32,
    next_writer: Arc<AtomicU32>,
}

/// The result of a task that counts.
#[derive(Debug)]
pub(super) struct Done {
    /// Its position in the phase.
    pub task: usize,
    /// None for this process.
    pub worker: Option<Peer>,
    /// The number of the try.
    pub number: u32,
    pub outcome: Outcome,
    pub rows: Stage,
}

/// What the workers of a job take together.
#[derive(Clone, Copy, Debug)]
pub(super) struct Width {
    /// Concurrent tasks.
    pub slots: usize,
    /// The least memory of a task.
    pub task_bytes: u64,
    /// Bytes of input that are worth a worker.
    pub bytes_per_worker: u64,
    /// The partitions to which each merge task would write a file. It is known once a batch is read.
    pub scattered_partitions: u64,
}

impl Job {
    /// A job on so many bytes of input, which reads these sources and no table.
    pub(super) fn new(
        pool: Option<Arc<dyn Pool>>,
        (attempt, means): (AttemptId, PhaseMeans),
        sources: &[SourceFile],
        bytes: u64,
    ) -> Self {
        let worth = pool
            .as_ref()
            .map(|pool| bytes.div_ceil(pool.bytes_per_worker().max(1)));
        Self {
            workers_max: usize::try_from(worth.unwrap_or(1).max(1)).unwrap_or(usize::MAX),
            is_routed: false,
            is_urgent: false,
            here: pool.as_ref().map(|pool| pool.serve(sources)),
            local: Runner::of_coordinator(sources),
            pool,
            means,
            attempt,
            table: None,
            table_at: None,
            overtaken: Mutex::default(),
            last_workers: Mutex::default(),
            holders: Mutex::default(),
            only_merge: Mutex::default(),
            next_number: AtomicU32::new(0),
            next_writer: Arc::new(AtomicU32::new(COORDINATOR + 1)),
        }
    }

    pub(super) fn is_local(&self) -> bool {
        self.pool.is_none()
    }

    /// Makes a batch use all workers, so that its events can go to their owners.
    pub(super) fn route_to_owners(&mut self) {
        self.is_routed = self.pool.is_some();
        self.is_urgent = self.workers_max == 1;
        self.workers_max = usize::MAX;
    }

    pub(super) fn is_routed(&self) -> bool {
        self.is_routed
    }

    /// The owners of a table's ranges among all workers; None without workers or with one range.
    ///
    /// # Errors
    /// `UNAVAILABLE` if all workers are lost.
    pub(super) fn owners(&self, table: &TableView) -> Result<Option<Owners>> {
        let Some(pool) = self.pool.as_ref().filter(|_| table.ranges.is_divided()) else {
            return Ok(None);
        };
        let workers = self.expected_workers(&**pool)?.into_iter();
        Owners::new(&table.ranges, workers.map(|(peer, _)| peer).collect()).map(Some)
    }

    /// Continues an attempt on its uncommitted version, after [`Self::on`]. The job runs in this process if its workers
    /// cannot fetch that version, or if too few writer numbers are left.
    pub(super) fn continue_on_branch(&mut self, first_writer: u32) {
        self.next_writer.fetch_max(first_writer, Ordering::Relaxed);
        if let Some(table) = &mut self.table_at
            && table.served_by.is_some()
            && first_writer < REPLAY_WRITERS_MAX
        {
            Arc::make_mut(table).is_uncommitted = true;
            return;
        }
        self.pool = None;
        self.here = None;
    }

    /// The first writer number that no try has used.
    pub(super) fn next_writer(&self) -> u32 {
        self.next_writer.load(Ordering::Relaxed)
    }

    /// The same job on a committed version of a table.
    pub(super) fn on(mut self, table: &JobTable) -> Self {
        if let Some(pool) = &self.pool {
            let is_served = pool.serve_snapshot(&table.snapshot);
            let served_by = self.here.clone().filter(|_| is_served);
            self.table_at = Some(Arc::new(TableAt::of(table, served_by)));
        }
        self.table = Some(table.clone());
        self
    }

    /// Tells the workers which commits the version of [`Self::on`] builds on.
    pub(super) fn set_ancestors(&mut self, ancestors: &[Digest]) {
        if let Some(table) = &mut self.table_at {
            Arc::make_mut(table).ancestors = ancestors.to_vec();
        }
    }

    /// A part of the same attempt that reads so many bytes of the table, and has workers of its own.
    pub(super) fn part(&self, pool: Option<Arc<dyn Pool>>, table: &JobTable, bytes: u64) -> Self {
        Self {
            next_writer: Arc::clone(&self.next_writer),
            ..Self::new(pool, (self.attempt, self.means.clone()), &[], bytes).on(table)
        }
    }

    /// Tells the workers to drop what they hold for it.
    pub(super) async fn end(&self) {
        if let Some(pool) = &self.pool {
            pool.end().await;
        }
    }

    /// Lets later tasks see the next version. Workers get its `definition`; tasks name their files themselves.
    ///
    /// # Errors
    /// `INTERNAL` if the actions cannot be serialized.
    pub(super) fn advance(&mut self, next: &JobTable, definition: &[Action]) -> Result<()> {
        if let Some(table) = &mut self.table_at {
            let table = Arc::make_mut(table);
            // A rewrite of files keeps the definition, and a commit without actions would be rejected as corrupt.
            table.pending = if definition.is_empty() {
                None
            } else {
                Some(String::from_utf8_lossy(&to_bytes(definition)?).into_owned())
            };
            table.resolved = next.resolved.clone();
        }
        self.table = Some(next.clone());
        Ok(())
    }

    /// What its workers take; None if its tasks run in this process.
    ///
    /// # Errors
    /// `UNAVAILABLE` if all workers are lost.
    pub(super) fn width(&self) -> Result<Option<Width>> {
        let Some(pool) = &self.pool else {
            return Ok(None);
        };
        let mut workers = self.expected_workers(&**pool)?;
        workers.truncate(self.workers_max);
        let capacities = || workers.iter().map(|(_, capacity)| capacity);
        Ok(Some(Width {
            slots: capacities().map(|own| own.slots).sum::<usize>().max(1),
            task_bytes: capacities()
                .map(|own| own.task_bytes)
                .min()
                .unwrap_or_default(),
            bytes_per_worker: pool.bytes_per_worker().max(1),
            scattered_partitions: 0,
        }))
    }

    /// The number of processes that run its tasks.
    ///
    /// # Errors
    /// As [`Self::width`].
    pub(super) fn worker_count(&self) -> Result<usize> {
        let Some(pool) = &self.pool else {
            return Ok(1);
        };
        Ok(self.expected_workers(&**pool)?.len().min(self.workers_max))
    }

    /// A source, as its tasks reach it.
    pub(super) fn source(&self, number: u32, source: &SourceFile) -> TaskSource {
        TaskSource::new(number, source, self.here.as_ref())
    }

    /// Gives up a worker and what it holds.
    ///
    /// # Errors
    /// `error`, if the job must not continue without it.
    pub(super) fn lose(&self, worker: &Peer, error: Error) -> Result<()> {
        match &self.pool {
            Some(pool) => pool.lose(worker, error),
            None => Err(error),
        }
    }

    pub(super) fn is_lost(&self, worker: &Peer) -> bool {
        self.pool.as_ref().is_some_and(|pool| pool.is_lost(worker))
    }

    /// Starts a phase, whose tasks are all pinned or all free. If `progress` is given, the job's observer sees the tasks advance from there.
    ///
    /// # Errors
    /// `UNAVAILABLE` if all workers are lost.
    pub(super) fn start(
        &self,
        tasks: Vec<Task>,
        progress: Option<BatchProgress>,
    ) -> Result<Phase<'_>> {
        if let Some(first) = tasks.first() {
            log_phase(first.name(), tasks.len());
        }
        Phase::new(self, tasks, progress)
    }

    /// Like [`Self::start`], and keeps each task on its owner. If no task has one, the phase is an ordinary one.
    ///
    /// # Errors
    /// `UNAVAILABLE` if all workers are lost.
    pub(super) fn start_owned(
        &self,
        tasks: Vec<(Task, Option<Peer>)>,
        progress: Option<BatchProgress>,
    ) -> Result<Phase<'_>> {
        let (tasks, owners): (Vec<_>, Vec<_>) = tasks.into_iter().unzip();
        let mut phase = self.start(tasks, progress)?;
        if let Some(pool) = &self.pool
            && owners.iter().any(Option::is_some)
        {
            phase.keep_on(&owners, self.expected_workers(&**pool)?.len());
        }
        Ok(phase)
    }

    /// Runs tasks without rows, and returns their outcomes in order.
    ///
    /// # Errors
    /// The first failure of a task.
    pub(super) async fn run_all(&self, tasks: Vec<Task>) -> Result<Vec<Outcome>> {
        let tasks = tasks.into_iter().map(|task| (task, None)).collect();
        self.run_owned(tasks).await
    }

    /// Like [`Self::run_all`], and keeps each task on its owner.
    ///
    /// # Errors
    /// The first failure of a task.
    pub(super) async fn run_owned(&self, tasks: Vec<(Task, Option<Peer>)>) -> Result<Vec<Outcome>> {
        let mut phase = self.start_owned(tasks, None)?;
        let mut outcomes = BTreeMap::new();
        while let Some(done) = phase.next().await? {
            outcomes.insert(done.task, done.outcome);
        }
        Ok(outcomes.into_values().collect())
    }

    /// Runs a short task without rows in this process, outside any phase.
    ///
    /// # Errors
    /// Its failure.
    pub(super) async fn run_here(&self, task: Task) -> Result<Outcome> {
        let call = Call {
            task: 0,
            order: self.order(task)?,
            watcher: None,
        };
        Ok(call.run_here(self).await?.outcome)
    }

    /// An empty stage for rows that this node gathers.
    pub(super) fn stage(&self) -> Stage {
        let limits = &self.means.limits;
        Stage::new(limits, &SpillDirectory::new(limits, self.attempt))
    }

    /// Numbers a try.
    fn order(&self, task: Task) -> Result<Order> {
        let writers = task.writes_files().into();
        let writer = self.next_writer.fetch_add(writers, Ordering::Relaxed);
        if writer >= WRITERS_MAX && self.pool.is_some() {
            // Only repeated tasks use up the numbers, so another attempt can succeed.
            let message = "too many tasks of the job were repeated";
            return Err(Error::new(Code::Unavailable, message));
        }
        Ok(Order {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            writer,
            attempt: self.attempt,
            table: self.table_at.clone().filter(|_| task.needs_table()),
            is_urgent: self.is_urgent,
            task,
        })
    }

    /// The pool's workers, or the last ones while it has none. Never empty.
    fn expected_workers(&self, pool: &dyn Pool) -> Result<Vec<(Peer, Capacity)>> {
        let workers = pool.workers()?;
        let mut last = locked(&self.last_workers);
        if !workers.is_empty() {
            *last = workers;
        }
        if last.is_empty() {
            return Err(Error::new(Code::Unavailable, "the cluster has no worker"));
        }
        Ok(last.clone())
    }

    /// The workers that get tasks, with their slots. Slow ones get none, as long as they are the exception.
    fn slots(&self, mut workers: Vec<(Peer, Capacity)>, limit: usize) -> Vec<(Peer, usize)> {
        let overtaken = locked(&self.overtaken);
        if overtaken.len() * WORKERS_PER_SLOW <= workers.len() {
            workers.retain(|(worker, _)| !overtaken.contains(worker));
        }
        if let Some(table) = self.table.as_ref().filter(|_| self.is_routed) {
            // Otherwise the first worker would decode every small batch of a stream.
            let turn = table.snapshot.version.0 % workers.len().max(1) as u64;
            workers.rotate_left(turn as usize);
        }
        let workers = workers.into_iter().take(limit);
        workers
            .map(|(worker, capacity)| (worker, capacity.slots.max(1)))
            .collect()
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reports and logs the start of a phase, by which a benchmark tells work in sequence from work in parallel.
pub(super) fn log_phase(phase: &'static str, tasks: usize) {
    Activity::begin_phase(phase, tasks);
    tracing::debug!(target: "tidegate_apply::job", phase, tasks, "phase started");
}

/// The error for an outcome of another kind of task.
pub(super) fn unexpected() -> Error {
    Error::internal("a worker returned the result of another task")
}
