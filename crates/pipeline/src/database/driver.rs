//! The loop: cut the stream, read the catalog, commit, start copies, save, confirm.

use std::collections::BTreeMap;
use std::time::Duration;

use tempfile::TempDir;
use tidegate_capture::{Address, Lsn};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};

use super::background::Background;
use super::copies::Copies;
use super::source::{Database, SourceTable, Span};
use super::state::{Capture, Mirror};
use crate::checkpoint::Lag;
use crate::host::sleep;
use crate::run::Event;
use crate::session::Session;

/// How often the catalog is read, and an idle position is confirmed.
const CATALOG_INTERVAL: Duration = Duration::from_secs(5);
/// With many tables, the interval is this many times as long as the reading, up to a limit.
const CATALOG_REST_FACTOR: u32 = 30;
const CATALOG_INTERVAL_MAX: Duration = Duration::from_secs(30);

pub(super) struct Driver<'a, D: Database> {
    pub(super) session: &'a mut Session,
    pub(super) database: D,
    pub(super) copies: Copies<D::Table>,
    /// The source of each target table, as of the last reading of the catalog.
    pub(super) sources: BTreeMap<String, D::Table>,
    /// The position that a single run must reach.
    pub(super) goal: Lsn,
    pub(super) scratch: TempDir,
    catalog_due: Duration,
    started_at: Duration,
}

/// Mirrors the database until the run is stopped or, in a single run, has caught up.
pub(super) async fn run<D: Database>(
    session: &mut Session,
    address: Address,
    background: &mut Background,
) -> Result<()> {
    let mut driver = Box::pin(Driver::<D>::start(session, address)).await?;
    while !Box::pin(driver.step(background)).await? {}
    driver.database.close().await
}

/// Reports why a table is copied again.
pub(super) fn note_recopy(session: &mut Session, table: &str, reason: &str) {
    let message = format!("copying it again, because {reason}");
    session.notify(Event::Progress(&format!("table {table}: {message}")));
    let now_ms = session.host.now_ms();
    session.note(PipelineEvent {
        table: Some(table.to_owned()),
        ..PipelineEvent::new(now_ms, PipelineEventKind::Schema, &message)
    });
}

impl<'a, D: Database> Driver<'a, D> {
    async fn start(session: &'a mut Session, address: Address) -> Result<Self> {
        Self::refresh(session).await?;
        let scratch = session.host.scratch()?;
        let mut database = D::open(session, address, scratch.path()).await?;
        let mut driver = Self {
            goal: database.mark().await?,
            started_at: session.host.elapsed(),
            session,
            database,
            copies: Copies::default(),
            sources: BTreeMap::new(),
            scratch,
            catalog_due: Duration::ZERO,
        };
        let tables = driver.mirrors().iter();
        let interrupted = tables.filter(|(_, mirror)| mirror.is_copying_exactly());
        for table in Vec::from_iter(interrupted.map(|(name, _)| name.clone())) {
            driver.recopy(&table, "its copy from one snapshot was interrupted");
        }
        Ok(driver)
    }

    /// Brings the checkpoint in line with the tables, which may be ahead of it, or have been dropped or restored.
    async fn refresh(session: &mut Session) -> Result<()> {
        let rewound = session.refresh().await?;
        let targets = session.logged_tables();
        let mut mirrors = std::mem::take(&mut D::capture_mut(&mut session.checkpoint).tables);
        for (name, _) in mirrors
            .extract_if(.., |name, _| targets.binary_search(name).is_err())
            .filter(|(name, _)| session.target(name).is_none())
        {
            let text = format!("table {name} is no longer selected, so it is no longer updated");
            session.notify(Event::Notice(&text));
        }
        mirrors.retain(|name, _| !rewound.contains(name));
        for (name, mirror) in &mut mirrors {
            let stored = |position: String| Lsn(session.position(name, &position).unwrap_or(0));
            mirror.complete = mirror.complete.max(stored(mirror.complete_name()));
            mirror.advance(stored(mirror.next_name()));
        }
        let capture = D::capture_mut(&mut session.checkpoint);
        let furthest = mirrors.values().map(|mirror| mirror.next).max();
        (capture.position, capture.tables) = (capture.position.max(furthest), mirrors);
        Ok(())
    }

