//! Drives one lane of a database mirror. A *lane* is the set of tables that get their changes in the same way: from the
//! database's log, or from polls.
//!
//! One stream of the log feeds many tables, which may be copying, failing or altering their columns at different
//! positions. The database discards the log that a mirror has confirmed, so confirming too early loses changes. In each
//! round, the lane of the log therefore runs these steps in order:
//!
//! 1. It cuts the stream, which yields a *span* of whole transactions that are spooled on disk.
//! 2. It reads the database's catalog, if that is due or the span may include DDL.
//! 3. It commits the span to the tables, together with the rows that background reads have finished (see `batch`).
//! 4. It starts the copies and comparisons that are due.
//! 5. It saves the checkpoint, and then confirms the earliest position that any table still needs.
//! 6. It moves the stream back if a table that is behind can be retried.
//!
//! For example, `orders` fails to commit once:
//!
//! ```text
//! round   span        customers needs   orders needs   confirmed
//! 1       100..200    200               100 (failed)   100         the stream moves back to 100 when the retry is due
//! 2       100..260    260               260            260         both tables now have every change before 260
//! ```
//!
//! Invariant: a log position is confirmed only after the checkpoint is saved, and only if no table needs an earlier
//! one. Each table commits its position with its rows, so a checkpoint that lags behind after a crash is corrected from
//! the tables. A table that keeps failing eventually parks its changes in the lake, or waits for a new copy, so that it
//! does not retain the log forever.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tempfile::TempDir;
use tidegate_change::{Code, Error, Result};

use super::alters::AlterQueue;
use super::cascades::Cascades;
use super::copies::Copies;
use super::idle::Lookup;
use super::polls::Polls;
use super::reads::Reads;
use super::repairs::Repairs;
use super::source::{Connector, Database, Span};
use super::state::{Capture, Mirror};
use super::target::{Checkpoint, News, Refreshed, Routing, Status, Target};
use crate::Lsn;
use crate::spool::PACED_FACTOR;

/// The minimum interval at which the catalog is routinely read, and the position of an idle mirror is confirmed.
const CATALOG_INTERVAL: Duration = Duration::from_secs(5);
/// The interval is this many times the duration of the last catalog read, up to `CATALOG_INTERVAL_MAX`. A mirror of
/// many tables thus spends about 1% of its time on the catalog.
const CATALOG_REST_FACTOR: u32 = 100;
const CATALOG_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How often the loop runs while tables are read or altered in the background.
const WORK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the tables that get their changes in the same way: from the log, or from polls.
///
/// The lanes of a mirror take turns to use its target. `T` is the borrowed target during this lane's turn, and `()`
/// otherwise.
pub(super) struct MirrorLane<D: Database, T = ()> {
    pub(super) target: T,
    pub(super) database: D,
    pub(super) copies: Copies<D::Table>,
    pub(super) reads: Reads,
    pub(super) repairs: Repairs,
    pub(super) polls: Polls,
    pub(super) cascades: Cascades,
    /// The tables that are being altered.
    pub(super) alters: BTreeMap<String, AlterQueue>,
    /// The source of each target table, as of the last reading of the catalog.
    pub(super) sources: BTreeMap<String, D::Table>,
    pub(super) lookup: Lookup,
    /// The merged tables that have columns which none of their sources has any more.
    pub(super) untidy: Vec<String>,
    /// The tables without a mirror whose lag may have changed.
    pub(super) unmeasured: BTreeSet<String>,
    /// The log position that a single run (`--once`) must reach before it ends.
    pub(super) goal: Lsn,
    /// The end of the log when the run began. A single run leaves the comparisons that become necessary after this
    /// position to the next run, because it might otherwise never end.
    pub(super) start: Lsn,
    pub(super) scratch: TempDir,
    /// When the catalog must be read next. Like the other times, it is measured by the target's `elapsed` clock.
    pub(super) catalog_due: Duration,
    /// When the latest batch that read the catalog began.
    pub(super) catalog_read: Duration,
    /// When the lane started or last moved the stream. The backoff of failing tables counts from this time.
    started_at: Duration,
}

/// A lane during its turn, when it has access to the target.
pub(super) type Driver<'a, D> = MirrorLane<D, &'a mut <D as Connector>::Target>;

