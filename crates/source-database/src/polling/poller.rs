//! Starts the reads of polled tables when they are due, and commits their results together.
//!
//! A table has at most one poll and one read of all rows at a time. The latter starts only between polls, so that every
//! poll that overlaps it outranks it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use tidegate_apply::SourceInput;
use tidegate_capture::Address;
use tidegate_capture::mirror::missing_source;
use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_decode::FileFormat;
use tidegate_stream::checkpoint::Lag;
use tidegate_stream::host::sleep;
use tidegate_stream::run::Event;
use tidegate_stream::session::{Delivery, Session};
use tidegate_stream::staging::source_file;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Source;
use super::counts::{self, Count};
use super::reads::{Kind, Outcome, Pool, Read};
use super::watermark::micros;
use crate::progress::HasDatabaseTable;
use crate::progress::polled::{CopyProgress, Polled, Watermark};
use crate::rows::{Clock, Reader};
use crate::target;

const CATALOG_INTERVAL: Duration = Duration::from_secs(5);
/// MySQL refreshes its list of transactions only after 100 ms without a query of it.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(150);
/// How long a finished poll waits for the others, to share their commit.
const LINGER_STEP: Duration = Duration::from_millis(10);
const LINGER_STEPS: usize = 20;

struct Running {
    results: mpsc::Receiver<Result<Outcome>>,
    /// The database's time before it.
    began: i64,
    started_at: Duration,
    /// Dropping it stops the read.
    _task: JoinSet<()>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Extent {
    Poll,
    Full,
}

struct Table {
    source: Arc<Source>,
    running: BTreeMap<Extent, Running>,
    /// A read is followed by a pause as long as itself, so that a slow one does not occupy the database.
    rests: BTreeMap<Extent, Duration>,
    /// The rows of the latest poll.
    digests: Vec<u64>,
    /// When a poll counts the source's rows again.
    count_due: Duration,
}

pub(crate) struct Poller {
    /// For the catalog and the clock.
    reader: Reader,
    pool: Arc<Pool>,
    tables: BTreeMap<String, Table>,
    /// Whether the pipeline file also selects tables that follow the log.
    pub(crate) needs_log: bool,
    /// The database's time at the start, which a single run must reach.
    goal: i64,
    /// The number of the latest read. Between runs, the epoch orders reads.
    number: i64,
    round_due: Duration,
    catalog_due: Duration,

    scratch: TempDir,
}

fn state<'a>(session: &'a Session, table: &str) -> Option<&'a Polled> {
    session
        .checkpoint
        .tables
        .get(table)?
        .database()
        .poll
        .as_ref()
}

/// Records an error as one table's, unless it ends the run.
fn fail(session: &mut Session, table: &str, error: Error) -> Result<()> {
    if matches!(error.code(), Code::Cancelled | Code::Fenced) {
        return Err(error);
    }
    session.fail(table, &error);
    Ok(())
}

async fn delivery(
    session: &mut Session,
    table: &str,
    source: &Source,
    outcome: &Outcome,
) -> Result<Delivery> {
    let replacement = match outcome.replaces {
        true => {
            target::end_atomic_copy(session, table, source.layout(), !outcome.files.is_empty())
                .await?
        }
        false => None,
    };
    let files = outcome
        .files
        .iter()
        .map(|file| SourceInput::Path(file.path.to_path_buf()));
    Ok(Delivery {
        files: files
            .map(|input| source_file("poll", input, Some(FileFormat::Arrow)))
            .collect(),
        keys: source.layout().keys(),
        replacement: replacement.map(Box::new),
        ..Delivery::default()
    })
}

/// A replica does not know the transactions that are open on its primary, and a count finds only their inserts.
async fn warn_of_replica(session: &mut Session, table: &str) -> Result<()> {
    if state(session, table).is_none_or(|own| own.has_replica_warning) {
        return Ok(());
    }
    let message = "the source is a replica, which cannot list its primary's open transactions, so an update in one that \
        lasts longer than poll.overlap is found only by the next reconciliation; poll the primary, or acknowledge this \
        warning once poll.overlap covers the longest transaction";
    session
        .warn(
            Some(table),
            Warning::new(WarningCode::TransactionsHidden, message),
        )
        .await?;
    if let Some(polled) = &mut session.progress(table).database_mut().poll {
        polled.has_replica_warning = true;
    }
    Ok(())
}

