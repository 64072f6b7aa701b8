//! The loop: cut the stream, read the catalog, commit, start reads, save, confirm.

use std::collections::BTreeMap;
use std::time::Duration;

use tempfile::TempDir;
use tidegate_change::{Code, Error, Result};
use tokio::task::JoinSet;

use super::cascades::Cascades;
use super::copies::Copies;
use super::reads::Reads;
use super::repairs::Repairs;
use super::source::{Database, SourceTable, Span};
use super::state::{Capture, Mirror};
use super::target::{Altered, Background, Lag, News, Target};
use crate::{Lsn, sleep};

/// How often the catalog is read, and an idle position is confirmed.
const CATALOG_INTERVAL: Duration = Duration::from_secs(5);
/// With many tables, the interval is this many times as long as the reading, up to a limit.
const CATALOG_REST_FACTOR: u32 = 30;
const CATALOG_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How often the loop runs while tables are read or altered in the background.
const WORK_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Driver<'a, D: Database> {
    pub(super) target: &'a mut D::Target,
    pub(super) database: D,
    pub(super) copies: Copies<D::Table>,
    pub(super) reads: Reads,
    pub(super) repairs: Repairs,
    pub(super) cascades: Cascades,
    /// The tables that are being altered. Dropping a task stops that.
    pub(super) alters: BTreeMap<String, JoinSet<Result<Altered>>>,
    /// The source of each target table, as of the last reading of the catalog.
    pub(super) sources: BTreeMap<String, D::Table>,
    /// The position that a single run must reach.
    pub(super) goal: Lsn,
    /// The end of the log when the run began. A single run leaves later doubts to the next, or it might never end.
    pub(super) start: Lsn,
    pub(super) scratch: TempDir,
    catalog_due: Duration,
    started_at: Duration,
}

/// Mirrors the database until the run is stopped or, in a single run, has caught up.
///
/// # Errors
/// Whatever concerns all tables. The failure of a single table is recorded.
pub async fn run<D: Database>(
    target: &mut D::Target,
    address: D::Address,
    background: &mut dyn Background<D::Target>,
) -> Result<()> {
    let mut driver = Box::pin(Driver::<D>::start(target, address)).await?;
    while !Box::pin(driver.step(background)).await? {}
    driver.database.close().await
}

