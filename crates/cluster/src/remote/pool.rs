//! The workers of one job: which are lost or failing, and how calls follow the placement.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use futures::{StreamExt, stream};
use tidegate_apply::SourceFile;
use tidegate_apply::job::{
    Activity, CallError, Called, Capacity, Fetched, Order, Peer, Pool, Reply, Rows, Watcher,
};
use tidegate_change::{Code, Error, Result};
use tidegate_delta::TableSnapshot;
use tokio::runtime::Handle;

use super::backoff::Backoff;
use super::{RemoteWorkers, pause, within};
use crate::links::Verdict;
use crate::metadata::{Exclude, NodeId};
use crate::placement::{Exclusion, Placement, Placements, Seat};
use crate::worker::{Fetch, WorkToken, WorkerLink, WorkerLinks};
use crate::workers::{JobKind, JobSize};

/// How long a worker is first left out after it did not respond, and after a task failed there.
const LOST_MS: u64 = 2_000;
const FAILING_MS: u64 = 30_000;
/// How long a durable job keeps its finished tasks, and its table, while it has no worker.
const RETURN_TIMEOUT_MS: u64 = 30_000;
/// How often running tasks are checked for slow ones.
const TICK: Duration = Duration::from_millis(100);
/// How long the end of a job waits for a worker. One that misses it drops the job's data when that expires.
const END_TIMEOUT: Duration = Duration::from_secs(2);

/// The [`Pool`] of one job.
#[derive(Debug)]
pub(super) struct JobPool {
    cluster: RemoteWorkers,
    table: String,
    is_background: bool,
    secret: u64,
    /// Set for a durable job.
    activity: Option<Arc<Activity>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The latest placement that the job has seen, and its workers in the table's order.
    epoch: u64,
    seats: Vec<Seat>,
    /// What all jobs know of failing workers.
    excluded: BTreeMap<NodeId, Exclusion>,
    /// Workers that the record of links rules out.
    avoided: BTreeSet<NodeId>,
    /// Workers that did not respond.
    lost: Backoff,
    /// Workers on which a task failed, and the latest error of each until it is blamed.
    failing: Backoff,
    errors: BTreeMap<Seat, String>,
    /// Since when no worker is available.
    waits_since_ms: Option<u64>,
    task_timeout: Duration,
    /// Workers that may hold something.
    asked: BTreeSet<Seat>,
}

impl State {
    /// The workers that are not lost.
    fn reachable(&self, now_ms: u64) -> impl Iterator<Item = &Seat> {
        let seats = self.seats.iter();
        seats.filter(move |seat| {
            !self.avoided.contains(&seat.node) && !self.lost.contains(seat, now_ms)
        })
    }

    /// Whether another worker could take a task from this one.
    fn has_substitute(&self, seat: &Seat, now_ms: u64) -> bool {
        self.reachable(now_ms)
            .any(|other| other != seat && !self.failing.contains(other, now_ms))
    }

    /// The workers that get tasks. Those that have failed get some only if there are no better ones.
    fn available(&self, now_ms: u64, wall_ms: i64) -> Vec<Seat> {
        let rank = |seat: &Seat| {
            let exclusion = self.excluded.get(&seat.node);
            let is_excluded = exclusion.is_some_and(|exclusion| wall_ms < exclusion.until_ms);
            (self.failing.contains(seat, now_ms), is_excluded)
        };
        let best = self.reachable(now_ms).map(rank).min();
        self.reachable(now_ms)
            .filter(|seat| Some(rank(seat)) == best)
            .cloned()
            .collect()
    }
}

impl JobPool {
    pub(super) fn start(
        cluster: RemoteWorkers,
        job: JobSize<'_>,
        placement: Placement,
    ) -> Arc<dyn Pool> {
        let capacities = cluster.capacities.lock();
        let mut capacities = capacities.unwrap_or_else(PoisonError::into_inner);
        capacities.retain(|node, _| placement.workers.contains_key(node));
        drop(capacities);
        let state = State {
            epoch: placement.epoch,
            seats: placement.seats_for(job.table),
            excluded: placement.excluded,
            avoided: BTreeSet::new(),
            lost: Backoff::new(LOST_MS),
            failing: Backoff::new(FAILING_MS),
            errors: BTreeMap::new(),
            waits_since_ms: None,
            task_timeout: cluster.parts.task_timeout,
            asked: BTreeSet::new(),
        };
        let pool = Arc::new(Self {
            table: job.table.to_owned(),
            is_background: job.kind == JobKind::Background,
            secret: cluster.parts.random.next_u64(),
            activity: Activity::current().filter(|activity| activity.is_of_job()),
            state: Mutex::new(state),
            cluster,
        });
        tokio::spawn(Self::keep(
            Arc::downgrade(&pool),
            pool.cluster.parts.keep_every,
        ));
        pool
    }