/// The summary of what a lane has committed in one turn, from which `end_batch` decides what to save and confirm.
#[derive(Clone, Copy)]
pub(super) struct LaneBatch {
    pub(super) span: Span,
    pub(super) began: Duration,
    /// Whether the checkpoint may have changed.
    pub(super) has_news: bool,
    /// Whether all DDL up to the end of the span has been followed.
    pub(super) knows_ddl: bool,
}

/// The conditions on which a lane needs its next turn.
#[derive(Clone, Copy)]
pub(super) struct Wakeup {
    /// The time of the next turn at the latest.
    pub(super) due: Duration,
    /// The earliest log position that a copy, a comparison or a single run is waiting for.
    pub(super) awaited: Option<Lsn>,
}

impl<D: Database, T> MirrorLane<D, T> {
    pub(super) fn with_target<U>(self, target: U) -> MirrorLane<D, U> {
        MirrorLane {
            target,
            database: self.database,
            copies: self.copies,
            reads: self.reads,
            repairs: self.repairs,
            polls: self.polls,
            cascades: self.cascades,
            alters: self.alters,
            sources: self.sources,
            lookup: self.lookup,
            untidy: self.untidy,
            unmeasured: self.unmeasured,
            goal: self.goal,
            start: self.start,
            scratch: self.scratch,
            catalog_due: self.catalog_due,
            catalog_read: self.catalog_read,
            started_at: self.started_at,
        }
    }

    /// Ends the lane's turn, and releases the target for the other lane.
    pub(super) fn park(self) -> MirrorLane<D> {
        self.with_target(())
    }

    pub(super) async fn close(self) -> Result<()> {
        drop(self.reads);
        drop(self.polls);
        self.database.close().await
    }
}

impl<'a, D: Database> Driver<'a, D> {
    /// Starts the lane of the log, after it has reconciled the checkpoint with all tables.
    pub(super) async fn start_streaming(
        target: &'a mut D::Target,
        address: D::Address,
    ) -> Result<Self> {
        let all = D::capture(target).iter().map(|(table, _)| table.clone());
        let all = all.collect();
        Self::refresh(target, all).await?;
        Self::start(target, address).await
    }

    /// Connects to the database, and recovers the work that the previous run left unfinished.
    pub(super) async fn start(target: &'a mut D::Target, address: D::Address) -> Result<Self> {
        let scratch = target.scratch()?;
        let mut database = D::open(target, address, scratch.path()).await?;
        let start = database.mark().await?;

        let mut driver = Self {
            goal: start,
            start,
            started_at: target.elapsed(),
            cascades: Cascades::after_restart(D::capture(target).iter()),
            target,
            database,
            copies: Copies::default(),
            reads: Reads::default(),
            repairs: Repairs::default(),
            polls: Polls::default(),
            alters: BTreeMap::new(),
            sources: BTreeMap::new(),
            lookup: Lookup::default(),
            untidy: Vec::new(),
            unmeasured: BTreeSet::new(),
            scratch,
            catalog_due: Duration::ZERO,
            catalog_read: Duration::ZERO,
        };

        for (table, mirror) in driver.mirrors().clone() {
            if mirror.is_altering {
                driver.recopy(&table, "a change of its columns was interrupted");
            } else if mirror.cannot_resume() {
                driver.recopy(&table, "its copy was interrupted, and cannot be resumed");
            } else {
                driver.interrupt_read(&table);
            }
        }
        Ok(driver)
    }

    /// Reconciles the checkpoint with the tables, which may be ahead of it, or may have been dropped or restored.
    ///
    /// It checks `tables` and the tables that have changed, and returns the names of those that it removed from the
    /// checkpoint.
    async fn refresh(target: &mut D::Target, mut tables: BTreeSet<String>) -> Result<Vec<String>> {
        let Refreshed { rewound, changed } = target.refresh().await?;
        tables.extend(changed.into_iter().chain(rewound.iter().cloned()));

        // The positions that each table has committed are compared with those in the checkpoint.
        let (mut removed, mut ahead) = (Vec::new(), Vec::new());
        for name in tables {
            let capture = D::capture(target);
            let Some(mirror) = capture.get(&name) else {
                continue;
            };
            let stored = |position: String| Lsn(target.position(&name, &position).unwrap_or(0));
            let (next, complete) = (stored(mirror.next_name()), stored(mirror.complete_name()));
            if !target.follows_log(&name) || rewound.contains(&name) {
                removed.push(name);
            } else if capture.tables.contains_key(&name)
                || Some(next) > capture.position
                || complete > mirror.complete
            {
                ahead.push((name, next, complete));
            }
        }

        for name in &removed {
            D::capture_mut(target).remove(name);
            D::capture_mut(target).unguard(name);
        }

        // The checkpoint advances to the furthest position that any table has committed.
        let capture = D::capture_mut(target);
        let furthest = ahead.iter().map(|(_, next, _)| *next).max();
        if furthest > capture.position {
            // ORDER: idle tables are woken first. They would otherwise advance with the position, past changes that
            // they may lack.
            capture.wake_all();
            capture.position = furthest;
        }
        for (name, next, complete) in ahead {
            if let Some(mirror) = capture.wake(&name) {
                mirror.complete = mirror.complete.max(complete);
                mirror.advance(next);
            }
        }
        Ok(removed)
    }

