//! Real workers behind a simulated network, on which tasks are lost, slow and repeated.
//!
//! A seed decides the duration of each try and which workers die: before a task, after it, or while they send rows.
//! Time is virtual and passes only while no task executes. A slow task does all its work first and then withholds its
//! result, so a repeated task always leaves files that no commit may name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use async_trait::async_trait;
use futures::{StreamExt, stream};
use tidegate_apply::job::{
    CallError, Called, Capacity, Fetched, Order, Peer, Pool, Reply, Rows, Runner, Task, Watcher,
};
use tidegate_apply::{Limits, SourceFile};
use tidegate_change::clock::SystemClock;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::NodeId;
use tidegate_cluster::placement::Seat;
use tidegate_cluster::worker::{
    Fetch, Gates, WorkToken, Worker, WorkerLink, WorkerLinks, WorkerParts,
};
use tidegate_cluster::{JobSize, Workers};
use tidegate_delta::store::StepHook;
use tidegate_engine::Lake;
use tokio::sync::watch;

use crate::Dice;

/// Percent of calls that a worker does not survive.
const DEATH_PERCENT: usize = 3;
/// Percent of tasks that are slow.
const SLOW_PERCENT: usize = 10;
/// Virtual milliseconds of a slow task, and of a tick. Other tasks take up to two ticks.
const SLOW_MS: u64 = 5_000;
const TICK_MS: u64 = 100;

/// How often each fault happened.
#[derive(Debug, Default)]
pub struct FaultCounts {
    /// Workers that died during a job.
    pub lost: AtomicU64,
    /// Slow tasks.
    pub slow: AtomicU64,
    /// Tasks that had done all their work when they were cancelled.
    pub discarded: AtomicU64,
}

/// The tries of the tasks that maintain key ranges.
#[derive(Debug, Default)]
pub struct TaskCounts {
    /// Tasks that write deletion vectors.
    pub vectors: AtomicU64,
    /// Tasks that rebuild a part of the index, as a split does.
    pub rebuilds: AtomicU64,
    /// Tasks that compact files.
    pub rewrites: AtomicU64,
}

