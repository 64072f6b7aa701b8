//! Acquires the right to write tables: their locks in this process, and a [turn](crate::metadata::Turn) in the cluster.
//!
//! Any coordinator may write any table, and the first `Prepare` for a version wins. Without further ordering, a stream
//! of small batches could make a long batch restart forever. A `Writer` therefore uses three mechanisms:
//!
//! - A *lock* excludes the other writers of a table in this process.
//! - A *turn* excludes the writers of other coordinators. Raft grants turns in the order of the requests, which costs
//!   extra log entries. Long work takes a turn before it starts. Short work tries without one, and takes a turn only if
//!   it has lost a race or another node has requested one. `Stake` distinguishes the two.
//! - A *reservation* keeps later writers behind a writer that waits for a job. That writer releases its locks and its
//!   turn, because the job needs them.
//!
//! For example, two nodes write the table `orders`:
//!
//! ```text
//! node 1, 10 kB batch   low stake, and no turn exists: commits without a turn
//! node 2, 5 GB batch    high stake: takes a turn, and starts
//! node 1, 10 kB batch   low stake, but node 2 has a turn: requests the next turn, and waits
//! node 2                commits and releases its turn, so that node 1 continues
//! ```
//!
//! Invariant: a writer takes its locks by ascending table id and before its turn, and holds no memory while it waits
//! for either, so writers cannot deadlock. These mechanisms only decide who makes progress: `Prepare` still checks the
//! table's version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::future::{BoxFuture, pending, ready};
use tidegate_apply::job::{Activity, WaitCause};
use tidegate_change::{Code, Error, Kind, Result};
use tokio::sync::OwnedMutexGuard;

use super::WriterQueue;
use crate::coordinator::access::locks::TableLocks;
use crate::coordinator::writers::TRIES_MAX;
use crate::metadata::{
    Arrival, Entry, NodeId, Outcome, Passage, Refusal, Role, State, TableId, Ticket, Turn,
    TurnChange, WriterPlace,
};

/// A batch's share of its node's memory.
///
/// A batch returns its share before it waits for a table. Otherwise the batches that wait for long jobs would keep other
/// tables from running, and two nodes could each hold the memory that the other's writer needs.
pub trait MemoryShare: Send + Sync {
    /// Waits for the share unless it is held, and returns its size in bytes.
    fn acquire(&self) -> BoxFuture<'_, Result<u64>>;

    /// Releases the share until the next [`Self::acquire`].
    fn release(&self) {}

    /// Removes the batch from its node's local queue, so that the batches behind it can proceed. The caller is about to
    /// wait for a job, and Raft already records its position.
    fn leave_queue(&self) {}

    /// Completes when the batch must stop waiting, for example because its node shuts down.
    fn interrupted(&self) -> BoxFuture<'_, Error> {
        Box::pin(pending())
    }
}

/// A fixed number of bytes is a share that is always available, and never has to be released.
impl MemoryShare for u64 {
    fn acquire(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(ready(Ok(*self)))
    }
}

/// The empty share, for work that is not admitted as a batch.
pub(crate) const NO_SHARE: &dyn MemoryShare = &0_u64;

/// How much work a writer would waste if another writer committed first. It determines whether the writer takes a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stake {
    /// The work does not commit, so it never takes a turn.
    None,
    /// The work is short, so it takes a turn only if another node holds or awaits one for its tables.
    Low,
    /// The work is long or is being retried, so it takes a turn unless this node is the only possible coordinator.
    High,
}

/// Issues the numbers that identify turns and reservations, and tracks those that this coordinator's writers still use.
#[derive(Debug, Default)]
pub(crate) struct Tickets {
    next: AtomicU64,
    in_use: Mutex<BTreeSet<u64>>,
}

