//! Starts copies.
//!
//! A copy needs every earlier transaction to be visible, and every later one to be in the stream. So the table is
//! published; a barrier waits for the transactions that may have written to it before; the stream passes the end of the
//! log after that; and the transactions that it delivered meanwhile become visible. The copy starts at its position then.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::Result;

use super::driver::Driver;
use super::source::{Database, SourceTable};
use super::state::{CopyProgress, Mirror};
use super::target::{News, Target};
use crate::{CopyPlan, Lsn, Problem};

const BARRIER_POLL: Duration = Duration::from_millis(100);
/// A wait that lasts longer is reported, and polled less often.
const SLOW_WAIT: Duration = Duration::from_secs(5);

/// The warnings about a source's definition that a copy raises again if they still hold.
const SOURCE_WARNINGS: [&str; 4] = [
    "SOURCE_TABLE_SKIPPED",
    "NO_REPLICA_IDENTITY",
    "PARTITION_IDENTITY",
    "CASCADE_NOT_LOGGED",
];

/// A published table that waits for its copy.
struct Waiting<T> {
    /// Any change to it restarts the wait, so that all events after the copy's start have these columns.
    source: T,
    barrier: u64,
    /// The end of the log after the barrier had passed.
    until: Option<Lsn>,
}

pub(super) struct Copies<T> {
    waiting: BTreeMap<String, Waiting<T>>,
    /// When the last barrier was raised, and whether the wait for it was reported.
    raised: (Duration, bool),
}

impl<T> Default for Copies<T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            raised: (Duration::ZERO, false),
        }
    }
}

impl<T> Copies<T> {
    pub(super) fn cancel(&mut self, table: &str) {
        self.waiting.remove(table);
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// How often to check whether a copy may start.
    pub(super) fn poll_interval(&self, now: Duration) -> Option<Duration> {
        self.has_waiting()
            .then(|| match now < self.raised.0 + SLOW_WAIT {
                true => BARRIER_POLL,
                false => Duration::from_secs(1),
            })
    }

    /// The positions that copies wait for.
    pub(super) fn awaited(&self) -> impl Iterator<Item = Lsn> {
        self.waiting.values().filter_map(|waiting| waiting.until)
    }
}

impl<D: Database> Driver<'_, D> {
    /// Moves each table that needs a copy towards it. Returns whether any copy started.
    pub(super) async fn advance_copies(&mut self) -> Result<bool> {
        let (target, sources) = (&self.target, &self.sources);
        let is_wanted = |table: &String| sources.contains_key(table) && target.is_due(table);
        self.copies.waiting.retain(|table, _| is_wanted(table));
        let tables: Vec<_> = sources
            .keys()
            .filter(|table| is_wanted(table))
            .cloned()
            .collect();
        self.publish(&tables).await?;
        let may_start = self.pass_barriers().await?;
        let mut has_started = false;
        for table in &tables {
            if !self.reads.has_room() {
                break;
            }
            let until = self
                .copies
                .waiting
                .get(table)
                .and_then(|waiting| waiting.until);
            let is_ready = may_start && until.is_some_and(|at| at <= self.database.position());
            let is_paused = !self.reads.is_running(table)
                && self.mirrors().get(table).is_some_and(Mirror::is_copying);
            let Some(source) = self.sources.get(table).filter(|_| is_ready || is_paused) else {
                continue;
            };
            has_started = true;
            if let Err(error) = Box::pin(self.start_copy(table, source.clone())).await {
                self.interrupt_read(table);
                self.fail(table, error).await?;
            }
        }
        Ok(has_started)
    }

