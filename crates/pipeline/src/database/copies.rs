//! Starts copies and runs them in the background.
//!
//! A copy needs every earlier transaction to be visible, and every later one to be in the stream. So the table is
//! published; a barrier waits for the transactions that may have written to it before; the stream passes the end of the
//! log after that; and the transactions that it delivered meanwhile become visible. The copy starts at its position then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidegate_capture::{Chunk, CopyPlan, Lsn, Problem};
use tidegate_change::spec::{ScdType, TableMode};
use tidegate_change::{Error, Result, Warning};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use super::driver::Driver;
use super::source::{Database, SourceTable, TableCopy};
use super::state::{CopyProgress, Mirror};
use super::target;
use crate::run::Event;
use crate::spec::Target;

/// Each copy uses one connection.
const RUNNING_MAX: usize = 4;
const BARRIER_POLL: Duration = Duration::from_millis(100);
/// A wait that lasts longer is reported, and polled less often.
const SLOW_WAIT: Duration = Duration::from_secs(5);

/// A published table that waits for its copy.
struct Waiting<T> {
    /// Any change to it restarts the wait, so that all events after the copy's start have these columns.
    source: T,
    barrier: u64,
    /// The end of the log after the barrier had passed.
    until: Option<Lsn>,
}

struct Running {
    chunks: mpsc::Receiver<Result<Chunk>>,
    /// Dropping it stops the copy.
    _task: JoinSet<()>,
}

pub(super) struct Copies<T> {
    waiting: BTreeMap<String, Waiting<T>>,
    running: BTreeMap<String, Running>,
    has_chunk: Arc<Notify>,
    /// When the last barrier was raised, and whether the wait for it was reported.
    raised: (Duration, bool),
}

impl<T> Default for Copies<T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            running: BTreeMap::new(),
            has_chunk: Arc::default(),
            raised: (Duration::ZERO, false),
        }
    }
}

impl<T> Copies<T> {
    pub(super) fn cancel(&mut self, table: &str) {
        self.waiting.remove(table);
        self.running.remove(table);
    }

    /// Whether a copy would start if its wait were over.
    pub(super) fn is_starting(&self) -> bool {
        !self.waiting.is_empty() && self.running.len() < RUNNING_MAX
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn poll_interval(&self, now: Duration) -> Duration {
        match self.is_starting() {
            true if now < self.raised.0 + SLOW_WAIT => BARRIER_POLL,
            false if self.running.is_empty() => Duration::MAX,
            _ => Duration::from_secs(1),
        }
    }

    /// The next position that a copy waits for.
    pub(super) fn awaited(&self, position: Lsn) -> Option<Lsn> {
        let positions = self.waiting.values().filter_map(|own| own.until);
        positions.filter(|until| *until > position).min()
    }

    /// Waits until a chunk may be ready.
    pub(super) async fn ready(&self) {
        if self.running.values().all(|own| own.chunks.is_empty()) {
            self.has_chunk.notified().await;
        }
    }

    /// Reads one chunk ahead of the one that is being committed.
    fn spawn(&mut self, table: &str, mut copy: Box<dyn TableCopy>) {
        let ((sender, chunks), has_chunk) = (mpsc::channel(1), Arc::clone(&self.has_chunk));
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok(permit) = sender.reserve().await {
                let chunk = copy.next_chunk().await;
                let continues = chunk.as_ref().is_ok_and(|chunk| !chunk.is_last);
                permit.send(chunk);
                has_chunk.notify_one();
                if !continues {
                    break;
                }
            }
            copy.close().await;
        });
        let running = Running {
            chunks,
            _task: task,
        };
        self.running.insert(table.to_owned(), running);
    }
}