    /// Commits what the log has delivered, and starts the reads that are due.
    pub(super) async fn follow_log(&mut self) -> Result<LaneBatch> {
        let span = tokio::select! {
            biased;
            error = self.target.stopped() => return Err(error),
            span = self.database.cut() => span?,
        };

        // A table that was dropped or restored since the last round needs a new copy.
        let began = self.target.elapsed();
        for table in Self::refresh(self.target, BTreeSet::new()).await? {
            self.want_copy(&table);
        }

        let mut batch = Box::pin(self.commit_batch(span, began)).await?;
        self.release_positions();
        batch.has_news |= self.start_reads().await?;
        Ok(batch)
    }

    /// Reads the catalog if necessary, and commits a span of the log together with the finished reads.
    pub(super) async fn commit_batch(&mut self, span: Span, began: Duration) -> Result<LaneBatch> {
        let is_ending = D::HAS_LOG && self.target.options().once;
        if span.has_ddl {
            self.watch_losses();
        }
        self.yield_locks().await?;
        self.release_alters(span.end).await?;
        let has_altered = self.finish_alters().await?;
        let mut chunks = self.take_chunks(span).await?;
        chunks.append(&mut self.take_joint_chunks());
        let polled = self.polls.collect();

        // ORDER: the catalog is read after the spool and the chunks, so that it shows all DDL that they reflect.
        let reads_catalog = self.catalog_due <= began
            || (is_ending && !self.copies.has_waiting() && self.reads.is_empty())
            || self
                .copies
                .settling
                .next_end()
                .is_some_and(|end| end <= began)
            || self.has_new_ddl(span).await?
            || self.have_changed(chunks.keys().chain(&polled)).await?;
        tracing::debug!(start = %span.start, end = %span.end, chunks = chunks.len(), reads_catalog, "cut the log");
        if reads_catalog {
            self.refresh_catalog(began).await?;
        }

        // The checkpoint advances in memory. `end_batch` saves it after the tables have committed.
        let capture = D::capture_mut(self.target);
        self.lookup.wake_touched(self.database.touched(), capture);
        let has_moved = capture.position < Some(span.end);
        capture.position = capture.position.max(Some(span.end));
        self.database.record(self.target).await?;
        let has_news = reads_catalog
            || has_moved
            || has_altered
            || !chunks.is_empty()
            || span.times_ms.is_some();

        // A new catalog or a finished read may leave a merged table with unused columns, which `tidy` removes.
        let may_be_level = reads_catalog || !chunks.is_empty();
        Box::pin(self.commit(span, chunks)).await?;
        if may_be_level {
            Box::pin(self.tidy()).await?;
        }

        // Unless statements are logged, only the catalog shows that a transaction altered a table.
        let knows_ddl = reads_catalog || D::LOGS_STATEMENTS;
        Ok(LaneBatch {
            span,
            began,
            has_news,
            knows_ddl,
        })
    }

    /// Reads the catalog, and schedules the next reading.
    pub(super) async fn refresh_catalog(&mut self, began: Duration) -> Result<()> {
        let reading = self.target.elapsed();
        Box::pin(self.read_catalog()).await?;
        let pause = self.target.elapsed().saturating_sub(reading) * CATALOG_REST_FACTOR;
        self.catalog_due = began + pause.clamp(CATALOG_INTERVAL, CATALOG_INTERVAL_MAX);
        self.catalog_read = began;
        Ok(())
    }

