//! Runs the tasks of a job's phases, and yields exactly one result for each.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::TryStreamExt;
use tidegate_change::{AttemptId, Code, Error, Result};
use tidegate_delta::actions::{Action, to_bytes};
use tokio::task::{AbortHandle, JoinSet};

use super::activity::Activity;
use super::board::Board;
use super::pool::{CallError, Called, Capacity, Peer, Pool, Watcher};
use super::queue::Queue;
use super::retries::{FailedTries, report_hang};
use super::runner::Runner;
use super::task::{Access, Fetched, Order, Outcome, TableAt, Task, TaskSource};
use crate::resources::observer::BatchProgress;
use crate::resources::spill::SpillDirectory;
use crate::resources::stage::Stage;
use crate::resources::threads::died;
use crate::table::context::{COORDINATOR, JobTable};
use crate::work::{PhaseMeans, SourceFile};

/// At most one worker in this many is left out of a job because it is slow.
const WORKERS_PER_SLOW: usize = 4;

/// One job, on the node that coordinates it.
#[derive(Debug)]
pub(super) struct Job {
    pool: Option<Arc<dyn Pool>>,
    /// Workers that the job's input is worth.
    workers_max: usize,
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
    next_number: AtomicU32,
    next_writer: AtomicU32,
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
            here: pool.as_ref().map(|pool| pool.serve(sources)),
            local: Runner::of_coordinator(sources),
            pool,
            means,
            attempt,
            table: None,
            table_at: None,
            overtaken: Mutex::default(),
            last_workers: Mutex::default(),
            next_number: AtomicU32::new(0),
            next_writer: AtomicU32::new(COORDINATOR + 1),
        }
    }

    /// The same job on a committed version of a table.
    pub(super) fn on(mut self, table: &JobTable) -> Self {
        self.table_at = self.pool.as_ref().map(|_| Arc::new(TableAt::of(table)));
        self.table = Some(table.clone());
        self
    }

    /// Lets later tasks see the next version. Workers get its `definition`; tasks name their files themselves.
    ///
    /// # Errors
    /// `INTERNAL` if the actions cannot be serialized.
    pub(super) fn advance(&mut self, next: &JobTable, definition: &[Action]) -> Result<()> {
        if let Some(table) = &mut self.table_at {
            let table = Arc::make_mut(table);
            table.pending = Some(String::from_utf8_lossy(&to_bytes(definition)?).into_owned());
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
        }))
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

    /// Lets a task run on another worker after a failed try.
    ///
    /// # Errors
    /// The error of the try, if the task must not be repeated.
    pub(super) fn allow_retry(
        &self,
        tries: &mut FailedTries,
        worker: &Peer,
        failure: CallError,
    ) -> Result<()> {
        match &self.pool {
            Some(pool) => tries.allow_retry(&**pool, worker, failure),
            None => Err(failure.into_error()),
        }
    }

    /// Notes that a task has succeeded after these tries.
    pub(super) fn note_success(&self, tries: FailedTries, worker: &Peer) {
        if let Some(pool) = &self.pool {
            tries.succeed_on(&**pool, worker);
        }
    }

    pub(super) fn is_lost(&self, worker: &Peer) -> bool {
        self.pool.as_ref().is_some_and(|pool| pool.is_lost(worker))
    }

    /// Starts a phase. If `progress` is given, the job's observer sees the tasks advance from there.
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
        let expected = self.pool.as_deref().map(|pool| self.expected_workers(pool));
        let workers: Vec<Peer> = self
            .slots(expected.transpose()?.unwrap_or_default(), self.workers_max)
            .into_iter()
            .map(|(worker, _)| worker)
            .collect();
        let is_local = self.pool.is_none() || tasks.iter().any(Task::is_oversized);
        let timeout_ms = self
            .pool
            .as_ref()
            .map_or(u64::MAX, |pool| pool.task_timeout_ms());
        let observed = self.means.observer.clone().zip(progress);
        Ok(Phase {
            job: self,
            queue: Queue::new(
                tasks
                    .iter()
                    .filter(|_| !is_local)
                    .map(Task::weight)
                    .collect(),
                &workers,
            )
            .with_timeout(timeout_ms),
            board: observed.map(|(observer, whole)| Board::new(observer, whole, tasks.len())),
            local: (0..tasks.len()).filter(|_| is_local).collect(),
            tasks,
            tries: JoinSet::new(),
            handles: BTreeMap::new(),
            failed: BTreeMap::new(),
            is_halted: false,
        })
    }

    /// Runs tasks without rows, and returns their outcomes in order.
    ///
    /// # Errors
    /// The first failure of a task.
    pub(super) async fn run_all(&self, tasks: Vec<Task>) -> Result<Vec<Outcome>> {
        let (mut phase, mut outcomes) = (self.start(tasks, None)?, BTreeMap::new());
        while let Some(done) = phase.next().await? {
            outcomes.insert(done.task, done.outcome);
        }
        Ok(outcomes.into_values().collect())
    }

    /// Runs a task on the worker that holds its input.
    pub(super) async fn run_at(
        &self,
        worker: &Peer,
        task: &Task,
        watcher: Watcher,
    ) -> Called<Done> {
        let pool = self
            .pool
            .as_ref()
            .ok_or_else(|| Error::internal("a job has no workers"))?;
        Activity::note_workers([&worker.endpoint].into_iter());
        try_at(
            &**pool,
            worker,
            (0, self.order(task)),
            watcher,
            self.stage(),
        )
        .await
    }

    /// An empty stage for rows that this node gathers.
    pub(super) fn stage(&self) -> Stage {
        let limits = &self.means.limits;
        Stage::new(limits, &SpillDirectory::new(limits, self.attempt))
    }

    /// Runs a task in this process.
    ///
    /// # Errors
    /// Its failure.
    pub(super) async fn run_here(
        &self,
        position: usize,
        task: &Task,
        watcher: Watcher,
    ) -> Result<Done> {
        let order = self.order(task);
        let means = PhaseMeans {
            limits: self.means.limits.clone(),
            observer: watcher,
        };
        let ran = self
            .local
            .execute(&order, self.table.as_ref(), &means)
            .await;
        let (outcome, rows) = ran.map_err(CallError::into_error)?;
        Ok(Done {
            task: position,
            worker: None,
            number: order.number,
            outcome,
            rows,
        })
    }

    fn order(&self, task: &Task) -> Order {
        let needs_table = task.needs_table();
        Order {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            writer: self
                .next_writer
                .fetch_add(task.writes_files().into(), Ordering::Relaxed),
            attempt: self.attempt,
            table: self.table_at.clone().filter(|_| needs_table),
            task: task.clone(),
        }
    }

    fn overtaken(&self) -> MutexGuard<'_, BTreeSet<Peer>> {
        self.overtaken
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The pool's workers, or the last ones while it has none. Never empty.
    fn expected_workers(&self, pool: &dyn Pool) -> Result<Vec<(Peer, Capacity)>> {
        let workers = pool.workers()?;
        let last = self.last_workers.lock();
        let mut last = last.unwrap_or_else(PoisonError::into_inner);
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
        let overtaken = self.overtaken();
        if overtaken.len() * WORKERS_PER_SLOW <= workers.len() {
            workers.retain(|(worker, _)| !overtaken.contains(worker));
        }
        let workers = workers.into_iter().take(limit);
        workers
            .map(|(worker, capacity)| (worker, capacity.slots.max(1)))
            .collect()
    }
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

