//! The loop: cut the stream, read the catalog, commit, start copies, save, confirm.

use std::collections::BTreeMap;
use std::time::Duration;

use tempfile::TempDir;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_postgres::{
    Address, Connection, Lsn, Preflight, Problem, Relations, Slot, Spool, Stream, Table, mark,
};

use super::copies::Copies;
use super::state::{Capture, Mirror};
use crate::checkpoint::Lag;
use crate::host::sleep;
use crate::run::Event;
use crate::session::Session;
use crate::spec::PostgresSpec;

/// How often the catalog is read, and an idle position is confirmed.
const CATALOG_INTERVAL: Duration = Duration::from_secs(5);
/// With many tables, the interval is this many times as long as the reading, up to a limit.
const CATALOG_REST_FACTOR: u32 = 30;
const CATALOG_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// A busy database is always a little ahead of the stream. More than this is shown as lag.
const BACKLOG_BYTES_MIN: u64 = 16 << 20;
/// A failing table that is this far behind gives up its position, so that the database's disk does not fill.
const HELD_BYTES_MAX: u64 = 1 << 30;
/// A retry makes the server decode the log again, so retries are spaced by a second for this many bytes.
const RETRY_BYTES_PER_SECOND: u64 = 4 << 20;

pub(super) struct Driver<'a> {
    pub(super) session: &'a mut Session,
    pub(super) address: Address,
    /// For SQL queries. The stream and the copies have their own connections.
    pub(super) connection: Connection,
    pub(super) stream: Stream,
    pub(super) relations: Relations,
    pub(super) copies: Copies,
    /// The source of each target table, as of the last reading of the catalog.
    pub(super) sources: BTreeMap<String, Table>,
    /// The position that a single run must reach.
    pub(super) goal: Lsn,
    pub(super) scratch: TempDir,
    catalog_due: Duration,
    started_at: Duration,
}

/// Mirrors the database until the run is stopped or, in a single run, has caught up.
pub(crate) async fn run(session: &mut Session, source: &PostgresSpec) -> Result<()> {
    let name = session.spec.name().to_owned();
    let mirroring = async {
        let mut driver = Box::pin(Driver::start(session, source.address()?)).await?;
        while !Box::pin(driver.step()).await? {}
        driver.connection.close().await;
        driver.stream.close().await
    };
    mirroring.await.map_err(|error| match error.code() {
        Code::Expired | Code::SourceReset => error.with_hint(format!(
            "run `tidegate pipeline recopy {name}` to copy all tables again with a new slot"
        )),
        _ => error,
    })
}

/// Checks the database, and creates the slot. Nothing is created unless every table can be mirrored.
async fn create_slot(session: &mut Session, connection: &mut Connection) -> Result<()> {
    let capture = &mut session.checkpoint.postgres;
    if !capture.slot.name.is_empty() {
        capture.slot.remove(connection).await?;
    }
    let preflight = Preflight::read(connection).await?;
    let (tables, _) = super::select(connection, &session.spec, &capture.slot).await?;
    super::check(&preflight, capture, &tables)?;
    if tables.is_empty() {
        return Err(super::no_match());
    }
    if capture.slot.name.is_empty() {
        let unique = session.host.sink.options().random.next_u64() as u32;
        capture.slot = Slot::new(session.spec.name(), unique);
    }
    let mut slot = capture.slot.clone();
    session.save().await?;
    for warning in preflight.warnings(&slot) {
        session.notify(Event::Notice(&warning));
    }
    let message = format!(
        "creating replication slot {}, after running transactions end",
        slot.name
    );
    session.notify(Event::Progress(&message));
    let position = session.options.stop.guard(slot.create(connection)).await?;
    session.checkpoint.postgres = Capture {
        slot,
        position: Some(position),
        ..Capture::default()
    };
    session.save().await
}

async fn open_stream(
    session: &mut Session,
    address: &Address,
    connection: &mut Connection,
    position: Lsn,
    scratch: &TempDir,
) -> Result<Stream> {
    let capture = &mut session.checkpoint.postgres;
    let read = capture.position.unwrap_or_default();
    let replication = Stream::connect(address, &mut capture.slot, read).await?;
    capture.retention = Some(capture.slot.check(connection, capture.needed()).await?);
    let (directory, limit) = (scratch.path().to_owned(), session.spec.trigger.max_events);
    Stream::start(replication, &capture.slot, position, directory, limit.get()).await
}