    /// Starts the copies and comparisons that are due, and returns whether any started.
    pub(super) async fn start_reads(&mut self) -> Result<bool> {
        Ok(Box::pin(self.advance_copies()).await? | Box::pin(self.advance_repairs()).await?)
    }

    /// Saves the checkpoint, confirms the log, and moves the stream to where the next batch starts.
    pub(super) async fn end_batch(&mut self, batch: LaneBatch, has_caught_up: bool) -> Result<()> {
        self.rest_all();
        let level = self.level(batch.knows_ddl);
        if self.target.note_level(level) || batch.has_news {
            self.measure(batch.span);
            self.target.save().await?;
            tracing::debug!(position = %self.capture().needed(), "confirming the log");
            self.database.confirm(self.capture().needed());
        }

        if has_caught_up {
            self.catalog_due = Duration::ZERO;
            return Ok(());
        }
        self.reposition().await
    }

    /// Computes when the lane needs its next turn, given the time at which its last turn began.
    pub(super) fn wakeup(&self, began: Duration) -> Wakeup {
        let (now, options) = (self.target.elapsed(), self.target.options());
        let (repairs, resting) = self.pending_repairs(now);
        let has_repairs = !repairs.is_empty();

        // The configured interval is shortened while work is running or waiting in the background.
        let interval = match options.once {
            true => CATALOG_INTERVAL,
            false => options.interval,
        };
        let interval = match self.reads.is_empty() && self.alters.is_empty() && !has_repairs {
            true => interval,
            false => interval.min(WORK_INTERVAL),
        };
        let polling = self.copies.poll_interval(now).filter(|_| self.has_room());
        let interval = polling.map_or(interval, |polling| polling.min(interval));

        let position = self.database.position();
        let due = resting
            .into_iter()
            .chain(self.copies.settling.next_end())
            .fold(began + interval, Duration::min);
        let awaited = (options.once.then_some(self.goal).into_iter())
            .chain(self.copies.awaited())
            .chain(self.reads.awaited())
            .chain(self.alters.values().filter_map(|queue| queue.held_until))
            .chain(repairs);
        let awaited = awaited.filter(|until| *until > position).min();
        Wakeup { due, awaited }
    }

    /// Returns whether a single run has reached its goal. Tables that may not be written now do not count.
    pub(super) fn has_caught_up(&self) -> bool {
        let active = self.mirrors().iter();
        let behind = active.filter(|(_, mirror)| !mirror.has_reached(self.goal, self.start));
        let mut behind = behind.map(|(table, _)| table).chain(self.unstarted());
        self.polls.is_empty()
            && self.capture().position >= Some(self.goal)
            && behind.all(|table| !self.may_advance(table))
    }

    /// Whether a table may do its next work now. One that parks its changes has no other work than the log.
    fn may_advance(&self, table: &str) -> bool {
        let is_behind = |mirror: &Mirror<D::Tracking>| mirror.next < self.goal;
        self.target.is_due(table)
            || (self.target.takes_log(table) && self.mirrors().get(table).is_some_and(is_behind))
    }

    /// Moves the stream to the earliest position that a table can use now.
    ///
    /// All tables share one reader, so the stream moves back for a table that is behind, and forward again if that
    /// table fails again.
    async fn reposition(&mut self) -> Result<()> {
        let (current, now) = (self.database.position(), self.target.elapsed());

        // Moving back makes all tables wait, so a failing table's backoff grows with the amount of log to read again.
        let may_wait = |table: &String, mirror: &Mirror<D::Tracking>| {
            let spacing = D::distance(mirror.next, current) / D::DISTANCES.retry_per_second;
            let is_failing = self.target.has_failed(table)
                && !self.target.is_halted(table)
                && !self.target.options().once;
            mirror.is_held()
                || mirror.awaits_snapshot()
                || (is_failing && now < self.started_at + Duration::from_secs(spacing))
        };
        let mirrors = self.mirrors().iter().filter(|(table, mirror)| {
            self.target.takes_log(table) && (mirror.next >= current || !may_wait(table, mirror))
        });
        let read = self.capture().position;
        let wanted = mirrors.map(|(_, mirror)| mirror.next).chain(read).min();
        let Some(wanted) = wanted.filter(|wanted| *wanted != current) else {
            return Ok(());
        };

        tracing::debug!(from = %current, to = %wanted, "moving the stream");
        let active = Vec::from_iter(self.mirrors().keys().cloned());
        self.database.seek(self.target, wanted).await?;
        // The log may no longer have the position that a table needs, and such a table must be copied again.
        for table in active {
            self.want_copy(&table);
        }
        self.started_at = now;
        Ok(())
    }