impl Tickets {
    pub(crate) fn next_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn in_use(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.in_use.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One piece of work that writes tables. If it is dropped without [`Self::finish`], its turn remains until
/// [`WriterQueue::release_abandoned_turns`].
pub(crate) struct Writer<'a> {
    queue: &'a WriterQueue,
    memory: &'a dyn MemoryShare,
    /// The writer's tables, each with its lock if that is held. A paused writer holds no lock.
    locks: BTreeMap<TableId, Option<OwnedMutexGuard<()>>>,
    /// The ticket of the turn that the writer holds or waits for.
    ticket: Option<Ticket>,
    /// The ticket of the reservation that keeps later writers behind this one, from its first wait until it finishes.
    reservation: Option<Ticket>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(queue: &'a WriterQueue, memory: &'a dyn MemoryShare) -> Self {
        Self {
            queue,
            memory,
            locks: BTreeMap::new(),
            ticket: None,
            reservation: None,
        }
    }

    /// Adds a table that the next try locks. A try locks its tables by ascending id, so writers cannot deadlock.
    pub(crate) fn add_table(&mut self, table: &TableId) {
        self.locks.insert(table.clone(), None);
    }

    /// Takes the lock of a table. Callers lock tables by ascending id, and before the first turn.
    pub(crate) async fn lock(&mut self, table: &TableId) -> Result<()> {
        let guard = self.take_lock(&self.queue.locks, table).await?;
        self.locks.insert(table.clone(), Some(guard));
        Ok(())
    }

    /// Takes the job lock of a table if this writer is a job. Callers take it before the table's lock.
    ///
    /// A job releases the table's lock while it works on a branch, so this second lock excludes other batch jobs, a long
    /// compaction and a drop.
    pub(crate) async fn job_lock(&self, table: &TableId) -> Result<Option<OwnedMutexGuard<()>>> {
        if self.queue.context.run().is_none() {
            return Ok(None);
        }
        let guard = self.take_lock(&self.queue.job_locks, table).await?;

        // Another table's job may have taken the released memory for hours. This job waits for it before it takes the
        // table's lock, so that the stream continues meanwhile.
        self.memory.acquire().await?;
        Ok(Some(guard))
    }

    /// Takes one of `locks`. The writer keeps its memory only if the lock is free.
    async fn take_lock(&self, locks: &TableLocks, table: &TableId) -> Result<OwnedMutexGuard<()>> {
        if let Ok(guard) = locks.of(table).try_lock_owned() {
            return Ok(guard);
        }
        self.without_memory(async { Ok(locks.of(table).lock_owned().await) })
            .await
    }

    /// Releases the turn and the locks until the next try. The reservation remains.
    pub(crate) async fn pause(&mut self) {
        if let Some(ticket) = self.forget_turn() {
            self.queue.release_turn(ticket).await;
        }
        self.locks.values_mut().for_each(|guard| *guard = None);
    }

    /// Takes the locks of the writer's tables that it does not hold, by ascending id.
    pub(crate) async fn relock(&mut self) -> Result<()> {
        let released = self.locks.iter().filter(|(_, guard)| guard.is_none());
        let released: Vec<TableId> = released.map(|(table, _)| table.clone()).collect();
        for table in &released {
            self.lock(table).await?;
        }
        Ok(())
    }

    /// Takes all the writer's locks, and then a turn for `tables` if the stake requires one.
    pub(crate) async fn take_tables(
        &mut self,
        tables: &BTreeSet<TableId>,
        stake: Stake,
    ) -> Result<()> {
        self.relock().await?;
        if self.lacks_turn(tables, stake) {
            self.take_turn(tables).await?;
        }
        Ok(())
    }

    /// Waits until no job is ahead of this writer, and then takes one table like [`Self::take_tables`].
    pub(crate) fn take_table_in_order<'b>(
        &'b mut self,
        place: &'b WriterPlace,
        stake: Stake,
    ) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            let tables = BTreeSet::from([place.table.clone()]);
            let consensus = &self.queue.cluster.consensus;
            loop {
                if consensus.known_state().must_wait(place) {
                    self.wait_for_jobs(place).await?;
                }
                self.take_tables(&tables, stake).await?;

                // A later job may have started a branch while this writer waited for the table.
                if !consensus.known_state().must_wait(place) {
                    return Ok(());
                }
            }
        })
    }

    /// Records a reservation in Raft, which keeps later writers of all this writer's tables behind it until it
    /// finishes.
    pub(crate) async fn reserve(&mut self, place: &WriterPlace) -> Result<()> {
        // A job needs no reservation, because Raft already records its position. A compaction has no position to keep.
        if self.reservation.is_some() || place.job.is_some() || place.arrival == Arrival::default()
        {
            return Ok(());
        }

        let ticket = self.new_ticket().await?;
        self.reservation = Some(ticket);
        let tables = self.locks.keys().cloned().collect();
        self.request(ticket, tables, Some(place.arrival)).await
    }

    /// Waits until no job or earlier reservation is ahead of this writer.
    ///
    /// The writer first releases its queue position, turn, locks and memory, because the jobs may need them.
    pub(crate) async fn wait_for_jobs(&mut self, place: &WriterPlace) -> Result<()> {
        self.reserve(place).await?;
        self.memory.leave_queue();
        self.pause().await;
        self.without_memory(self.watch_jobs(place)).await
    }

    /// Follows the Raft state until the writer may start, and reports each job that it waits for.
    async fn watch_jobs(&self, place: &WriterPlace) -> Result<()> {
        let queue = self.queue;
        let mut reported = None;
        loop {
            let state = queue.cluster.state().await?;
            if !state.must_wait(place) {
                return Ok(());
            }

            // If only a reservation is ahead of this writer, the table's first job is reported as the cause.
            let first_job = || state.writing_jobs(&place.table).next();
            let job = state.job_ahead(place).or_else(first_job).cloned();
            if let Some(job) = job.filter(|job| Some(job.number) != place.job) {
                let request = &job.request;
                // A batch that is not a job needs the workers too, so it fails immediately if they are unavailable.
                if place.job.is_none()
                    && place.passage != Passage::Edit
                    && let Some(outage) = state.batch_outage(&place.table)
                    && outage.failure.code == Code::Unavailable.as_str()
                {
                    let context = format!("the earlier job {} cannot run", request.id);
                    return Err(outage.failure.to_error().context(context));
                }

                if reported.replace(job.number) != Some(job.number) {
                    Activity::note_job_ahead(job.number.0);
                    tracing::info!(
                        table = request.table_name,
                        job = request.id,
                        "a writer waits for a job"
                    );
                }
            }
            drop(state);

            // On a node without peers, no periodic task releases abandoned reservations, so the waiting writer does.
            queue.release_abandoned_turns().await;
            let may_start = |state: &State| !state.must_wait(place);
            queue.cluster.consensus.pause_until(&may_start).await;
        }
    }

    /// Takes the locks, a turn if needed, and the memory for one try.
    pub(crate) fn begin_try<'b>(
        &'b mut self,
        tables: &'b BTreeSet<TableId>,
        stake: Stake,
    ) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            self.take_tables(tables, stake).await?;
            self.memory.acquire().await.map(drop)
        })
    }

    /// Runs a step that brings the state of a locked table up to date.
    ///
    /// The step first runs without a turn. If a commit of another node causes a conflict, it is retried with a turn,
    /// which is released before this function returns.
    pub(crate) async fn refresh<T, F>(&mut self, table: &TableId, step: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let tables = BTreeSet::from([table.clone()]);
        let mut result = Box::pin(step()).await;

        for _ in 1..TRIES_MAX {
            if !matches!(&result, Err(error) if error.kind() == Kind::Conflict) {
                break;
            }
            result = match self.begin_try(&tables, Stake::High).await {
                Ok(()) => Box::pin(step()).await,
                Err(error) => Err(error),
            };
        }

        if let Some(ticket) = self.forget_turn() {
            self.queue.release_turn(ticket).await;
        }
        result
    }

    /// Releases the reservation, the turn and the locks, so that the next writer can start.
    pub(crate) async fn finish(mut self) {
        if let Some(ticket) = &self.reservation {
            self.queue.release_turn(*ticket).await;
        }
        self.pause().await;
    }

    /// Returns whether the writer must request a turn: its own turn is not first, or it has none and needs one.
    fn lacks_turn(&self, tables: &BTreeSet<TableId>, stake: Stake) -> bool {
        let state = self.queue.cluster.known_state();
        match self.ticket.and_then(|ticket| state.turn(ticket)) {
            Some(turn) => state.turn_before(turn).is_some(),
            None => needs_turn(&state, self.queue.cluster.node, tables, stake),
        }
    }

    async fn new_ticket(&self) -> Result<Ticket> {
        let tickets = &self.queue.tickets;
        let ticket = Ticket {
            epoch: self.queue.cluster.live_epoch().await?,
            number: tickets.next_number(),
        };
        tickets.in_use().insert(ticket.number);
        Ok(ticket)
    }

    /// Proposes a turn to Raft, or a reservation if `reserved_at` is set.
    async fn request(
        &self,
        ticket: Ticket,
        tables: BTreeSet<TableId>,
        reserved_at: Option<Arrival>,
    ) -> Result<()> {
        let request = Entry::Turn(TurnChange::Request(Turn {
            ticket,
            tables,
            job: self.queue.context.job(),
            reserved_at,
        }));
        match self.queue.cluster.propose_idempotent(request).await? {
            Outcome::Refused(refusal) => Err(turn_refused(&refusal)),
            _ => Ok(()),
        }
    }

    /// Requests a new turn, and waits until no earlier turn has any of its tables.
    async fn take_turn(&mut self, tables: &BTreeSet<TableId>) -> Result<()> {
        let queue = self.queue;
        self.forget_turn();
        let ticket = self.new_ticket().await?;
        self.ticket = Some(ticket);
        self.request(ticket, tables.clone(), None).await?;

        let consensus = &queue.cluster.consensus;
        if is_waiting(&consensus.known_state(), ticket) {
            tracing::debug!(turn = ticket.number, "waiting for another writer");
            let granted = async {
                while is_waiting(&*queue.cluster.state().await?, ticket) {
                    let has_ended = |state: &State| !is_waiting(state, ticket);
                    consensus.pause_until(&has_ended).await;
                }
                Ok(())
            };
            self.without_memory(granted).await?;
        }

        // The wait also ends if the turn has disappeared, which means that this coordinator's epoch was fenced.
        if consensus.known_state().turn(ticket).is_none() {
            return Err(turn_refused(&Refusal::EpochDead));
        }
        Ok(())
    }

    /// Releases the writer's memory, and runs `wait` until it completes or the writer is interrupted.
    async fn without_memory<T>(&self, wait: impl Future<Output = Result<T>>) -> Result<T> {
        self.memory.release();
        tokio::select! {
            biased;
            waited = self.queue.context.guard(Activity::wait_for(WaitCause::Table, wait)) => waited,
            error = self.memory.interrupted() => Err(error),
        }
    }

    /// Marks the turn as unused, and returns its ticket. Unless the caller releases it, the turn counts as abandoned.
    fn forget_turn(&mut self) -> Option<Ticket> {
        let ticket = self.ticket.take()?;
        self.queue.tickets.in_use().remove(&ticket.number);
        Some(ticket)
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.forget_turn();
        if let Some(ticket) = &self.reservation {
            self.queue.tickets.in_use().remove(&ticket.number);
        }
    }
}