impl<D: Database> Driver<'_, D> {
    /// The chunks that are ready, by table.
    pub(super) fn take_chunks(&mut self) -> BTreeMap<String, Result<Chunk>> {
        let mirrors = &D::capture(&self.session.checkpoint).tables;
        let running = &mut self.copies.running;
        running.retain(|table, _| mirrors.contains_key(table));
        let chunks = running.iter_mut().filter_map(|(table, running)| {
            let chunk = match running.chunks.try_recv() {
                Err(mpsc::error::TryRecvError::Empty) => return None,
                chunk => chunk.unwrap_or_else(|_| Err(Error::internal("a copy panicked"))),
            };
            Some((table.clone(), chunk))
        });
        chunks.collect()
    }

    /// Ends a copy whose chunk was not committed. One by key ranges resumes later.
    pub(super) fn interrupt_copy(&mut self, table: &str) {
        self.copies.cancel(table);
        if (self.mirrors().get(table)).is_some_and(Mirror::is_copying_exactly) {
            self.forget(table);
        }
    }

    /// Ends the copies from one snapshot whose lock holds up the database's own work.
    pub(super) async fn yield_locks(&mut self) -> Result<()> {
        let mirrors = self
            .mirrors()
            .iter()
            .filter(|(_, own)| own.is_copying_exactly());
        for (table, tracking) in
            Vec::from_iter(mirrors.map(|(name, own)| (name.clone(), own.source.clone())))
        {
            if self.database.is_awaited(&tracking).await? {
                self.recopy(&table, "its copy blocked a schema change");
            }
        }
        Ok(())
    }

    /// Moves each table that needs a copy towards it. Returns whether any copy started.
    pub(super) async fn advance_copies(&mut self) -> Result<bool> {
        let (session, sources) = (&self.session, &self.sources);
        let is_wanted = |table: &String| sources.contains_key(table) && session.is_due(table);
        self.copies.waiting.retain(|table, _| is_wanted(table));
        let tables: Vec<_> = sources
            .keys()
            .filter(|own| is_wanted(own))
            .cloned()
            .collect();
        self.publish(&tables).await?;
        let may_start = self.pass_barriers().await?;
        let mut has_started = false;
        for table in &tables {
            if self.copies.running.len() >= RUNNING_MAX {
                break;
            }
            let until = self.copies.waiting.get(table).and_then(|own| own.until);
            let is_ready = may_start && until.is_some_and(|at| at <= self.database.position());
            let is_paused = !self.copies.running.contains_key(table)
                && (self.mirrors().get(table)).is_some_and(|own| own.copy.is_some());
            let Some(source) = self.sources.get(table).filter(|_| is_ready || is_paused) else {
                continue;
            };
            has_started = true;
            if let Err(error) = Box::pin(self.start_copy(table, source.clone())).await {
                self.interrupt_copy(table);
                self.fail(table, error).await?;
            }
        }
        Ok(has_started)
    }

    /// Publishes the tables that need a copy, and raises a barrier for them.
    async fn publish(&mut self, tables: &[String]) -> Result<()> {
        let (mut new, mut has_published) = (Vec::new(), false);
        for table in tables {
            let waiting = self.copies.waiting.get(table).map(|own| &own.source);
            let Some(source) = self.sources.get(table).filter(|source| {
                !self.mirrors().contains_key(table)
                    && !waiting.is_some_and(|own| own.has_shape_of(source))
            }) else {
                continue;
            };
            let mut outcome = Problem::check(&source.problems());
            if outcome.is_ok() {
                let published = self.database.publish(source).await;
                outcome = published.map(|is_new| has_published |= is_new);
            }
            match outcome {
                Ok(()) => new.push(table),
                Err(error) => self.fail(table, error).await?,
            }
        }
        if new.is_empty() {
            return Ok(());
        }
        if has_published {
            Box::pin(self.read_catalog()).await?;
        }
        let barrier = self.database.raise_barrier().await?;
        self.copies.raised = (self.session.host.elapsed(), false);
        for table in new {
            if let Some(source) = self.sources.get(table).filter(|own| own.is_published()) {
                let waiting = Waiting {
                    source: source.clone(),
                    barrier,
                    until: None,
                };
                self.copies.waiting.insert(table.clone(), waiting);
            }
        }
        Ok(())
    }

    /// Notes the barriers that have passed. Returns whether every streamed transaction is visible.
    async fn pass_barriers(&mut self) -> Result<bool> {
        let (copies, database) = (&mut self.copies, &mut self.database);
        let mut held: Vec<_> = copies.waiting.values_mut().collect();
        held.retain(|own| own.until.is_none());
        if !held.is_empty() {
            let horizon = database.horizon().await?;
            let (passed, blocked): (Vec<_>, Vec<_>) =
                held.into_iter().partition(|own| own.barrier < horizon);
            if !passed.is_empty() {
                let until = Some(database.mark().await?);
                passed.into_iter().for_each(|own| own.until = until);
            }
            let is_slow = self.session.host.elapsed() > copies.raised.0 + SLOW_WAIT;
            if let Some(first) = blocked.first().filter(|_| is_slow && !copies.raised.1) {
                let blockers = database.blockers(first.barrier).await?;
                let text = format!("a copy waits for open transactions to end: {blockers}");
                self.session.notify(Event::Notice(&text));
                copies.raised.1 = true;
            }
        }
        Ok(copies.has_waiting() && database.is_visible().await?)
    }

    /// Starts a table's copy, or resumes it.
    async fn start_copy(&mut self, table: &str, source: D::Table) -> Result<()> {
        let (is_new, layout) = (self.copies.waiting.remove(table).is_some(), source.layout());
        let mirror = match is_new {
            true => Some(self.new_mirror(table, &source).await?),
            false => self.mirrors().get(table).cloned(),
        };
        let Some((progress, mut mirror)) = mirror.and_then(|own| Some((own.copy.clone()?, own)))
        else {
            return Ok(());
        };
        let verb = if is_new {
            "copying"
        } else {
            "resuming the copy of"
        };
        self.report_progress(table, &format!("{verb} {}", layout.source));
        let plan = CopyPlan {
            epoch: mirror.epoch,
            start: progress.start,
            time_micros: progress.time_ms.saturating_mul(1000),
            is_exact: progress.is_exact,
            cursor: progress.cursor,
            ordinal: self.next_version(table),
            replaces: progress.replaces,
            rows_max: self.session.spec.trigger.max_events.get(),
            directory: self.scratch.path().to_owned(),
            filter: None,
        };
        let copy = self.database.copy(source, plan, &mut mirror.source).await?;
        self.capture_mut().tables.insert(table.to_owned(), mirror);
        self.copies.spawn(table, copy);
        Ok(())
    }

    /// Versions never repeat, even after a restore.
    fn next_version(&self, table: &str) -> i64 {
        let stored = self.session.stored(table);
        stored.map_or(0, |state| state.next_version().0.cast_signed())
    }

    /// Prepares the target for a copy that starts at the stream's position.
    async fn new_mirror(&mut self, table: &str, source: &D::Table) -> Result<Mirror<D::Tracking>> {
        let (layout, fix) = (source.layout(), source.identity_fix());
        let layout = self
            .transform(table, &layout)
            .await?
            .map_or(layout, |own| own.output);
        let (spec, existed) = target::prepare(self.session, table, &layout, fix).await?;
        // The other modes never raise the sequence of a stored row, so the copy's truncate would remove it.
        let replaces = existed && spec.mode == TableMode::Cdc;
        for warning in source.warnings() {
            self.session.warn(Some(table), warning).await?;
        }
        let chosen = self.session.target(table).map(Target::source_keys);
        if chosen.transpose()?.is_some_and(|keys| !keys.is_empty()) && !source.has_ordered_key() {
            let message = "`keys` is not the source's primary key; unless a unique index covers it, rows that share a \
                key overwrite each other, which `tidegate pipeline verify` reports";
            self.session
                .warn(Some(table), Warning::new("UNCHECKED_KEY", message))
                .await?;
        }
        let start = self.database.position();
        Ok(Mirror {
            source: self.database.track(source),
            epoch: self.next_version(table),
            selection: self.session.selection_of(table),
            next: start,
            copy: Some(CopyProgress {
                start,
                time_ms: self.session.host.now_ms(),
                is_exact: !source.has_ordered_key()
                    || spec.stored_as_scd_type != ScdType::One
                    || spec.mode == TableMode::Append,
                replaces,
                cursor: None,
                rows: 0,
            }),
            complete: start,
            gone: None,
        })
    }
}