    /// Publishes the tables that need a copy, and raises a barrier for them.
    async fn publish(&mut self, tables: &[String]) -> Result<()> {
        let (mut new, mut has_published) = (Vec::new(), false);
        for table in tables {
            let waiting = self
                .copies
                .waiting
                .get(table)
                .map(|waiting| &waiting.source);
            let Some(source) = self.sources.get(table).filter(|source| {
                !self.mirrors().contains_key(table)
                    && !waiting.is_some_and(|known| known.has_shape_of(source))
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
        self.copies.raised = (self.target.elapsed(), false);
        for table in new {
            if let Some(source) = self
                .sources
                .get(table)
                .filter(|source| source.is_published())
            {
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
        held.retain(|waiting| waiting.until.is_none());
        if !held.is_empty() {
            let horizon = database.horizon().await?;
            let (passed, blocked): (Vec<_>, Vec<_>) = held
                .into_iter()
                .partition(|waiting| waiting.barrier < horizon);
            if !passed.is_empty() {
                let until = Some(database.mark().await?);
                passed.into_iter().for_each(|waiting| waiting.until = until);
            }
            let is_slow = self.target.elapsed() > copies.raised.0 + SLOW_WAIT;
            if let Some(first) = blocked.first().filter(|_| is_slow && !copies.raised.1) {
                let blockers = database.blockers(first.barrier).await?;
                let text = format!("a copy waits for open transactions to end: {blockers}");
                self.target.report(News::Notice(&text));
                copies.raised.1 = true;
            }
        }
        Ok(copies.has_waiting() && database.is_visible().await?)
    }

    /// Starts a table's copy, or resumes it.
    async fn start_copy(&mut self, table: &str, source: D::Table) -> Result<()> {
        let is_new = self.copies.waiting.contains_key(table);
        let mirror = match is_new {
            true => Some(self.new_mirror(table, &source).await?),
            false => self.mirrors().get(table).cloned(),
        };
        self.copies.waiting.remove(table);
        let Some((progress, mut mirror)) =
            mirror.and_then(|mirror| Some((mirror.copy.clone()?, mirror)))
        else {
            return Ok(());
        };
        let verb = if is_new {
            "copying"
        } else {
            "resuming the copy of"
        };
        let message = format!("{verb} {}", source.layout().source);
        self.target.report(News::Progress(table, &message));
        let plan = CopyPlan {
            start: progress.start,
            time_micros: progress.time_ms.saturating_mul(1000),
            is_exact: progress.is_exact,
            cursor: progress.cursor,
            ordinal: self.target.next_version(table),
            replaces: progress.replaces,
            ..self.plan(&mirror)
        };
        let copy = self.database.copy(source, plan, &mut mirror.source).await?;
        tracing::debug!(table, phase = ?mirror.phase(), start = %progress.start, "started a copy");
        self.capture_mut().uncopied.remove(table);
        self.capture_mut().tables.insert(table.to_owned(), mirror);
        self.reads.spawn(table, copy, progress.is_exact, None);
        Ok(())
    }

    /// A read of all rows that starts now, at the table's position.
    pub(super) fn plan(&self, mirror: &Mirror<D::Tracking>) -> CopyPlan {
        CopyPlan {
            epoch: mirror.epoch,
            start: mirror.next,
            time_micros: self.target.now_ms().saturating_mul(1000),
            rows_max: self.target.options().rows_max,
            directory: self.scratch.path().to_owned(),
            ..CopyPlan::default()
        }
    }

    /// Prepares the target for a copy that starts at the stream's position.
    async fn new_mirror(&mut self, table: &str, source: &D::Table) -> Result<Mirror<D::Tracking>> {
        let is_indexed = source.has_ordered_key();
        let prepared = self
            .target
            .prepare(table, &source.layout(), is_indexed)
            .await?;
        let warnings = source.warnings(self.target.profile(table).await?.can_compare);
        let has_ended = |code: &&str| warnings.iter().all(|warning| warning.code != *code);
        let ended = Vec::from_iter(SOURCE_WARNINGS.into_iter().filter(has_ended));
        self.target.withdraw(table, &ended).await?;
        for warning in warnings {
            self.target.warn(table, warning).await?;
        }
        let (start, time_ms) = (self.database.position(), self.target.now_ms());
        // The stream has passed the activity that was read before the wait, but perhaps not a later one.
        let waiting = self.copies.waiting.get(table).map(|own| &own.source);
        let compared = self
            .repairs
            .begin_whole(table, waiting.unwrap_or(source), time_ms);
        Ok(Mirror {
            source: self.database.track(source),
            epoch: self.target.next_version(table),
            selection: self.target.selection(table),
            next: start,
            copy: Some(CopyProgress {
                start,
                time_ms,
                is_exact: !is_indexed || prepared.needs_snapshot,
                is_atomic: prepared.is_atomic,
                replaces: prepared.replaces,
                cursor: None,
                rows: 0,
            }),
            complete: start,
            gone: None,
            is_altering: false,
            repair: None,
            comparing: None,
            compared,
        })
    }
}