impl Table {
    /// The read that is due, if any. `goal` is the time that a single run must reach.
    fn next_read(
        &mut self,
        session: &Session,
        name: &str,
        clock: Clock,
        goal: i64,
        replaces: bool,
    ) -> Option<(Extent, Kind)> {
        let polled = state(session, name)?;
        let (now, source) = (session.host.elapsed(), &self.source);
        let is_free = |extent| {
            !self.running.contains_key(&extent)
                && (session.options.once
                    || self.rests.get(&extent).is_none_or(|until| *until <= now))
        };
        let is_wanted = !session.options.once || polled.position < Some(goal);
        let period = source
            .column
            .as_ref()
            .map_or(0, |_| micros(source.poll.reconcile));
        let is_overdue = polled
            .compared
            .is_none_or(|at| is_wanted && !(0..period).contains(&(clock.now - at)));
        let has_failed = session
            .checkpoint
            .tables
            .get(name)
            .is_some_and(|own| own.error.is_some());
        Some(match &polled.copy {
            _ if self.running.contains_key(&Extent::Poll) => return None,
            Some(copy) if is_free(Extent::Full) => (Extent::Full, Kind::Copy(copy.cursor.clone())),
            None if replaces && is_free(Extent::Full) => (Extent::Full, Kind::Replacement),
            None if is_overdue && is_free(Extent::Full) => (Extent::Full, Kind::Comparison),
            // A poll would clear the error of a failed comparison.
            _ if polled.position.is_none()
                || source.column.is_none()
                || (is_overdue && has_failed) =>
            {
                return None;
            }
            _ if is_wanted && is_free(Extent::Poll) => {
                (Extent::Poll, Kind::Poll(std::mem::take(&mut self.digests)))
            }
            _ => return None,
        })
    }

    /// Returns whether a committed poll's count shows that the table needs a comparison.
    async fn check(&mut self, session: &Session, name: &str, count: Count) -> bool {
        let (host, began) = (&session.host, session.host.elapsed());
        let differs = async { counts::differs(host, name, &count.expected?).await }.await;
        let now = host.elapsed();
        self.count_due = now + counts::rest_after_count(count.duration + now.saturating_sub(began));
        differs.unwrap_or_else(|error| {
            // The next read of all rows sets it again.
            self.count_due = Duration::MAX;
            let text = format!(
                "table {name}: failed to count its rows, so deletes wait for the next reconciliation: {error}; to \
                 stop counting, set poll.count: false"
            );
            session.notify(Event::Notice(&text));
            false
        })
    }
}

impl Poller {
    pub(crate) async fn open(session: &mut Session, address: &Address) -> Result<Self> {
        let mut reader = session.options.stop.guard(Reader::open(address)).await?;
        let mut poller = Self {
            goal: reader.clock().await?.now,
            reader,
            pool: Arc::new(Pool::new(address.clone())),
            tables: BTreeMap::new(),
            needs_log: false,
            number: 0,
            round_due: Duration::ZERO,
            catalog_due: Duration::ZERO,

            scratch: session.host.scratch()?,
        };
        poller.read_catalog(session).await?;
        Ok(poller)
    }

    pub(crate) async fn close(self) {
        drop(self.tables);
        self.reader.close().await;
        while let Some(reader) = self.pool.take_idle() {
            reader.close().await;
        }
    }

    /// Commits the finished reads, and starts those that are due. Returns whether the checkpoint may have changed.
    pub(crate) async fn step(&mut self, session: &mut Session) -> Result<bool> {
        // A table that was dropped or restored has lost its state.
        for (name, table) in &mut self.tables {
            table.running.retain(|_, _| state(session, name).is_some());
        }
        let has_results = Box::pin(self.commit(session)).await?;
        let now = session.host.elapsed();
        if now < self.round_due {
            return Ok(has_results);
        }
        let interval = if session.options.once {
            Duration::ZERO
        } else {
            session.spec.trigger.interval
        };
        self.round_due = now + interval.max(ROUND_INTERVAL_MIN);
        if self.catalog_due <= now {
            self.read_catalog(session).await?;
        }
        let clock = self.reader.clock().await?;
        for name in Vec::from_iter(self.tables.keys().cloned()) {
            if session.is_due(&name)
                && let Err(error) = Box::pin(self.start(session, &name, clock)).await
            {
                fail(session, &name, error)?;
            }
            self.measure(session, &name, clock.now);
        }
        Ok(true)
    }