impl TaskCounts {
    fn add(&self, task: &Task) {
        let count = match task {
            Task::Vectors(_) => &self.vectors,
            Task::Index(_) => &self.rebuilds,
            Task::Rewrite(_) => &self.rewrites,
            _ => return,
        };
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// A cluster in this process.
#[derive(Debug)]
pub struct SimulatedWorkers {
    /// What the workers were asked to run.
    pub tasks: TaskCounts,
    this: Weak<Self>,
    workers: Vec<Arc<Worker>>,
    dice: Dice,
    counts: Arc<FaultCounts>,
    /// By job and node. A dead worker is back for the next job.
    dead: Mutex<BTreeSet<(u64, u64)>>,
    /// The sources of running jobs, which their coordinator serves.
    served: Mutex<BTreeMap<u64, Arc<Runner>>>,
    /// Held while a task executes.
    executing: tokio::sync::Mutex<()>,
    /// Its receivers are the tasks that withhold their result.
    now_ms: watch::Sender<u64>,
}

impl SimulatedWorkers {
    /// Two to five workers on a data directory. The hook sees their durable steps.
    ///
    /// # Errors
    /// If the directory's lake cannot be opened.
    pub fn start(
        data: &Path,
        seed: u64,
        memory_bytes: u64,
        counts: Arc<FaultCounts>,
        hook: Option<Arc<dyn StepHook>>,
    ) -> Result<Arc<Self>> {
        let (dice, lake) = (Dice::new(seed), Arc::new(Lake::new(data, hook)?));
        Ok(Arc::new_cyclic(|this| {
            let worker = |node: usize| {
                Worker::new(WorkerParts {
                    stores: Arc::clone(&lake) as _,
                    gates: Gates {
                        copies: None,
                        exports: None,
                        files: Arc::new(|path| Ok(path.to_owned())),
                        objects: Arc::new(|_| Err(Error::internal("no object store is simulated"))),
                    },
                    links: Arc::new(Network(Weak::clone(this))),
                    clock: Arc::new(SystemClock),
                    limits: Limits {
                        memory_bytes,
                        spill_directory: Some(data.join(format!("spill-{node}"))),
                        threads: Some(1),
                    },
                    run_entries_min: *dice.pick(&[0, 0, u64::MAX]),
                    node: NodeId(node as u64),
                    incarnation: 0,
                })
            };
            Self {
                tasks: TaskCounts::default(),
                this: Weak::clone(this),
                workers: (0..dice.between(2, 5)).map(worker).collect(),
                dice,
                counts,
                dead: Mutex::default(),
                served: Mutex::default(),
                executing: tokio::sync::Mutex::default(),
                now_ms: watch::Sender::new(0),
            }
        }))
    }

    fn dead(&self) -> MutexGuard<'_, BTreeSet<(u64, u64)>> {
        self.dead.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn served(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Runner>>> {
        self.served.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails if a worker is dead or dies now. One worker of a job always survives.
    fn reach(&self, job: u64, node: u64) -> Called<()> {
        let mut dead = self.dead();
        let survivors = self.workers.len() - dead.range((job, 0)..=(job, u64::MAX)).count();
        if survivors > 1 && self.dice.percent(DEATH_PERCENT) && dead.insert((job, node)) {
            self.counts.lost.fetch_add(1, Ordering::Relaxed);
        }
        match dead.contains(&(job, node)) {
            true => Err(CallError::not_held(format!("worker {node}"))),
            false => Ok(()),
        }
    }

    /// Waits for the duration of a task.
    async fn withhold(&self) {
        let is_slow = self.dice.percent(SLOW_PERCENT);
        self.counts
            .slow
            .fetch_add(is_slow.into(), Ordering::Relaxed);
        let duration = match is_slow {
            true => SLOW_MS,
            false => self.dice.below(3) as u64 * TICK_MS,
        };
        let mut now_ms = self.now_ms.subscribe();
        let end_ms = *now_ms.borrow() + duration;
        // Undone below, unless the call is cancelled first.
        self.counts.discarded.fetch_add(1, Ordering::Relaxed);
        if now_ms.wait_for(|now_ms| *now_ms >= end_ms).await.is_ok() {
            self.counts.discarded.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[async_trait]
impl Workers for SimulatedWorkers {
    async fn pool(&self, _: JobSize<'_>) -> Result<Option<Arc<dyn Pool>>> {
        let pool = |cluster| SimulatedPool {
            cluster,
            secret: self.dice.roll(),
            lost: Mutex::default(),
        };
        Ok(self.this.upgrade().map(|own| Arc::new(pool(own)) as _))
    }

    fn range_workers(&self, _: &str) -> Vec<Peer> {
        let workers = self.workers.iter();
        workers.map(|worker| peer(worker.node().0)).collect()
    }

    fn count(&self) -> usize {
        self.workers.len()
    }
}

/// How workers reach each other.
#[derive(Debug)]
struct Network(Weak<SimulatedWorkers>);

impl WorkerLinks for Network {
    fn link(&self, seat: &Seat) -> Called<Arc<dyn WorkerLink>> {
        let cluster = self.0.upgrade();
        let cluster = cluster.ok_or_else(|| CallError::not_held("the cluster"))?;
        Ok(Arc::new(Link::to(&cluster, seat.node.0)?))
    }
}

#[derive(Clone, Debug)]
struct Link {
    cluster: Arc<SimulatedWorkers>,
    worker: Arc<Worker>,
}

impl Link {
    fn to(cluster: &Arc<SimulatedWorkers>, node: u64) -> Called<Self> {
        let worker = cluster.workers.iter().find(|own| own.node().0 == node);
        Ok(Self {
            worker: Arc::clone(worker.ok_or_else(|| CallError::not_held("the node"))?),
            cluster: Arc::clone(cluster),
        })
    }

    fn reach(&self, job: u64) -> Called<()> {
        self.cluster.reach(job, self.worker.node().0)
    }
}

#[async_trait]
impl WorkerLink for Link {
    async fn run(
        &self,
        token: WorkToken,
        order: &Order,
        is_background: bool,
        watcher: Watcher,
    ) -> Called<(Reply, Capacity)> {
        let executing = self.cluster.executing.lock().await;
        self.reach(token.secret)?;
        self.cluster.tasks.add(&order.task);
        let reply = self.worker.run(token, order, is_background, watcher).await;
        drop(executing);
        // No time passes while the coordinator waits for this task, which only one worker can run.
        if !order.task.is_pinned() {
            self.cluster.withhold().await;
        }
        self.reach(token.secret).and(reply)
    }

    async fn fetch(&self, fetch: Fetch) -> Called<Rows> {
        let (link, job) = (self.clone(), fetch.secret);
        if let (Fetched::Source(..), Some(served)) = (&fetch.what, self.cluster.served().get(&job))
        {
            return served.rows(fetch.what);
        }
        self.reach(job)?;
        let rows = self.worker.fetch(fetch).await?;
        let end = stream::once(async move { link.reach(job).err().map(Err) });
        Ok(rows.chain(end.filter_map(std::future::ready)).boxed())
    }

    async fn keep(&self, token: WorkToken) -> Called<()> {
        self.worker.keep(token).await
    }

    async fn end(&self, token: WorkToken) -> Called<()> {
        self.worker.end(token).await
    }
}

/// The workers of one job.
#[derive(Debug)]
struct SimulatedPool {
    cluster: Arc<SimulatedWorkers>,
    secret: u64,
    /// The dead workers that the coordinator knows of.
    lost: Mutex<BTreeSet<u64>>,
}

impl SimulatedPool {
    fn lost(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn token(&self) -> WorkToken {
        WorkToken {
            secret: self.secret,
            epoch: 0,
        }
    }
}

fn peer(node: u64) -> Peer {
    Peer {
        node,
        incarnation: 0,
        endpoint: String::new(),
    }
}

#[async_trait]
impl Pool for SimulatedPool {
    fn workers(&self) -> Result<Vec<(Peer, Capacity)>> {
        let all = self.cluster.workers.iter();
        let all = all.map(|worker| (peer(worker.node().0), worker.capacity()));
        let alive: Vec<_> = all.filter(|(peer, _)| !self.is_lost(peer)).collect();
        match alive.is_empty() {
            true => Err(Error::new(Code::Unavailable, "all workers are lost")),
            false => Ok(alive),
        }
    }

    fn bytes_per_worker(&self) -> u64 {
        1
    }

    /// Any link reaches the coordinator's sources, even that of a dead worker.
    fn serve(&self, sources: &[SourceFile]) -> Peer {
        let runner = Runner::of_coordinator(sources);
        self.cluster.served().insert(self.secret, runner);
        Peer {
            incarnation: 1,
            ..peer(0)
        }
    }

    async fn run(&self, worker: &Peer, order: &Order, watcher: Watcher) -> Called<Reply> {
        let link = Link::to(&self.cluster, worker.node)?;
        Ok(link.run(self.token(), order, false, watcher).await?.0)
    }

    async fn fetch(&self, worker: &Peer, what: Fetched) -> Called<Rows> {
        let (link, secret) = (Link::to(&self.cluster, worker.node)?, self.secret);
        link.fetch(Fetch { secret, what }).await
    }

    fn lose(&self, worker: &Peer, error: Error) -> Result<()> {
        // Giving up on a live worker is a bug of the scheduler.
        if !self.cluster.dead().contains(&(self.secret, worker.node)) {
            return Err(error.context("a live worker was given up"));
        }
        self.lost().insert(worker.node);
        Ok(())
    }

    fn is_lost(&self, worker: &Peer) -> bool {
        self.lost().contains(&worker.node)
    }

    fn now_ms(&self) -> u64 {
        *self.cluster.now_ms.borrow()
    }

    async fn tick(&self) {
        loop {
            tokio::task::yield_now().await;
            let _idle = self.cluster.executing.lock().await;
            if self.cluster.now_ms.receiver_count() > 0 {
                return self.cluster.now_ms.send_modify(|ms| *ms += TICK_MS);
            }
        }
    }

    async fn end(&self) {
        self.cluster.served().remove(&self.secret);
        for worker in &self.cluster.workers {
            drop(worker.end(self.token()).await);
        }
    }
}
