//! The loop that starts the tries of a phase, and repeats those that fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tokio::task::{AbortHandle, JoinSet};
use tracing::Instrument;

use super::board::Board;
use super::calls::Call;
use super::queue::Queue;
use super::retries::{FailedTries, report_hang};
use super::{Done, Job, locked};
use crate::job::activity::Activity;
use crate::job::pool::{CallError, Called, Peer, Pool};
use crate::job::task::{Access, Task};
use crate::resources::observer::BatchProgress;
use crate::resources::threads::died;

/// None for this process.
type Worker = Option<Peer>;

/// A try on a worker that has ended: its task, its worker and its result.
type Ended = (usize, Peer, Called<Done>);

/// A try that is running on a worker.
#[derive(Debug)]
struct Running {
    handle: AbortHandle,
    /// Whether this node serves all its sources.
    is_served: bool,
}

/// Tasks that are independent of each other. Dropping it cancels those that run.
#[derive(Debug)]
pub(in crate::job) struct Phase<'a> {
    job: &'a Job,
    /// A change applies to the tries that have not started.
    pub tasks: Vec<Task>,
    queue: Queue<Worker>,
    /// The workers of pinned tasks with their slots; None if any worker of the pool can take a task.
    pinned_slots: Option<Vec<(Worker, usize)>>,
    board: Option<Arc<Board>>,
    tries: JoinSet<Ended>,
    running: BTreeMap<(usize, Peer), Running>,
    /// By task.
    failed: BTreeMap<usize, FailedTries>,
    is_halted: bool,
    /// See [`Self::cancel_at`].
    cancel_slots: Option<usize>,
}

impl<'a> Phase<'a> {
    pub(super) fn new(
        job: &'a Job,
        tasks: Vec<Task>,
        progress: Option<BatchProgress>,
    ) -> Result<Self> {
        let pins = pins(job, &tasks);
        let queue = match (&pins, &job.pool) {
            (None, Some(pool)) => {
                let slots = job.slots(job.expected_workers(&**pool)?, job.workers_max);
                let workers: Vec<Worker> = slots.into_iter().map(|(peer, _)| Some(peer)).collect();
                Queue::new(tasks.iter().map(Task::weight).collect(), &workers)
                    .with_timeout(pool.task_timeout_ms())
            }
            (pins, _) => Queue::pinned(pins.as_deref().unwrap_or_default()),
        };
        let observed = job.means.observer.clone().zip(progress);
        Ok(Self {
            job,
            queue,
            pinned_slots: pins.map(pinned_slots),
            board: observed.map(|(observer, whole)| Board::new(observer, whole, tasks.len())),
            tasks,
            tries: JoinSet::new(),
            running: BTreeMap::new(),
            failed: BTreeMap::new(),
            is_halted: false,
            cancel_slots: None,
        })
    }

    /// The next result; None after the last.
    ///
    /// # Errors
    /// The failure of a task; `UNAVAILABLE` if all workers are lost.
    pub(in crate::job) async fn next(&mut self) -> Result<Option<Done>> {
        let job = self.job;
        loop {
            if let Some(call) = self.dispatch()? {
                let done = call.run_here(job).await?;
                return Ok(Some(self.accept(done)));
            }
            let Some(pool) = &job.pool else {
                return Ok(None);
            };
            Activity::note_workers(self.running.keys().map(|(_, worker)| &worker.endpoint));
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
            // Otherwise another try has finished first, or the phase was cancelled.
            let Some(running) = self.running.remove(&(task, worker.clone())) else {
                continue;
            };
            match result {
                Ok(done) => {
                    self.judge_other_tries(&**pool, task, &worker);
                    return Ok(Some(self.accept(done)));
                }
                Err(CallError::Failed(error))
                    if !running.is_served && is_unreachable_source(&error) =>
                {
                    self.serve_sources(task, &error);
                }
                Err(failure) => {
                    self.with_failed(task, |tries| tries.allow_retry(&**pool, &worker, failure))?;
                }
            }
            self.queue.fail(task, &Some(worker));
        }
    }

    /// Offers each waiting task to a worker first. An idle worker may still take it.
    pub(in crate::job) fn prefer(&mut self, worker_of: impl Fn(&Task) -> Option<Peer>) {
        self.queue
            .reassign(|task| worker_of(&self.tasks[task]).map(Some));
    }

    /// Keeps each task on its owner, one of so many workers.
    pub(super) fn keep_on(&mut self, owners: &[Option<Peer>], workers: usize) {
        self.queue.reassign(|task| owners[task].clone().map(Some));
        // Only events are worth a download of the index. Maintenance is staggered, so one owner often has all its tasks.
        if matches!(self.tasks.first(), Some(Task::Merge(_))) {
            self.queue.keep_balanced_shares(workers);
        } else {
            self.queue.keep_shares();
        }
    }

    /// Starts no more tasks, but lets those that run finish.
    pub(in crate::job) fn halt(&mut self) {
        self.is_halted = true;
    }

    /// Cancels all tries and halts once the workers have so many slots, so that the caller can divide the rest again.
    pub(in crate::job) fn cancel_at(&mut self, slots: Option<usize>) {
        self.cancel_slots = slots;
    }

    /// The tasks without a result: those that a halted phase has not run, and pinned ones whose worker has failed.
    pub(in crate::job) fn unfinished(&mut self) -> Vec<usize> {
        self.queue.take_waiting()
    }