    /// Waits until a step has something to do.
    pub(crate) async fn ready(&self, now: Duration) {
        let reads = || self.tables.values().flat_map(|table| &table.running);
        if reads().all(|(_, read)| read.results.is_empty()) {
            tokio::select! {
                () = sleep(self.round_due.saturating_sub(now)) => return,
                () = self.pool.has_result.notified() => {}
            }
        }
        for _ in 0..LINGER_STEPS {
            if reads().all(|(extent, read)| *extent == Extent::Full || !read.results.is_empty()) {
                break;
            }
            sleep(LINGER_STEP).await;
        }
    }

    /// Whether a single run has read every table, or failed to.
    pub(crate) fn has_caught_up(&self, session: &Session) -> bool {
        self.tables.iter().all(|(name, table)| {
            let is_current = state(session, name)
                .is_some_and(|own| own.position >= Some(self.goal) && own.compared.is_some());
            table.running.is_empty() && (is_current || !session.is_due(name))
        })
    }

    async fn read_catalog(&mut self, session: &mut Session) -> Result<()> {
        let catalog = self
            .reader
            .catalog(&session.spec, |own| own.poll.is_some(), false)
            .await?;
        self.catalog_due = session.host.elapsed() + CATALOG_INTERVAL;
        self.needs_log = catalog.needs_log;
        let mut earlier = std::mem::take(&mut self.tables);
        session.route_polled(&catalog.names);
        for name in session.polled_tables() {
            if catalog.relations.contains_key(&name) {
                continue;
            }
            if let Some(polled) = session.progress(&name).database_mut().poll.take() {
                let warning = missing_source("its source", polled.position.is_some());
                session.warn(Some(&name), warning).await?;
            }
            session.progress(&name).lag = Lag::default();
            session.succeed(&name);
        }
        for (name, (target, relation)) in catalog.relations {
            let source = async { Source::new(&session.host, &target, relation?).await };
            let source = match source.await {
                Ok(source) => Arc::new(source),
                Err(error) => {
                    fail(session, &name, error)?;
                    continue;
                }
            };
            session
                .progress(&name)
                .database_mut()
                .poll
                .take_if(|own| own.fingerprint != source.fingerprint);
            let table = match earlier
                .remove(&name)
                .filter(|_| state(session, &name).is_some())
            {
                Some(table) => Table { source, ..table },
                None => Table {
                    source,
                    running: BTreeMap::new(),
                    rests: BTreeMap::new(),
                    digests: Vec::new(),
                    count_due: Duration::ZERO,
                },
            };
            self.tables.insert(name.clone(), table);
            if state(session, &name).is_none() {
                self.measure(session, &name, self.goal);
            }
        }
        Ok(())
    }