    /// Tells the workers to keep what they hold while the job lives, because one may get no call for a long time.
    async fn keep(pool: Weak<Self>, every: Duration) {
        loop {
            pause(every).await;
            let Some((links, token)) = pool.upgrade().map(|pool| (pool.asked(false), pool.token()))
            else {
                return;
            };
            // A worker that does not respond is found lost by the calls that need it.
            within(every, join_all(links.iter().map(|link| link.keep(token)))).await;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn token(&self) -> WorkToken {
        WorkToken {
            secret: self.secret,
            epoch: self.state().epoch,
        }
    }

    /// The workers that may hold something and are not lost. With `forgets`, they are returned only once.
    fn asked(&self, forgets: bool) -> Vec<Arc<dyn WorkerLink>> {
        let placement = self.cluster.parts.placements.known();
        let now_ms = self.now_ms();
        let mut state = self.state();
        let seats = state.asked.iter().filter(|seat| {
            let is_placed = placement.holds(seat) || self.is_here(seat);
            is_placed && !state.lost.contains(seat, now_ms)
        });
        let links = seats.filter_map(|seat| self.link(seat).ok()).collect();
        if forgets {
            state.asked.clear();
        }
        links
    }

    /// Ends the job on its workers.
    fn ending(&self) -> impl Future<Output = ()> + Send + use<> {
        let (links, token) = (self.asked(true), self.token());
        self.cluster.parts.local.stop_serving(self.secret);
        async move {
            // What a worker keeps by mistake expires.
            within(
                END_TIMEOUT,
                join_all(links.iter().map(|link| link.end(token))),
            )
            .await;
        }
    }

    fn is_here(&self, seat: &Seat) -> bool {
        self.cluster.parts.local.is_at(seat)
    }

    fn is_avoided(&self, node: NodeId) -> bool {
        let record = self.cluster.parts.links.record();
        record.is_some_and(|record| record.holds(Verdict::Avoid(node)))
    }

    fn link(&self, seat: &Seat) -> Called<Arc<dyn WorkerLink>> {
        let parts = &self.cluster.parts;
        match self.is_here(seat) {
            true => Ok(Arc::clone(&parts.local) as Arc<dyn WorkerLink>),
            false => parts.links.link(seat),
        }
    }

    /// Completes when a worker has left the placement, is to be avoided, or is the only one and has missed its deadline.
    fn given_up(&self, seat: &Seat) -> impl Future<Output = CallError> + Send + use<> {
        let placements = Arc::clone(&self.cluster.parts.placements);
        let links = Arc::clone(&self.cluster.parts.links);
        let deadlines = Arc::clone(&self.cluster.deadlines);
        let (seat, is_here, epoch) = (seat.clone(), self.is_here(seat), self.state().epoch);
        async move {
            if is_here {
                return std::future::pending().await;
            }
            // It may have left with the latest placement already, after it was chosen by an older one.
            tokio::select! {
                () = wait_until_gone(&*placements, &seat, epoch.saturating_sub(1)) => {}
                missed = deadlines.missed(&seat, &*placements) => return missed,
                avoided = wait_until_avoided(&*links, seat.node) => return avoided,
            }
            let message = format!("worker {} has left the placement", seat.node);
            CallError::Lost(Error::new(Code::Unavailable, message))
        }
    }

    /// Adopts a placement.
    fn learn(&self, placement: &Placement) {
        let mut state = self.state();
        if placement.epoch > state.epoch {
            (state.epoch, state.seats) = (placement.epoch, placement.seats_for(&self.table));
            // A worker that has left starts afresh when it returns, because its heartbeats show that it has recovered.
            state.lost.retain(|seat| placement.holds(seat));
        }
        state.excluded.clone_from(&placement.excluded);
        let nodes = state.seats.iter().map(|seat| seat.node);
        let avoided: BTreeSet<_> = nodes.filter(|node| self.is_avoided(*node)).collect();
        if !avoided.is_subset(&state.avoided) {
            // The other end of a broken link may have been blamed for it.
            state.lost.retain(|seat| avoided.contains(&seat.node));
        }
        state.avoided = avoided;
        // A worker that returned before the verdict on its link would get the other end lost too.
        let now_ms = self.now_ms();
        let record = self.cluster.parts.links.record();
        for seat in state.lost.returned(now_ms) {
            if !state.avoided.contains(&seat.node)
                && state.has_substitute(&seat, now_ms)
                && record.is_some_and(|record| record.is_missed_by_a_worker(seat.node))
            {
                state.lost.add(&seat, now_ms);
            }
        }
    }

    /// Lets a durable job wait for a while when it has no worker, and reports that as an outage.
    fn allow_wait(&self, state: &mut State, has_workers: bool) -> Result<()> {
        if has_workers {
            if let (Some(_), Some(activity)) = (state.waits_since_ms.take(), &self.activity) {
                activity.set_outage(None);
            }
            return Ok(());
        }
        let unreachable = || {
            Error::new(Code::Unavailable, "all workers are unreachable")
                .with_hint("retry when workers are available")
        };
        let activity = self.activity.as_ref().ok_or_else(unreachable)?;
        let now_ms = self.now_ms();
        let since_ms = *state.waits_since_ms.get_or_insert_with(|| {
            activity.set_outage(Some(unreachable()));
            now_ms
        });
        // All workers are avoided only if another coordinator has some, and that one should get the job.
        let avoids_all = !state.seats.is_empty() && state.avoided.len() == state.seats.len();
        if avoids_all || now_ms.saturating_sub(since_ms) > RETURN_TIMEOUT_MS {
            return Err(unreachable());
        }
        Ok(())
    }

    /// Completes when a pinned task has run for too long, and another worker can take it. Such a task cannot run beside
    /// its first try as others do, because its input must be read again.
    async fn overdue(&self, seat: &Seat) -> CallError {
        let timeout = self.state().task_timeout;
        loop {
            pause(timeout).await;
            let mut state = self.state();
            if state.has_substitute(seat, self.now_ms()) {
                // The task may simply be long, and must finish some time.
                state.task_timeout = state.task_timeout.max(timeout.saturating_mul(2));
                let message = format!("a task did not finish within {timeout:?}");
                return CallError::Lost(Error::new(Code::TimedOut, message));
            }
        }
    }

    /// Ends the exclusion of a worker that was tried again, and has written files.
    fn note_written(&self, seat: &Seat) {
        let wall_ms = self.cluster.parts.clock.now_ms();
        let exclusion = self.state().excluded.get(&seat.node).cloned();
        if exclusion.is_some_and(|exclusion| exclusion.until_ms <= wall_ms) {
            self.exclude(seat, None);
        }
    }

    /// Tells the cluster in the background. If that fails, the next job finds the same about the worker.
    fn exclude(&self, seat: &Seat, reason: Option<String>) {
        let placements = Arc::clone(&self.cluster.parts.placements);
        let exclude = Exclude {
            node: seat.node,
            incarnation: seat.incarnation,
            reason,
            now_ms: self.cluster.parts.clock.now_ms(),
        };
        tokio::spawn(async move {
            if let Err(error) = placements.exclude(exclude).await {
                tracing::warn!(%error, "failed to record the health of a worker");
            }
        });
    }

    /// Adopts a placement that is later than `known`, and returns whether it has the worker.
    async fn refresh(&self, seat: &Seat, known: u64) -> Result<bool> {
        let placements = &self.cluster.parts.placements;
        let mut latest = placements.current().await?;
        if latest.epoch <= known {
            // The worker has heard of one that this node has yet to see.
            latest = placements.newer(known).await;
        }
        self.learn(&latest);
        Ok(latest.holds(seat) || self.is_here(seat))
    }
}

async fn wait_until_avoided(links: &dyn WorkerLinks, node: NodeId) -> CallError {
    match links.record() {
        Some(record) => record.wait_for(Verdict::Avoid(node)).await,
        None => std::future::pending().await,
    }
    let message = format!("worker {node} has a broken link to the store or to another node");
    CallError::Lost(Error::new(Code::Unavailable, message))
}

async fn wait_until_gone(placements: &dyn Placements, seat: &Seat, mut epoch: u64) {
    loop {
        let placement = placements.newer(epoch).await;
        if !placement.holds(seat) {
            return;
        }
        epoch = placement.epoch;
    }
}

#[async_trait]
impl Pool for JobPool {
    fn workers(&self) -> Result<Vec<(Peer, Capacity)>> {
        self.learn(&self.cluster.parts.placements.known());
        let capacities = self.cluster.capacities.lock();
        let capacities = capacities.unwrap_or_else(PoisonError::into_inner);
        // A worker that has not reported yet is assumed to be like the others, or like this node.
        let assumed = capacities.values().next().copied();
        let assumed = assumed.unwrap_or_else(|| self.cluster.parts.local.capacity());
        let worker = |seat: &Seat| {
            (
                seat.into(),
                capacities.get(&seat.node).copied().unwrap_or(assumed),
            )
        };
        let mut state = self.state();
        let seats = state.available(self.now_ms(), self.cluster.parts.clock.now_ms());
        self.allow_wait(&mut state, !seats.is_empty())?;
        Ok(seats.iter().map(worker).collect())
    }

    fn bytes_per_worker(&self) -> u64 {
        self.cluster.parts.bytes_per_worker
    }

    fn serve(&self, sources: &[SourceFile]) -> Peer {
        let parts = &self.cluster.parts;
        parts.local.serve(self.secret, sources);
        let placed = parts.placements.known().workers.remove(&parts.local.node());
        Peer {
            node: parts.local.node().0,
            incarnation: parts.local.incarnation(),
            endpoint: placed.map_or_else(|| parts.endpoint.clone(), |own| own.endpoint),
        }
    }

    fn serve_snapshot(&self, snapshot: &Arc<TableSnapshot>) -> bool {
        let local = &self.cluster.parts.local;
        local.serve_snapshot(self.secret, snapshot)
    }

    /// A task that is rejected for its epoch is sent again with the latest.
    async fn run(&self, worker: &Peer, order: &Order, watcher: Watcher) -> Called<Reply> {
        let seat = Seat::from(worker);
        let may_time_out = order.task.is_pinned() && !self.is_here(&seat);
        self.state().asked.insert(seat.clone());
        loop {
            let (token, link) = (self.token(), self.link(&seat)?);
            let response = tokio::select! {
                response = link.run(token, order, self.is_background, watcher.clone()) => response,
                left = self.given_up(&seat) => Err(left),
                overdue = self.overdue(&seat), if may_time_out => Err(overdue),
            };
            match response {
                Ok((reply, capacity)) => {
                    if order.task.writes_files() {
                        self.note_written(&seat);
                    }
                    let capacities = self.cluster.capacities.lock();
                    capacities
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(seat.node, capacity);
                    return Ok(reply);
                }
                Err(CallError::Stale(error)) if !self.refresh(&seat, token.epoch).await? => {
                    return Err(CallError::Lost(error));
                }
                Err(CallError::Stale(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn fetch(&self, worker: &Peer, what: Fetched) -> Called<Rows> {
        let seat = Seat::from(worker);
        let link = self.link(&seat)?;
        let secret = self.secret;
        let mut left = Box::pin(self.given_up(&seat));
        let rows = tokio::select! {
            rows = link.fetch(Fetch { secret, what }) => rows?,
            left = &mut left => return Err(left),
        };
        let next = async |(mut rows, mut left): (Rows, std::pin::Pin<Box<_>>)| {
            let next = tokio::select! {
                next = rows.next() => next.transpose()?,
                left = &mut left => return Err(left),
            };
            Ok(next.map(|batch| (batch, (rows, left))))
        };
        Ok(stream::try_unfold((rows, left), next).boxed())
    }

    fn lose(&self, worker: &Peer, error: Error) -> Result<()> {
        let seat = Seat::from(worker);
        if self.is_here(&seat) {
            return Err(error);
        }
        if self.state().lost.add(&seat, self.now_ms()) {
            tracing::warn!(table = self.table, node = %seat.node, %error, "lost a worker during a job");
        }
        self.cluster.retried_tasks.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn avoid(&self, worker: &Peer, error: Error) -> Result<()> {
        let seat = Seat::from(worker);
        let now_ms = self.now_ms();
        let mut state = self.state();
        if !state.has_substitute(&seat, now_ms) {
            return Err(error);
        }
        if state.failing.add(&seat, now_ms) {
            tracing::warn!(table = self.table, node = %seat.node, %error, "a task failed; retrying on another worker");
        }
        let reason = format!("{}: {error}", error.code());
        state.errors.insert(seat, reason);
        self.cluster.retried_tasks.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn blame(&self, worker: &Peer) {
        let seat = Seat::from(worker);
        let reason = self.state().errors.remove(&seat);
        if reason.is_some() {
            self.exclude(&seat, reason);
        }
    }

    fn is_lost(&self, worker: &Peer) -> bool {
        let seat = Seat::from(worker);
        let has_left = !self.is_here(&seat) && !self.cluster.parts.placements.known().holds(&seat);
        has_left || self.is_avoided(seat.node) || self.state().lost.contains(&seat, self.now_ms())
    }

    fn task_timeout_ms(&self) -> u64 {
        u64::try_from(self.cluster.parts.task_timeout.as_millis()).unwrap_or(u64::MAX)
    }

    fn now_ms(&self) -> u64 {
        self.cluster.parts.clock.monotonic_ns() / 1_000_000
    }

    async fn tick(&self) {
        pause(TICK).await;
    }

    async fn end(&self) {
        self.ending().await;
    }
}

impl Drop for JobPool {
    /// A cancelled job tells its workers too.
    fn drop(&mut self) {
        if let (Some(_), Some(activity)) = (self.state().waits_since_ms, &self.activity) {
            activity.set_outage(None);
        }
        let ending = self.ending();
        if let Ok(threads) = Handle::try_current() {
            threads.spawn(ending);
        }
    }
}