    fn now_ms(&self) -> u64 {
        self.job.pool.as_ref().map_or(0, |pool| pool.now_ms())
    }

    /// Starts tries on the free slots of workers. Returns the next try for this process, if it has one.
    fn dispatch(&mut self) -> Result<Option<Call>> {
        if self.is_halted || self.queue.is_empty() {
            return Ok(None);
        }
        if let Some(limit) = self.cancel_slots
            && self.job.width()?.is_some_and(|width| width.slots >= limit)
        {
            self.cancel();
            return Ok(None);
        }
        let slots = self.slots()?;
        let now_ms = self.now_ms();
        let mut local = None;
        for (task, worker) in self.queue.assign(&slots, now_ms) {
            let Some((worker, pool)) = worker.zip(self.job.pool.clone()) else {
                local = Some(self.call(task, self.tasks[task].clone())?);
                continue;
            };
            let call = self.call(task, self.tasks[task].for_worker()?)?;
            let rows = self.job.stage();
            let key = (task, worker.clone());
            let handle = self.tries.spawn(
                async move {
                    let done = call.run_at(&*pool, &worker, rows).await;
                    (task, worker, done)
                }
                .in_current_span(),
            );
            let is_served = self.tasks[task].is_served();
            self.running.insert(key, Running { handle, is_served });
        }
        Ok(local)
    }

    fn slots(&self) -> Result<Vec<(Worker, usize)>> {
        let (None, Some(pool)) = (&self.pinned_slots, &self.job.pool) else {
            return Ok(self.pinned_slots.clone().unwrap_or_default());
        };
        if self.queue.keeps_shares() {
            let workers = pool.workers()?.into_iter();
            let slots = workers.map(|(peer, capacity)| (Some(peer), capacity.slots.max(1)));
            return Ok(slots.collect());
        }
        // A job that is worth one worker needs a second if the first hangs.
        let limit = if self.queue.has_overdue(pool.now_ms()) {
            usize::MAX
        } else {
            self.job.workers_max
        };
        let slots = self.job.slots(pool.workers()?, limit).into_iter();
        Ok(slots.map(|(peer, slots)| (Some(peer), slots)).collect())
    }

    fn call(&self, position: usize, task: Task) -> Result<Call> {
        Ok(Call {
            task: position,
            order: self.job.order(task)?,
            watcher: self.board.as_ref().map(|board| board.line(position)),
        })
    }

    fn cancel(&mut self) {
        self.halt();
        for ((task, worker), running) in std::mem::take(&mut self.running) {
            running.handle.abort();
            self.queue.fail(task, &Some(worker));
        }
    }

    /// Reports the workers that hung, were slow or failed with a task that this one has finished.
    fn judge_other_tries(&mut self, pool: &dyn Pool, task: usize, worker: &Peer) {
        let winner = Some(worker.clone());
        for hanging in self
            .queue
            .hanging(task, &winner, pool.now_ms())
            .iter()
            .flatten()
        {
            report_hang(pool, hanging);
        }
        let overtaken = self.queue.earlier_than(task, &winner).cloned().flatten();
        locked(&self.job.overtaken).extend(overtaken);
        self.with_failed(task, std::mem::take)
            .succeed_on(pool, worker);
    }

    /// Lets a result count, and cancels the other tries of its task.
    fn accept(&mut self, done: Done) -> Done {
        let now_ms = self.now_ms();
        let others = self.queue.finish(done.task, &done.worker, now_ms);
        for other in others.unwrap_or_default().into_iter().flatten() {
            if let Some(running) = self.running.remove(&(done.task, other)) {
                running.handle.abort();
            }
        }
        locked(&self.job.holders).insert(done.number, done.worker.clone());
        Activity::note_finished_task();
        done
    }

    fn with_failed<T>(&mut self, task: usize, act: impl FnOnce(&mut FailedTries) -> T) -> T {
        if self.tasks[task].is_pinned() && self.tasks[task].is_alone() {
            act(&mut locked(&self.job.only_merge))
        } else {
            act(self.failed.entry(task).or_default())
        }
    }

    /// Lets a task fetch its sources from this node.
    fn serve_sources(&mut self, task: usize, error: &Error) {
        tracing::info!(%error, "a worker cannot open sources; sending them from the coordinator");
        for source in self.tasks[task].sources_mut() {
            source.access = Access::Served(self.job.here.clone());
        }
    }
}

/// The only worker that can run each task; None if any can.
fn pins(job: &Job, tasks: &[Task]) -> Option<Vec<Worker>> {
    if job.pool.is_none() || tasks.iter().any(Task::is_oversized) {
        return Some(vec![None; tasks.len()]);
    }
    let holders = locked(&job.holders);
    let holder = |task: &Task| holders.get(&task.input_try()?).cloned();
    tasks.iter().map(holder).collect()
}

/// This process runs one task at a time. A worker gets all of its pinned tasks at once, and queues them itself.
fn pinned_slots(pins: Vec<Worker>) -> Vec<(Worker, usize)> {
    let mut slots = BTreeMap::<Worker, usize>::new();
    for worker in pins {
        *slots.entry(worker).or_default() += 1;
    }
    slots.entry(None).and_modify(|slots| *slots = 1);
    slots.into_iter().collect()
}

/// Whether a worker may not reach a task's sources, or finds other files there.
fn is_unreachable_source(error: &Error) -> bool {
    matches!(
        error.code(),
        Code::NotFound | Code::PermissionDenied | Code::BatchContentMismatch
    )
}