impl<'a> Driver<'a> {
    async fn start(session: &'a mut Session, address: Address) -> Result<Self> {
        let stop = session.options.stop.clone();
        let mut connection = stop.guard(Connection::open(&address)).await?;
        Self::refresh(session).await?;
        match session.checkpoint.postgres.position {
            None => create_slot(session, &mut connection).await?,
            Some(_) => Problem::check(&Preflight::read(&mut connection).await?.problems(false))?,
        }
        let (scratch, position) = (
            session.host.scratch()?,
            session.checkpoint.postgres.needed(),
        );
        let opening = async {
            let mut stream =
                open_stream(session, &address, &mut connection, position, &scratch).await?;
            let goal = mark(&mut connection).await?;
            let capture = &session.checkpoint.postgres;
            let (anchor, retention) = (capture.anchor, capture.retention.unwrap_or_default());
            if let Some(start) = anchor.unconfirmed(retention.confirmed) {
                stream.close().await?;
                anchor
                    .check(open_stream(session, &address, &mut connection, start, &scratch).await?)
                    .await?;
                stream =
                    open_stream(session, &address, &mut connection, position, &scratch).await?;
            }
            Ok((stream, goal))
        };
        let (stream, goal) = stop.guard(Box::pin(opening)).await?;
        let mut driver = Self {
            goal,
            started_at: session.host.elapsed(),
            session,
            address,
            connection,
            stream,
            relations: Relations::default(),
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
        let targets = session.tables();
        let mut mirrors = std::mem::take(&mut session.checkpoint.postgres.tables);
        for (name, _) in mirrors.extract_if(.., |name, _| targets.binary_search(name).is_err()) {
            let text = format!("table {name} is no longer selected, so it is no longer updated");
            session.notify(Event::Notice(&text));
        }
        mirrors.retain(|name, _| !rewound.contains(name));
        for (name, mirror) in &mut mirrors {
            let stored = |position: String| Lsn(session.position(name, &position).unwrap_or(0));
            mirror.complete = mirror.complete.max(stored(mirror.complete_name()));
            mirror.advance(stored(mirror.next_name()));
        }
        let capture = &mut session.checkpoint.postgres;
        let furthest = mirrors.values().map(|mirror| mirror.next).max();
        (capture.position, capture.tables) = (capture.position.max(furthest), mirrors);
        Ok(())
    }

    /// Commits one batch. Returns whether a single run is complete.
    async fn step(&mut self) -> Result<bool> {
        let stop = self.session.options.stop.clone();
        let spool = stop.guard(self.stream.cut()).await?;
        let began = self.session.host.elapsed();
        Self::refresh(self.session).await?;
        self.yield_locks().await?;
        let chunks = self.take_chunks();
        // After the spool and the chunks were read, so that it shows all DDL that they reflect.
        let reads_catalog = spool.has_relations
            || !chunks.is_empty()
            || self.session.options.once
            || self.copies.is_starting()
            || self.catalog_due <= began;
        if reads_catalog {
            Box::pin(self.read_catalog()).await?;
            let rest = self.session.host.elapsed().saturating_sub(began) * CATALOG_REST_FACTOR;
            self.catalog_due = began + rest.clamp(CATALOG_INTERVAL, CATALOG_INTERVAL_MAX);
        }
        let capture = &mut self.session.checkpoint.postgres;
        capture.position = capture.position.max(Some(spool.end));
        capture.anchor.advance(&spool);
        let has_news = reads_catalog || spool.times_ms().is_some();
        self.copies.note_transactions(spool.xids());
        let spool = Box::pin(self.commit(spool, chunks)).await?;
        self.release_positions();
        let has_started = Box::pin(self.advance_copies()).await?;
        if has_news || has_started {
            self.measure(&spool);
            self.session.save().await?;
            self.stream
                .confirm(self.session.checkpoint.postgres.needed());
        }
        if self.session.options.once && self.has_caught_up() {
            return Ok(true);
        }
        Box::pin(self.reposition()).await?;
        stop.guard(self.wait(began)).await.map(|()| false)
    }

    /// Waits for the trigger, a full spool, a chunk, or a position that something waits for.
    async fn wait(&mut self, began: Duration) -> Result<()> {
        let (now, once) = (self.session.host.elapsed(), self.session.options.once);
        let interval = match once {
            true => CATALOG_INTERVAL,
            false => self.session.spec.trigger.interval,
        };
        let interval = self.copies.poll_interval(now).min(interval);
        let goal = (once && self.stream.position < self.goal).then_some(self.goal);
        let awaited = self.copies.awaited(self.stream.position);
        tokio::select! {
            () = sleep((began + interval).saturating_sub(now)) => {}
            () = self.stream.ready(goal.into_iter().chain(awaited).min()) => {}
            () = self.copies.ready() => {}
        }
        Ok(())
    }

    fn has_caught_up(&self) -> bool {
        let is_current = |table: &String| match self.mirrors().get(table) {
            Some(mirror) => mirror.copy.is_none() && mirror.next >= self.goal,
            None => !self.sources.contains_key(table),
        };
        let mut tables = self.session.tables().into_iter();
        self.session.checkpoint.postgres.position >= Some(self.goal)
            && tables.all(|table| is_current(&table) || !self.session.is_due(&table))
    }

    /// A slot has one reader, so the stream goes back for a table that is behind, and forward if that fails again.
    async fn reposition(&mut self) -> Result<()> {
        let (current, now) = (self.stream.position, self.session.host.elapsed());
        let may_wait = |table: &String, mirror: &Mirror| {
            let spacing = current.bytes_since(mirror.next) / RETRY_BYTES_PER_SECOND;
            let is_failing = self.has_failed(table) && !self.session.options.once;
            mirror.is_copying_exactly()
                || (is_failing && now < self.started_at + Duration::from_secs(spacing))
        };
        let mirrors = self.mirrors().iter().filter(|(table, mirror)| {
            self.session.is_due(table) && (mirror.next >= current || !may_wait(table, mirror))
        });
        let read = self.session.checkpoint.postgres.position;
        let wanted = mirrors.map(|(_, mirror)| mirror.next).chain(read).min();
        let Some(wanted) = wanted.filter(|wanted| *wanted != current) else {
            return Ok(());
        };
        self.stream.close().await?;
        let (address, connection) = (&self.address, &mut self.connection);
        self.stream = open_stream(self.session, address, connection, wanted, &self.scratch).await?;
        (self.relations, self.started_at) = (Relations::default(), now);
        Ok(())
    }

    fn has_failed(&self, table: &str) -> bool {
        let progress = self.session.checkpoint.tables.get(table);
        progress.is_some_and(|progress| progress.error.is_some())
    }

    fn release_positions(&mut self) {
        let read = self.stream.position;
        let held = self.mirrors().iter().filter(|(table, mirror)| {
            self.has_failed(table) && read.bytes_since(mirror.next) > HELD_BYTES_MAX
        });
        for table in Vec::from_iter(held.map(|(name, _)| name.clone())) {
            self.recopy(
                &table,
                "it kept failing while the database wrote 1 GiB of WAL",
            );
        }
    }

    /// Sets each table's lag: in rows while it is copied, and else in bytes of WAL.
    fn measure(&mut self, spool: &Spool) {
        let now_ms = self.session.host.now_ms();
        let (first_ms, last_ms) = spool.times_ms().unwrap_or((now_ms, now_ms));
        let retention = self.session.checkpoint.postgres.retention;
        let end = retention.unwrap_or_default().end.max(spool.end);
        let has_backlog = spool.is_full || end.bytes_since(spool.end) > BACKLOG_BYTES_MIN;
        for table in self.session.tables() {
            let rows = self.sources.get(&table).map(|source| source.rows);
            let earlier = self.session.progress(&table).lag.since_ms;
            let (pending, events, since_ms) = match self.mirrors().get(&table) {
                None if rows.is_some() => (rows, rows, earlier.or(Some(now_ms))),
                Some(Mirror {
                    copy: Some(copy), ..
                }) => {
                    let left = rows.map(|rows| rows.saturating_sub(copy.rows));
                    (left, left, Some(copy.time_ms))
                }
                Some(own) if own.next < spool.end => (
                    Some(end.bytes_since(own.next)),
                    None,
                    earlier.or(Some(first_ms)),
                ),
                Some(own) if has_backlog || own.next < own.complete => {
                    (Some(end.bytes_since(own.next)), None, Some(last_ms))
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

    pub(super) fn mirrors(&self) -> &BTreeMap<String, Mirror> {
        &self.session.checkpoint.postgres.tables
    }

    pub(super) fn mirror_mut(&mut self, table: &str) -> Option<&mut Mirror> {
        self.session.checkpoint.postgres.tables.get_mut(table)
    }

    /// Stops following a table. If its source exists, it waits for a new copy.
    pub(super) fn forget(&mut self, table: &str) -> Option<Mirror> {
        self.copies.cancel(table);
        self.session.checkpoint.postgres.tables.remove(table)
    }

    pub(super) fn recopy(&mut self, table: &str, reason: &str) {
        self.forget(table);
        let message = format!("copying it again, because {reason}");
        self.report_progress(table, &message);
        let now_ms = self.session.host.now_ms();
        self.session.note(PipelineEvent {
            table: Some(table.to_owned()),
            ..PipelineEvent::new(now_ms, PipelineEventKind::Schema, &message)
        });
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
        ) || !self.connection.is_usable().await
        {
            return Err(error);
        }
        self.session.fail(table, &error);
        Ok(())
    }
}