impl WriterQueue {
    /// Releases this coordinator's turns and reservations that no writer uses, because their work was dropped or their
    /// release was lost. They block other coordinators, so a node of a cluster calls this regularly.
    pub fn release_abandoned_turns(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let epoch = *self.cluster.right.0.lock().await;

            // The state is read first, because a writer marks its ticket as used before it requests the turn.
            let abandoned: Vec<Ticket> = {
                let state = self.cluster.known_state();
                let in_use = self.tickets.in_use();
                let tickets = state.turns_and_reservations().map(|turn| turn.ticket);
                tickets
                    .filter(|ticket| Some(ticket.epoch) == epoch)
                    .filter(|ticket| !in_use.contains(&ticket.number))
                    .collect()
            };

            for ticket in abandoned {
                self.release_turn(ticket).await;
            }
        })
    }

    /// Releases a turn or a reservation in Raft.
    ///
    /// A failure is only logged, because the work may have committed. The turn is then released later as an abandoned
    /// one.
    async fn release_turn(&self, ticket: Ticket) {
        let release = Entry::Turn(TurnChange::Release(ticket));
        if let Err(error) = self.cluster.propose(release).await {
            tracing::debug!(turn = ticket.number, %error, "failed to release a turn");
        }
    }
}

/// Returns whether work on `node` must take a turn before it starts.
fn needs_turn(state: &State, node: NodeId, tables: &BTreeSet<TableId>, stake: Stake) -> bool {
    match stake {
        Stake::None => false,
        Stake::Low => state
            .live_turns()
            .any(|turn| turn.ticket.epoch.node != node && !turn.tables.is_disjoint(tables)),
        Stake::High => {
            let coordinators = state
                .epochs
                .iter()
                .filter(|(_, roles)| roles.contains_key(&Role::Coordinator))
                .map(|(node, _)| node);
            coordinators
                .chain(&state.members)
                .any(|other| *other != node)
        }
    }
}

/// Returns whether the turn with this ticket is queued behind another turn.
fn is_waiting(state: &State, ticket: Ticket) -> bool {
    let turn = state.turn(ticket);
    turn.is_some_and(|turn| state.turn_before(turn).is_some())
}

fn turn_refused(refusal: &Refusal) -> Error {
    Error::new(refusal.code(), refusal.sentence()).context("failed to get a turn to write")
}
