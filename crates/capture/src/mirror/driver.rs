//! The steps of one lane: cut the stream, read the catalog, commit, start reads, save, confirm.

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

/// How often the catalog is read, and an idle position is confirmed.
const CATALOG_INTERVAL: Duration = Duration::from_secs(5);
/// With many tables, the interval is this many times as long as the reading, up to a limit.
const CATALOG_REST_FACTOR: u32 = 100;
const CATALOG_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How often the loop runs while tables are read or altered in the background.
const WORK_INTERVAL: Duration = Duration::from_secs(1);

/// The tables that get their changes in one way: from the log, or from polls. `T` is the target during the lane's turn.
pub(super) struct Lane<D: Database, T = ()> {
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
    /// The merged tables with columns that no source has any more.
    pub(super) untidy: Vec<String>,
    /// The tables without a mirror whose lag may have changed.
    pub(super) unmeasured: BTreeSet<String>,
    /// The position that a single run must reach.
    pub(super) goal: Lsn,
    /// The end of the log when the run began. A single run leaves later doubts to the next, or it might never end.
    pub(super) start: Lsn,
    pub(super) scratch: TempDir,
    pub(super) catalog_due: Duration,
    /// When the latest batch that read the catalog began.
    pub(super) catalog_read: Duration,
    started_at: Duration,
}

/// A lane during its turn.
pub(super) type Driver<'a, D> = Lane<D, &'a mut <D as Connector>::Target>;

/// What a lane has committed in one turn.
#[derive(Clone, Copy)]
pub(super) struct Batch {
    pub(super) span: Span,
    pub(super) began: Duration,
    /// Whether the checkpoint may have changed.
    pub(super) has_news: bool,
    /// Whether all DDL up to the end of the span has been followed.
    pub(super) knows_ddl: bool,
}

/// When a lane needs its next turn at the latest.
#[derive(Clone, Copy)]
pub(super) struct Wakeup {
    pub(super) due: Duration,
    /// The first position of the log that something waits for.
    pub(super) awaited: Option<Lsn>,
}