    /// Creates or alters the table for a first read of all rows, unless it has had one. Returns whether that read
    /// replaces the table instead.
    async fn prepare(&self, session: &mut Session, name: &str, clock: Clock) -> Result<bool> {
        let Some(source) = self.tables.get(name).map(|own| Arc::clone(&own.source)) else {
            return Ok(false);
        };
        let is_unread = state(session, name).is_none_or(|own| own.position.is_none());
        let replaces =
            is_unread && target::needs_replacement(session, name, source.layout()).await?;
        if state(session, name).is_some() {
            if !replaces {
                session.ensure_table(name, &source.layout().keys()).await?;
            }
            return Ok(replaces);
        }
        let existed = match replaces {
            true => target::begin_atomic_copy(session, name, source.layout())
                .await?
                .is_some(),
            false => target::prepare(session, name, source.layout()).await?.1,
        };
        if clock.is_blind && source.column.is_some() {
            let message = "the account may not list open transactions, so one that lasts longer than poll.overlap is \
                found only by the next reconciliation; to avoid that, grant it PROCESS";
            session
                .warn(
                    Some(name),
                    Warning::new(WarningCode::TransactionsHidden, message),
                )
                .await?;
        }
        let verb = if existed && !replaces {
            "comparing it with"
        } else {
            "copying"
        };
        let text = format!("table {name}: {verb} {}", source.relation.layout.source);
        session.notify(Event::Progress(&text));
        let copy = CopyProgress {
            began: clock.now,
            ..CopyProgress::default()
        };
        session.progress(name).database_mut().poll = Some(Polled {
            fingerprint: source.fingerprint,
            copy: (!existed && source.relation.has_ranges).then_some(copy),
            ..Polled::default()
        });
        Ok(replaces)
    }

    async fn start(&mut self, session: &mut Session, name: &str, clock: Clock) -> Result<()> {
        let replaces = self.prepare(session, name, clock).await?;
        let has_column = self
            .tables
            .get(name)
            .is_some_and(|own| own.source.column.is_some());
        if has_column && clock.is_replica {
            warn_of_replica(session, name).await?;
        }
        self.start_read(session, name, clock, replaces).await
    }

    async fn start_read(
        &mut self,
        session: &Session,
        name: &str,
        clock: Clock,
        replaces: bool,
    ) -> Result<()> {
        let Some((table, polled)) = self.tables.get_mut(name).zip(state(session, name)) else {
            return Ok(());
        };
        let Some((extent, kind)) = table.next_read(session, name, clock, self.goal, replaces)
        else {
            return Ok(());
        };
        let (now, source) = (session.host.elapsed(), &table.source);
        let counts = extent == Extent::Poll
            && !table.running.contains_key(&Extent::Full)
            && (session.options.once || table.count_due <= now)
            && source.is_countable(&session.host, name).await?;
        self.number += 1;
        let read = Read {
            host: session.host.clone(),
            pool: Arc::clone(&self.pool),
            table: name.to_owned(),
            source: Arc::clone(source),
            watermark: polled.watermark,
            clock,
            counts,
            // Versions never repeat, even after a restore.
            epoch: session
                .stored(name)
                .map_or(0, |own| own.next_version().0.cast_signed()),
            number: self.number,
            rows_max: session.spec.trigger.max_events.get(),
            directory: self.scratch.path().to_owned(),
        };
        let ((sender, results), mut task) = (mpsc::channel(1), JoinSet::new());
        task.spawn(read.run(kind, sender));
        let running = Running {
            results,
            began: clock.now,
            started_at: now,
            _task: task,
        };
        table.running.insert(extent, running);
        Ok(())
    }

    /// Commits one result of each table that has any. Returns whether there were any.
    async fn commit(&mut self, session: &mut Session) -> Result<bool> {
        let (mut results, mut deliveries) = (Vec::new(), BTreeMap::new());
        for (name, table) in &mut self.tables {
            let Some((extent, result)) =
                table
                    .running
                    .iter_mut()
                    .find_map(|(extent, read)| match read.results.try_recv() {
                        Err(mpsc::error::TryRecvError::Empty) => None,
                        result => Some((
                            *extent,
                            result.unwrap_or_else(|_| Err(Error::internal("a poll panicked"))),
                        )),
                    })
            else {
                continue;
            };
            let result = match result {
                Ok(outcome) if outcome.has_events() => {
                    let delivery = delivery(session, name, &table.source, &outcome).await;
                    delivery.map(|delivery| {
                        deliveries.insert(name.clone(), delivery);
                        outcome
                    })
                }
                result => result,
            };
            results.push((name.clone(), extent, result));
        }
        let (committed, has_results) = (session.commit(deliveries).await?, !results.is_empty());
        for (name, extent, result) in results {
            let mut outcome = match result {
                Ok(outcome) => {
                    Some(outcome).filter(|own| !own.has_events() || committed.contains(&name))
                }
                Err(error) => {
                    // A schema change may be the cause.
                    self.catalog_due = Duration::ZERO;
                    fail(session, &name, error).map(|()| None)?
                }
            };
            if let Some((outcome, table)) = outcome.as_mut().zip(self.tables.get_mut(&name))
                && let Some(count) = outcome.count.take()
            {
                outcome.needs_comparison |= table.check(session, &name, count).await;
            }
            let is_read =
                |session: &Session| state(session, &name).is_some_and(|own| own.position.is_some());
            let was_read = is_read(session);
            self.finish(session, &name, extent, outcome);
            if !was_read && is_read(session) {
                session
                    .host
                    .sink
                    .tables()
                    .withdraw(&name, |warning: &Warning| {
                        warning.is(WarningCode::SourceTableMissing)
                    })
                    .await?;
            }
        }
        Ok(has_results)
    }