    /// Lets the database discard the log that a stuck table retains beyond the limit. The table parks its changes if it
    /// can, and otherwise waits for a new copy.
    fn release_positions(&mut self) {
        let read = self.database.position();
        // A paced mirror has larger batches, so its limit is higher, and a failing table gets as many retries.
        let factor = if self.target.options().is_paced {
            PACED_FACTOR
        } else {
            1
        };
        let held_max = D::DISTANCES.held_max.saturating_mul(factor);

        let held = self.mirrors().iter().filter(|(table, mirror)| {
            D::distance(mirror.next, read) > held_max && self.is_stuck(table, mirror)
        });
        for table in Vec::from_iter(held.map(|(name, _)| name.clone())) {
            if self.target.park(&table) {
                continue;
            }
            let distance = D::DISTANCES.held_text;
            if self.target.is_halted(&table) {
                self.forget(&table);
                let message =
                    format!("it no longer retains the log, because the database wrote {distance}");
                self.target.report(News::Event(&table, &message));
            } else {
                let reason = format!("it kept failing while the database wrote {distance}");
                self.recopy(&table, &reason);
            }
        }
    }

    pub(super) fn capture(&self) -> &Capture<D::Log, D::Tracking> {
        D::capture(self.target)
    }

    pub(super) fn capture_mut(&mut self) -> &mut Capture<D::Log, D::Tracking> {
        D::capture_mut(self.target)
    }

    /// Returns the progress of the active tables, which excludes the idle ones.
    pub(super) fn mirrors(&self) -> &BTreeMap<String, Mirror<D::Tracking>> {
        &self.capture().tables
    }

    /// Returns the progress of a table, and makes the table active if it was idle.
    pub(super) fn mirror_mut(&mut self, table: &str) -> Option<&mut Mirror<D::Tracking>> {
        self.capture_mut().wake(table)
    }

    /// Stops following a table, and cancels its background work. If its source exists, the table waits for a new copy.
    pub(super) fn forget(&mut self, table: &str) {
        self.copies.cancel(table);
        self.reads.cancel(table);
        self.polls.cancel(table);
        self.alters.remove(table);
        self.cascades.forget(table);
        self.keep_guard(table);

        let capture = self.capture_mut();
        if capture.remove(table) {
            capture.uncopied.insert(table.to_owned(), ());
        }
        self.want_copy(table);
    }

    /// Schedules a new copy of a table, and reports the reason to the user.
    pub(super) fn recopy(&mut self, table: &str, reason: &str) {
        self.forget(table);
        let message = if self.target.is_halted(table) {
            format!("it needs a new copy when it continues, because {reason}")
        } else {
            format!("copying it again, because {reason}")
        };
        self.target.report(News::Event(table, &message));
    }

    /// Ends a read whose rows were not committed. A copy by key ranges resumes later, and a comparison is repeated.
    pub(super) fn interrupt_read(&mut self, table: &str) {
        self.copies.cancel(table);
        self.reads.cancel(table);
        // A running poll would clear the error of a failed comparison.
        self.polls.cancel(table);

        let Some(mirror) = self.mirror_mut(table) else {
            return self.want_copy(table);
        };
        if let Some(repair) = mirror.comparing.take() {
            mirror.add_repair(repair);
            self.repairs
                .end_comparison(table, self.target.elapsed(), D::HAS_LOG);
        } else if mirror.cannot_resume() {
            self.forget(table);
        }
    }

    /// Records an error as the failure of one table, so that the other tables continue.
    ///
    /// Returns the error instead if it ends the whole run, or if the connection is broken.
    pub(super) async fn fail(&mut self, table: &str, error: Error) -> Result<()> {
        // A poll has its own connection, so its timeout concerns no other table.
        let ends_run =
            error.code().is_interruption() || (D::HAS_LOG && error.code() == Code::TimedOut);
        if ends_run || !self.database.is_usable().await {
            return Err(error);
        }

        if !D::HAS_LOG {
            // The cause may be a schema change, which no log announces to a polled table, so the catalog is read again.
            self.catalog_due = Duration::ZERO;
        }
        self.target.fail(table, &error);
        Ok(())
    }
}