impl<D: Database, T> Lane<D, T> {
    pub(super) fn with_target<U>(self, target: U) -> Lane<D, U> {
        Lane {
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

    /// Ends its turn.
    pub(super) fn park(self) -> Lane<D> {
        self.with_target(())
    }

    pub(super) async fn close(self) -> Result<()> {
        drop(self.reads);
        drop(self.polls);
        self.database.close().await
    }
}

impl<'a, D: Database> Driver<'a, D> {
    pub(super) async fn start_streaming(
        target: &'a mut D::Target,
        address: D::Address,
    ) -> Result<Self> {
        let all = D::capture(target).iter().map(|(table, _)| table.clone());
        let all = all.collect();
        Self::refresh(target, all).await?;
        Self::start(target, address).await
    }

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

    /// Brings the checkpoint in line with the tables, which may be ahead of it, or have been dropped or restored.
    /// It checks `tables` and those that have changed, and returns those that it no longer follows.
    async fn refresh(target: &mut D::Target, mut tables: BTreeSet<String>) -> Result<Vec<String>> {
        let Refreshed { rewound, changed } = target.refresh().await?;
        tables.extend(changed.into_iter().chain(rewound.iter().cloned()));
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
        }
        let capture = D::capture_mut(target);
        let furthest = ahead.iter().map(|(_, next, _)| *next).max();
        if furthest > capture.position {
            // ORDER: idle tables would move with the position, past changes that they may lack.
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
    pub(super) async fn follow_log(&mut self) -> Result<Batch> {
        let span = tokio::select! {
            biased;
            error = self.target.stopped() => return Err(error),
            span = self.database.cut() => span?,
        };
        let began = self.target.elapsed();
        for table in Self::refresh(self.target, BTreeSet::new()).await? {
            self.want_copy(&table);
        }
        let mut batch = Box::pin(self.commit_batch(span, began)).await?;
        self.release_positions();
        batch.has_news |= self.start_reads().await?;
        Ok(batch)
    }

    /// Follows the catalog, and commits a span together with the finished reads.
    pub(super) async fn commit_batch(&mut self, span: Span, began: Duration) -> Result<Batch> {
        let is_ending = D::HAS_LOG && self.target.options().once;
        self.yield_locks().await?;
        let has_altered = self.finish_alters().await?;
        let mut chunks = self.take_chunks(span).await?;
        chunks.append(&mut self.take_joint_chunks());
        let polled = self.polls.collect();
        // After the spool and the chunks were read, so that it shows all DDL that they reflect.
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
        self.wake_touched();
        let capture = self.capture_mut();
        let has_moved = capture.position < Some(span.end);
        capture.position = capture.position.max(Some(span.end));
        self.database.record(self.target).await?;
        let has_news = reads_catalog
            || has_moved
            || has_altered
            || !chunks.is_empty()
            || span.times_ms.is_some();
        let may_be_level = reads_catalog || !chunks.is_empty();
        Box::pin(self.commit(span, chunks)).await?;
        if may_be_level {
            Box::pin(self.tidy()).await?;
        }
        // Unless statements are logged, only the catalog shows that a transaction altered a table.
        let knows_ddl = reads_catalog || D::LOGS_STATEMENTS;
        Ok(Batch {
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

    /// Returns whether a copy or a comparison started.
    pub(super) async fn start_reads(&mut self) -> Result<bool> {
        Ok(Box::pin(self.advance_copies()).await? | Box::pin(self.advance_repairs()).await?)
    }

    /// Saves the checkpoint, confirms the log, and moves the stream to where the next batch starts.
    pub(super) async fn end_batch(&mut self, batch: Batch, has_caught_up: bool) -> Result<()> {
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

    /// When the turn after one that began at some time is due.
    pub(super) fn wakeup(&self, began: Duration) -> Wakeup {
        let (now, options) = (self.target.elapsed(), self.target.options());
        let (repairs, resting) = self.pending_repairs(now);
        let has_repairs = !repairs.is_empty();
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
            .chain(repairs);
        let awaited = awaited.filter(|until| *until > position).min();
        Wakeup { due, awaited }
    }

    pub(super) fn has_caught_up(&self) -> bool {
        let active = self.mirrors().iter();
        let behind = active.filter(|(_, mirror)| !mirror.has_reached(self.goal, self.start));
        let mut behind = behind.map(|(table, _)| table).chain(self.unstarted());
        self.polls.is_empty()
            && self.capture().position >= Some(self.goal)
            && behind.all(|table| !self.target.is_due(table))
    }

    /// There is one reader, so the stream goes back for a table that is behind, and forward if that fails again.
    async fn reposition(&mut self) -> Result<()> {
        let (current, now) = (self.database.position(), self.target.elapsed());
        let may_wait = |table: &String, mirror: &Mirror<D::Tracking>| {
            let spacing = D::distance(mirror.next, current) / D::DISTANCES.retry_per_second;
            let is_failing = self.target.has_failed(table) && !self.target.options().once;
            mirror.is_held()
                || mirror.awaits_snapshot()
                || (is_failing && now < self.started_at + Duration::from_secs(spacing))
        };
        let mirrors = self.mirrors().iter().filter(|(table, mirror)| {
            self.target.is_due(table) && (mirror.next >= current || !may_wait(table, mirror))
        });
        let read = self.capture().position;
        let wanted = mirrors.map(|(_, mirror)| mirror.next).chain(read).min();
        let Some(wanted) = wanted.filter(|wanted| *wanted != current) else {
            return Ok(());
        };
        tracing::debug!(from = %current, to = %wanted, "moving the stream");
        let active = Vec::from_iter(self.mirrors().keys().cloned());
        self.database.seek(self.target, wanted).await?;
        // The log may no longer have what some of them need.
        for table in active {
            self.want_copy(&table);
        }
        self.started_at = now;
        Ok(())
    }

    fn release_positions(&mut self) {
        let read = self.database.position();
        // Larger batches must not leave a failing table fewer retries.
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
            let distance = D::DISTANCES.held_text;
            let reason = format!("it kept failing while the database wrote {distance}");
            self.recopy(&table, &reason);
        }
    }

    pub(super) fn capture(&self) -> &Capture<D::Log, D::Tracking> {
        D::capture(self.target)
    }

    pub(super) fn capture_mut(&mut self) -> &mut Capture<D::Log, D::Tracking> {
        D::capture_mut(self.target)
    }

    /// The active tables.
    pub(super) fn mirrors(&self) -> &BTreeMap<String, Mirror<D::Tracking>> {
        &self.capture().tables
    }

    pub(super) fn mirror_mut(&mut self, table: &str) -> Option<&mut Mirror<D::Tracking>> {
        self.capture_mut().wake(table)
    }

    /// Stops following a table. If its source exists, it waits for a new copy.
    pub(super) fn forget(&mut self, table: &str) {
        self.copies.cancel(table);
        self.reads.cancel(table);
        self.polls.cancel(table);
        self.alters.remove(table);
        self.cascades.forget(table);
        let capture = self.capture_mut();
        if capture.remove(table) {
            capture.uncopied.insert(table.to_owned(), ());
        }
        self.want_copy(table);
    }

    pub(super) fn recopy(&mut self, table: &str, reason: &str) {
        self.forget(table);
        let message = format!("copying it again, because {reason}");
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
            self.end_comparison(table);
        } else if mirror.cannot_resume() {
            self.forget(table);
        }
    }

    /// Records an error as one table's, unless it ends the run or the connection is broken.
    pub(super) async fn fail(&mut self, table: &str, error: Error) -> Result<()> {
        // A poll has its own connection, so its timeout concerns no other table.
        let ends_run =
            error.code().is_interruption() || (D::HAS_LOG && error.code() == Code::TimedOut);
        if ends_run || !self.database.is_usable().await {
            return Err(error);
        }
        if !D::HAS_LOG {
            // No log announces the schema change that may be the cause.
            self.catalog_due = Duration::ZERO;
        }
        self.target.fail(table, &error);
        Ok(())
    }
}