impl<'a, D: Database> Driver<'a, D> {
    async fn start(target: &'a mut D::Target, address: D::Address) -> Result<Self> {
        Self::refresh(target).await?;
        let scratch = target.scratch()?;
        let mut database = D::open(target, address, scratch.path()).await?;
        let start = database.mark().await?;
        let mut driver = Self {
            goal: start,
            start,
            started_at: target.elapsed(),
            cascades: Cascades::after_restart(&D::capture(target).tables),
            target,
            database,
            copies: Copies::default(),
            reads: Reads::default(),
            repairs: Repairs::default(),
            alters: BTreeMap::new(),
            sources: BTreeMap::new(),
            scratch,
            catalog_due: Duration::ZERO,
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
    async fn refresh(target: &mut D::Target) -> Result<()> {
        let rewound = target.refresh().await?;
        let tables = target.tables();
        let mut mirrors = std::mem::take(&mut D::capture_mut(target).tables);
        for (name, _) in mirrors.extract_if(.., |name, _| tables.binary_search(name).is_err()) {
            if !target.is_selected(&name) {
                let text =
                    format!("table {name} is no longer selected, so it is no longer updated");
                target.report(News::Notice(&text));
            }
        }
        mirrors.retain(|name, _| !rewound.contains(name));
        for (name, mirror) in &mut mirrors {
            let stored = |position: String| Lsn(target.position(name, &position).unwrap_or(0));
            mirror.complete = mirror.complete.max(stored(mirror.complete_name()));
            mirror.advance(stored(mirror.next_name()));
        }
        let capture = D::capture_mut(target);
        let furthest = mirrors.values().map(|mirror| mirror.next).max();
        (capture.position, capture.tables) = (capture.position.max(furthest), mirrors);
        Ok(())
    }

    /// Commits one batch. Returns whether a single run is complete.
    async fn step(&mut self, background: &mut dyn Background<D::Target>) -> Result<bool> {
        let span = tokio::select! {
            biased;
            error = self.target.stopped() => return Err(error),
            span = self.database.cut() => span?,
        };
        let (began, once) = (self.target.elapsed(), self.target.options().once);
        Self::refresh(self.target).await?;
        self.yield_locks().await?;
        let has_altered = self.finish_alters().await?;
        let chunks = self.take_chunks(span).await?;
        // After the spool and the chunks were read, so that it shows all DDL that they reflect.
        let reads_catalog = span.has_ddl
            || self.catalog_due <= began
            || (once && !self.copies.has_waiting() && self.reads.is_empty())
            || self.have_changed(chunks.keys()).await?;
        tracing::debug!(start = %span.start, end = %span.end, chunks = chunks.len(), reads_catalog, "cut the log");
        if reads_catalog {
            Box::pin(self.read_catalog()).await?;
            let rest = self.target.elapsed().saturating_sub(began) * CATALOG_REST_FACTOR;
            self.catalog_due = began + rest.clamp(CATALOG_INTERVAL, CATALOG_INTERVAL_MAX);
        }
        let capture = self.capture_mut();
        capture.position = capture.position.max(Some(span.end));
        self.database.record(self.target).await?;
        let has_news =
            reads_catalog || has_altered || !chunks.is_empty() || span.times_ms.is_some();
        Box::pin(self.commit(span, chunks)).await?;
        self.release_positions();
        let has_started =
            Box::pin(self.advance_copies()).await? | Box::pin(self.advance_repairs()).await?;
        let has_polled = background.step(self.target).await?;
        let is_complete = once && self.has_caught_up() && background.has_caught_up(self.target);
        if has_news || has_started || has_polled || is_complete {
            self.measure(span);
            self.target.save().await?;
            tracing::debug!(position = %self.capture().needed(), "confirming the log");
            self.database.confirm(self.capture().needed());
        }
        if !is_complete {
            Box::pin(self.reposition()).await?;
            self.wait(began, background).await?;
        }
        Ok(is_complete)
    }

    /// Waits for the trigger, a full spool, a chunk, or a position that something waits for.
    async fn wait(
        &mut self,
        began: Duration,
        background: &dyn Background<D::Target>,
    ) -> Result<()> {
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
        let polling = self
            .copies
            .poll_interval(now)
            .filter(|_| self.reads.has_room());
        let interval = polling.map_or(interval, |polling| polling.min(interval));
        let position = self.database.position();
        let due = resting.map_or(began + interval, |until| until.min(began + interval));
        let awaited = (options.once.then_some(self.goal).into_iter())
            .chain(self.copies.awaited())
            .chain(self.reads.awaited())
            .chain(repairs);
        let awaited = awaited.filter(|until| *until > position).min();
        tokio::select! {
            error = self.target.stopped() => return Err(error),
            () = sleep(due.saturating_sub(now)) => {}
            () = self.database.ready(awaited) => {}
            () = self.reads.ready() => {}
            () = background.ready(now) => {}
        }
        Ok(())
    }

    fn has_caught_up(&self) -> bool {
        let is_current = |table: &String| match self.mirrors().get(table) {
            Some(mirror) => mirror.has_reached(self.goal, self.start),
            None => !self.sources.contains_key(table),
        };
        let mut tables = self.target.tables().into_iter();
        self.capture().position >= Some(self.goal)
            && tables.all(|table| is_current(&table) || !self.target.is_due(&table))
    }

    /// There is one reader, so the stream goes back for a table that is behind, and forward if that fails again.
    async fn reposition(&mut self) -> Result<()> {
        let (current, now) = (self.database.position(), self.target.elapsed());
        let may_wait = |table: &String, mirror: &Mirror<D::Tracking>| {
            let spacing = current.since(mirror.next) / D::DISTANCES.retry_per_second;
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
        self.database.seek(self.target, wanted).await?;
        self.started_at = now;
        Ok(())
    }

    fn release_positions(&mut self) {
        let read = self.database.position();
        let held = self.mirrors().iter().filter(|(table, mirror)| {
            self.target.has_failed(table) && read.since(mirror.next) > D::DISTANCES.held_max
        });
        for table in Vec::from_iter(held.map(|(name, _)| name.clone())) {
            let distance = D::DISTANCES.held_text;
            let reason = format!("it kept failing while the database wrote {distance}");
            self.recopy(&table, &reason);
        }
    }

    /// Sets each table's lag: in rows while it is copied, and else in the unit of positions.
    fn measure(&mut self, span: Span) {
        let now_ms = self.target.now_ms();
        let (first_ms, last_ms) = span.times_ms.unwrap_or((now_ms, now_ms));
        let end = D::end(&self.capture().log).max(span.end);
        let has_backlog = span.is_full || end.since(span.end) > D::DISTANCES.backlog_min;
        for table in self.target.tables() {
            let rows = self.sources.get(&table).map(SourceTable::rows);
            let earlier = self.target.lag(&table).since_ms;
            let (pending, events, since_ms) = match self.mirrors().get(&table) {
                None if rows.is_some() => (rows, rows, earlier.or(Some(now_ms))),
                Some(Mirror {
                    copy: Some(copy), ..
                }) => {
                    let left = rows.map(|rows| rows.saturating_sub(copy.rows));
                    (left, left, Some(copy.time_ms))
                }
                Some(mirror) if !mirror.has_reached(span.end, mirror.next) => (
                    Some(end.since(mirror.next)),
                    None,
                    earlier.or(Some(first_ms)),
                ),
                Some(mirror) if has_backlog || mirror.next < mirror.complete => {
                    (Some(end.since(mirror.next)), None, Some(last_ms))
                }
                _ => (None, Some(0), None),
            };
            *self.target.lag(&table) = Lag {
                pending: pending.map_or(0, |count| count.max(1)),
                events,
                since_ms,
            };
        }
    }

    pub(super) fn capture(&self) -> &Capture<D::Log, D::Tracking> {
        D::capture(self.target)
    }

    pub(super) fn capture_mut(&mut self) -> &mut Capture<D::Log, D::Tracking> {
        D::capture_mut(self.target)
    }

    pub(super) fn mirrors(&self) -> &BTreeMap<String, Mirror<D::Tracking>> {
        &self.capture().tables
    }

    pub(super) fn mirror_mut(&mut self, table: &str) -> Option<&mut Mirror<D::Tracking>> {
        self.capture_mut().tables.get_mut(table)
    }

    /// Stops following a table. If its source exists, it waits for a new copy.
    pub(super) fn forget(&mut self, table: &str) {
        self.copies.cancel(table);
        self.reads.cancel(table);
        self.alters.remove(table);
        self.cascades.forget(table);
        let capture = self.capture_mut();
        if capture.tables.remove(table).is_some() {
            capture.uncopied.insert(table.to_owned());
        }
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
        let Some(mirror) = self.mirror_mut(table) else {
            return;
        };
        if let Some(repair) = mirror.comparing.take() {
            mirror.add_repair(repair);
            self.repairs.end(table, self.target.elapsed());
        } else if mirror.cannot_resume() {
            self.forget(table);
        }
    }

    /// Records an error as one table's, unless it ends the run or the connection is broken.
    pub(super) async fn fail(&mut self, table: &str, error: Error) -> Result<()> {
        if matches!(
            error.code(),
            Code::Cancelled | Code::Fenced | Code::TimedOut
        ) || !self.database.is_usable().await
        {
            return Err(error);
        }
        self.target.fail(table, &error);
        Ok(())
    }
}