    /// Records a committed outcome, or the end of a read that failed.
    fn finish(
        &mut self,
        session: &mut Session,
        name: &str,
        extent: Extent,
        outcome: Option<Outcome>,
    ) {
        let now = session.host.elapsed();
        let Some(table) = self.tables.get_mut(name) else {
            return;
        };
        let Some(read) = table.running.remove(&extent) else {
            return;
        };
        let duration = now.saturating_sub(read.started_at);
        table.rests.insert(extent, now + duration);
        if outcome.is_none() {
            // A poll that is still running would clear the error of a failed comparison.
            table.running.remove(&Extent::Poll);
        }
        let Some((outcome, polled)) =
            outcome.zip(session.progress(name).database_mut().poll.as_mut())
        else {
            return;
        };
        polled.watermark = outcome.watermark.or(polled.watermark);
        let (mut began, mut rows) = (read.began, outcome.rows);
        if let Some(copy) = &mut polled.copy {
            (copy.rows, copy.cursor) = (copy.rows + rows, outcome.cursor);
            (began, rows) = (copy.began, copy.rows);
        }
        polled.copy.take_if(|copy| copy.cursor.is_none());
        let news = match (&polled.copy, polled.position) {
            (Some(_), _) => Some(format!(
                "copied {rows} of about {} rows",
                table.source.relation.rows.max(rows)
            )),
            (None, None) => Some(format!("read all {rows} rows")),
            (None, Some(_)) => None,
        };
        if polled.copy.is_some() {
            table.running.insert(extent, read);
        } else if extent == Extent::Full {
            table.count_due = now + counts::rest_after_read(duration);
            (polled.compared, polled.position) = (Some(began), polled.position.max(Some(began)));
            polled.watermark.iter_mut().for_each(Watermark::forget_zone);
        } else {
            polled.position = Some(began);
            polled.compared.take_if(|_| outcome.needs_comparison);
        }
        if extent == Extent::Poll || !outcome.files.is_empty() {
            table.digests = outcome.digests;
        }
        if polled.position.is_some() {
            session.progress(name).lag = Lag {
                events: Some(0),
                ..Lag::default()
            };
        }
        session.succeed(name);
        if let Some(news) = news {
            session.notify(Event::Progress(&format!("table {name}: {news}")));
        }
    }

    /// A table lags while it is copied, and when its latest read is older than two triggers.
    fn measure(&self, session: &mut Session, name: &str, database_now: i64) {
        let (now_ms, polled) = (session.host.now_ms(), state(session, name));
        let allowed = 2 * micros(session.spec.trigger.interval.max(Duration::from_secs(1)));
        let (events, since_ms) = match polled.and_then(|own| own.position) {
            Some(position) if database_now - position <= allowed => return,
            Some(position) => (None, now_ms - (database_now - position) / 1000),
            None => {
                let rows = self
                    .tables
                    .get(name)
                    .map_or(0, |own| own.source.relation.rows);
                let copied = polled
                    .and_then(|own| own.copy.as_ref())
                    .map_or(0, |own| own.rows);
                (
                    Some(rows.saturating_sub(copied)),
                    session.progress(name).lag.since_ms.unwrap_or(now_ms),
                )
            }
        };
        session.progress(name).lag = Lag {
            pending: events.unwrap_or(0).max(1),
            events,
            since_ms: Some(since_ms),
        };
    }
}