    /// Commits one batch. Returns whether a single run is complete.
    async fn step(&mut self, background: &mut Background) -> Result<bool> {
        let stop = self.session.options.stop.clone();
        let span = stop.guard(self.database.cut()).await?;
        let began = self.session.host.elapsed();
        Self::refresh(self.session).await?;
        self.yield_locks().await?;
        let chunks = self.take_chunks();
        // After the spool and the chunks were read, so that it shows all DDL that they reflect.
        let reads_catalog = span.has_ddl
            || !chunks.is_empty()
            || self.session.options.once
            || self.copies.is_starting()
            || self.catalog_due <= began;
        if reads_catalog {
            Box::pin(self.read_catalog()).await?;
            let rest = self.session.host.elapsed().saturating_sub(began) * CATALOG_REST_FACTOR;
            self.catalog_due = began + rest.clamp(CATALOG_INTERVAL, CATALOG_INTERVAL_MAX);
        }
        let capture = self.capture_mut();
        capture.position = capture.position.max(Some(span.end));
        let has_waiting_copies = self.copies.has_waiting();
        self.database
            .record(self.session, has_waiting_copies)
            .await?;
        let has_news = reads_catalog || span.times_ms.is_some();
        Box::pin(self.commit(span, chunks)).await?;
        self.release_positions();
        let has_started = Box::pin(self.advance_copies()).await?;
        let has_polled = Box::pin(background.step(self.session)).await?;
        if has_news || has_started || has_polled {
            self.measure(span);
            self.session.save().await?;
            self.database.confirm(self.capture().needed());
        }
        if self.session.options.once
            && self.has_caught_up()
            && background.has_caught_up(self.session)
        {
            return Ok(true);
        }
        Box::pin(self.reposition()).await?;
        stop.guard(self.wait(began, background))
            .await
            .map(|()| false)
    }

    /// Waits for the trigger, a full spool, a chunk, or a position that something waits for.
    async fn wait(&mut self, began: Duration, background: &Background) -> Result<()> {
        let (now, once) = (self.session.host.elapsed(), self.session.options.once);
        let interval = match once {
            true => CATALOG_INTERVAL,
            false => self.session.spec.trigger.interval,
        };
        let interval = self.copies.poll_interval(now).min(interval);
        let goal = (once && self.database.position() < self.goal).then_some(self.goal);
        let awaited = self.copies.awaited(self.database.position());
        tokio::select! {
            () = sleep((began + interval).saturating_sub(now)) => {}
            () = self.database.ready(goal.into_iter().chain(awaited).min()) => {}
            () = self.copies.ready() => {}
            () = background.ready(now) => {}
        }
        Ok(())
    }

    fn has_caught_up(&self) -> bool {
        let is_current = |table: &String| match self.mirrors().get(table) {
            Some(mirror) => mirror.copy.is_none() && mirror.next >= self.goal,
            None => !self.sources.contains_key(table),
        };
        let mut tables = self.session.logged_tables().into_iter();
        self.capture().position >= Some(self.goal)
            && tables.all(|table| is_current(&table) || !self.session.is_due(&table))
    }