/// A try that has ended: its task, its worker and its result.
type Ended = (usize, Peer, Called<Done>);

/// Tasks that are independent of each other. Dropping it cancels those that run.
#[derive(Debug)]
pub(super) struct Phase<'a> {
    job: &'a Job,
    /// A change applies to the tries that have not started.
    pub tasks: Vec<Task>,
    queue: Queue<Peer>,
    /// The tasks that wait for this process, in a job without workers.
    local: VecDeque<usize>,
    board: Option<Arc<Board>>,
    tries: JoinSet<Ended>,
    /// The running tries, each with whether this node serves all its sources.
    handles: BTreeMap<(usize, Peer), (AbortHandle, bool)>,
    /// By task.
    failed: BTreeMap<usize, FailedTries>,
    is_halted: bool,
}

impl Phase<'_> {
    /// The next result; None after the last.
    ///
    /// # Errors
    /// The failure of a task; `UNAVAILABLE` if all workers are lost.
    pub(super) async fn next(&mut self) -> Result<Option<Done>> {
        if let Some(task) = self.local.pop_front() {
            let running = self
                .job
                .run_here(task, &self.tasks[task], self.watcher(task));
            let done = running.await?;
            Activity::note_finished_task();
            return Ok(Some(done));
        }
        let Some(pool) = &self.job.pool else {
            return Ok(None);
        };
        loop {
            self.dispatch(pool)?;
            Activity::note_workers(self.handles.keys().map(|(_, worker)| &worker.endpoint));
            let ended = tokio::select! {
                ended = self.tries.join_next() => ended,
                () = pool.tick() => continue,
            };
            let (task, worker, result) = match ended {
                None if self.is_halted || self.queue.is_empty() => return Ok(None),
                // Tasks wait, and no worker is available.
                None => {
                    pool.tick().await;
                    continue;
                }
                Some(Err(error)) if error.is_cancelled() => continue,
                Some(ended) => ended.map_err(died)?,
            };
            // Without a handle, another try has finished first.
            let Some((_, was_served)) = self.handles.remove(&(task, worker.clone())) else {
                continue;
            };
            match result {
                Ok(done) => {
                    for hanging in self.queue.hanging(task, &worker, pool.now_ms()) {
                        report_hang(&**pool, &hanging);
                    }
                    self.job
                        .overtaken()
                        .extend(self.queue.earlier_than(task, &worker).cloned());
                    for other in self
                        .queue
                        .finish(task, &worker, pool.now_ms())
                        .unwrap_or_default()
                    {
                        self.handles
                            .remove(&(task, other))
                            .inspect(|(handle, _)| handle.abort());
                    }
                    if let Some(tries) = self.failed.remove(&task) {
                        self.job.note_success(tries, &worker);
                    }
                    Activity::note_finished_task();
                    return Ok(Some(done));
                }
                Err(CallError::Failed(error)) if !was_served && is_unreachable_source(&error) => {
                    self.serve_sources(task, &error);
                }
                Err(failure) => {
                    let tries = self.failed.entry(task).or_default();
                    self.job.allow_retry(tries, &worker, failure)?;
                }
            }
            self.queue.fail(task, &worker);
        }
    }

    /// Starts no more tasks, but lets those that run finish.
    pub(super) fn halt(&mut self) {
        self.is_halted = true;
    }

    /// The tasks that a halted phase has not run.
    pub(super) fn unfinished(&mut self) -> Vec<usize> {
        self.queue.take_waiting()
    }

    fn watcher(&self, task: usize) -> Watcher {
        self.board.as_ref().map(|board| board.line(task))
    }

    fn dispatch(&mut self, pool: &Arc<dyn Pool>) -> Result<()> {
        if self.is_halted || self.queue.is_empty() {
            return Ok(());
        }
        // A job that is worth one worker needs a second if the first hangs.
        let limit = if self.queue.has_overdue(pool.now_ms()) {
            usize::MAX
        } else {
            self.job.workers_max
        };
        let slots = self.job.slots(pool.workers()?, limit);
        for (task, worker) in self.queue.assign(&slots, pool.now_ms()) {
            let (order, watcher) = (self.job.order(&self.tasks[task]), self.watcher(task));
            let rows = self.job.stage();
            let (pool, at) = (Arc::clone(pool), worker.clone());
            let handle = self.tries.spawn(async move {
                let done = try_at(&*pool, &at, (task, order), watcher, rows).await;
                (task, at, done)
            });
            let is_served = self.tasks[task].is_served();
            self.handles.insert((task, worker), (handle, is_served));
        }
        Ok(())
    }

    /// Lets a task fetch its sources from this node.
    fn serve_sources(&mut self, task: usize, error: &Error) {
        tracing::info!(%error, "a worker cannot open sources; sending them from the coordinator");
        for source in self.tasks[task].sources_mut() {
            source.access = Access::Served(self.job.here.clone());
        }
    }
}

/// Whether a worker may not reach a task's sources, or finds other files there.
fn is_unreachable_source(error: &Error) -> bool {
    matches!(
        error.code(),
        Code::NotFound | Code::PermissionDenied | Code::BatchContentMismatch
    )
}

/// Runs a task on a worker, and fetches all its rows.
async fn try_at(
    pool: &dyn Pool,
    worker: &Peer,
    (task, order): (usize, Order),
    watcher: Watcher,
    mut rows: Stage,
) -> Called<Done> {
    let reply = pool.run(worker, &order, watcher).await?;
    for kind in reply.kinds {
        let mut fetched = pool
            .fetch(worker, Fetched::Output(order.number, kind))
            .await?;
        while let Some(batch) = fetched.try_next().await? {
            rows.push(kind, batch)?;
        }
    }
    Ok(Done {
        task,
        worker: Some(worker.clone()),
        number: order.number,
        outcome: reply.outcome,
        rows,
    })
}