    /// There is one reader, so the stream goes back for a table that is behind, and forward if that fails again.
    async fn reposition(&mut self) -> Result<()> {
        let (current, now) = (self.database.position(), self.session.host.elapsed());
        let may_wait = |table: &String, mirror: &Mirror<D::Tracking>| {
            let spacing = current.since(mirror.next) / D::DISTANCES.retry_per_second;
            let is_failing = self.has_failed(table) && !self.session.options.once;
            mirror.is_copying_exactly()
                || (is_failing && now < self.started_at + Duration::from_secs(spacing))
        };
        let mirrors = self.mirrors().iter().filter(|(table, mirror)| {
            self.session.is_due(table) && (mirror.next >= current || !may_wait(table, mirror))
        });
        let read = self.capture().position;
        let wanted = mirrors.map(|(_, mirror)| mirror.next).chain(read).min();
        let Some(wanted) = wanted.filter(|wanted| *wanted != current) else {
            return Ok(());
        };
        self.database.seek(self.session, wanted).await?;
        self.started_at = now;
        Ok(())
    }

    fn has_failed(&self, table: &str) -> bool {
        let progress = self.session.checkpoint.tables.get(table);
        progress.is_some_and(|progress| progress.error.is_some())
    }

    fn release_positions(&mut self) {
        let read = self.database.position();
        let held = self.mirrors().iter().filter(|(table, mirror)| {
            self.has_failed(table) && read.since(mirror.next) > D::DISTANCES.held_max
        });
        for table in Vec::from_iter(held.map(|(name, _)| name.clone())) {
            let distance = D::DISTANCES.held_text;
            let reason = format!("it kept failing while the database wrote {distance}");
            self.recopy(&table, &reason);
        }
    }

    /// Sets each table's lag: in rows while it is copied, and else in the unit of positions.
    fn measure(&mut self, span: Span) {
        let now_ms = self.session.host.now_ms();
        let (first_ms, last_ms) = span.times_ms.unwrap_or((now_ms, now_ms));
        let end = D::end(&self.capture().log).max(span.end);
        let has_backlog = span.is_full || end.since(span.end) > D::DISTANCES.backlog_min;
        for table in self.session.logged_tables() {
            let rows = self.sources.get(&table).map(SourceTable::rows);
            let earlier = self.session.progress(&table).lag.since_ms;
            let (pending, events, since_ms) = match self.mirrors().get(&table) {
                None if rows.is_some() => (rows, rows, earlier.or(Some(now_ms))),
                Some(Mirror {
                    copy: Some(copy), ..
                }) => {
                    let left = rows.map(|rows| rows.saturating_sub(copy.rows));
                    (left, left, Some(copy.time_ms))
                }
                Some(own) if own.next < span.end => {
                    (Some(end.since(own.next)), None, earlier.or(Some(first_ms)))
                }
                Some(own) if has_backlog || own.next < own.complete => {
                    (Some(end.since(own.next)), None, Some(last_ms))
                }
                _ => (None, Some(0), None),
            };
            self.session.progress(&table).lag = Lag {
                pending: pending.map_or(0, |count| count.max(1)),
                events,
                since_ms,
            };
        }
    }

    pub(super) fn capture(&self) -> &Capture<D::Log, D::Tracking> {
        D::capture(&self.session.checkpoint)
    }

    pub(super) fn capture_mut(&mut self) -> &mut Capture<D::Log, D::Tracking> {
        D::capture_mut(&mut self.session.checkpoint)
    }

    pub(super) fn mirrors(&self) -> &BTreeMap<String, Mirror<D::Tracking>> {
        &self.capture().tables
    }

    pub(super) fn mirror_mut(&mut self, table: &str) -> Option<&mut Mirror<D::Tracking>> {
        self.capture_mut().tables.get_mut(table)
    }

    /// Stops following a table. If its source exists, it waits for a new copy.
    pub(super) fn forget(&mut self, table: &str) -> Option<Mirror<D::Tracking>> {
        self.copies.cancel(table);
        self.capture_mut().tables.remove(table)
    }

    pub(super) fn recopy(&mut self, table: &str, reason: &str) {
        self.forget(table);
        note_recopy(self.session, table, reason);
    }

    pub(super) fn report_progress(&self, table: &str, message: &str) {
        let text = format!("table {table}: {message}");
        self.session.notify(Event::Progress(&text));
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
        self.session.fail(table, &error);
        Ok(())
    }
}
