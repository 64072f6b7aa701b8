//! MySQL for the driver: bookmarks in the binlog, and DDL that is logged in order with the rows.

mod checks;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{
    self, Database, Distances, Followed, Mirror, News, Span, TableCopy, Verdict,
};
use tidegate_capture::{
    Address, Changes, CopyPlan, Lsn, PROMPT_SILENCE_MAX, RowsWith, Scope, Staged,
};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_mysql::{
    self as my, Connection, Effect, History, Preflight, Reading, Route, Spool, Stream, Table,
};
use tidegate_stream::checkpoint::parts::json_bytes;
use tidegate_stream::host::{blocking, sleep};
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;

pub(crate) use self::checks::{check_login, survey};

use self::checks::{check, check_table, select};
use super::divided::Divider;
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::mysql::{Capture, Log, Tracked};
use crate::rows::Selection;

/// How long a cut waits for the stream to reach the end of the binlog, so that the catalog is not ahead of it.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// A transaction is streamed before it is visible, so a server that lacks one is asked this often.
const VISIBILITY_POLLS: u32 = 10;
const VISIBILITY_POLL: Duration = Duration::from_millis(20);

pub(crate) struct Mysql {
    address: Address,
    divider: Divider,
    directory: PathBuf,
    /// For SQL queries. The stream and the copies have their own connections.
    connection: Connection,
    /// For rows that foreign keys have changed, once there are any.
    reader: Option<Connection>,
    stream: Stream,
    spool: Spool,
    /// The end of the binlog before the latest cut.
    end: Lsn,
    reading: Reading,
}

/// Checks that the binlog still has what the pipeline needs, and notes its end.
pub(crate) async fn measure(address: &Address, capture: &mut Capture) -> Result<()> {
    let mut connection = Connection::open(address).await?;
    let history = History::read(&mut connection, capture.position).await?;
    connection.close().await;
    capture.log.end = history.end();
    history.check_retains(&capture.log.bookmark(capture.position.unwrap_or_default()))
}

/// Checks the tables, and starts at the end of the binlog.
async fn begin(
    session: &mut Session,
    connection: &mut Connection,
    preflight: &Preflight,
) -> Result<()> {
    let (tables, _) = select(connection, preflight, &session.spec).await?;
    check(preflight, None, &tables)?;
    if tables.is_empty() {
        return Err(super::no_match());
    }
    super::check_room::<Mysql>(&session.host, &session.spec, &tables)?;
    for advice in preflight.advice(connection).await? {
        session.notify(Event::Notice(&advice));
    }
    let bookmark = History::read(connection, None).await?.bookmark();
    session.checkpoint.database_mut().mysql = Capture::default();
    let capture = &mut session.checkpoint.database_mut().mysql;
    (capture.position, capture.log.bookmarks) = (Some(bookmark.position()), vec![bookmark]);
    session.save().await
}

/// Checks that the binlog continues what was read, and streams it. A table whose changes were purged is copied again.
async fn open_stream(
    session: &mut MirrorSession,
    address: &Address,
    connection: &mut Connection,
    position: Lsn,
    directory: &Path,
) -> Result<Stream> {
    let capture = &mut session.checkpoint.database_mut().mysql;
    let read = capture.log.bookmark(capture.position.unwrap_or_default());
    let mut history = History::read(connection, capture.position).await?;
    for attempt in 1..=VISIBILITY_POLLS {
        if history.check_contains(&read).is_err() {
            sleep(VISIBILITY_POLL * attempt).await;
            history = History::read(connection, capture.position).await?;
        }
    }
    history.check_contains(&read)?;
    history.check_retains(&read)?;
    let is_purged = |next| history.check_retains(&capture.log.bookmark(next)).is_err();
    let purged = capture
        .tables
        .extract_if(.., |_, mirror| is_purged(mirror.next));
    let purged: Vec<_> = purged.map(|(table, _)| table).collect();
    let start = capture.log.bookmark(position.max(capture.needed()));
    for table in purged {
        let message =
            "copying it again, because the binlog was purged of changes that it had not received";
        mirror::Target::report(session, News::Event(&table, message));
    }
    // Replicas usually have small ids.
    let server_id = session.host.sink.options().random.next_u64() as u32 | 1 << 31;
    let events_max = session.spec.trigger.max_events.get();
    Stream::start(
        address,
        server_id,
        (&history, start),
        directory.to_owned(),
        events_max,
    )
    .await
}

fn fingerprints(source: &Table) -> BTreeSet<u32> {
    source.watches.iter().map(my::Watch::fingerprint).collect()
}

fn storage_id(source: &Table) -> Option<u64> {
    source.storage_ids.as_ref().map(|ids| *ids.end())
}

/// Why the binlog may lack changes of a table. Notes its current storage.
fn suspicion(known: &mut Tracked, source: &Table, effects: &[&Effect]) -> Option<&'static str> {
    let before = known.storage_id;
    known.storage_id = storage_id(source).or(before);
    let ids = before.zip(source.storage_ids.as_ref());
    if ids.is_some_and(|(before, now)| before < *now.start()) {
        return Some("it was truncated or rebuilt, and the binlog has a filter");
    }
    let has_crashed = effects.iter().any(|effect| effect.is_crash());
    has_crashed.then_some("the server crashed while it wrote the binlog")
}

impl Mysql {
    /// Whether the table has another creation time, which no statement up to the stream's position explains.
    async fn was_recreated(
        &mut self,
        known: &mut Tracked,
        source: &Table,
        has_statements: bool,
    ) -> Result<bool> {
        let times = known.created.zip(source.created);
        let differs = !has_statements
            && times.is_some_and(|(before, now)| before.0 == now.0 && before.1 != now.1);
        if differs && known.recreated.is_none() {
            known.recreated = Some(self.mark().await?);
        }
        if !differs || known.recreated <= Some(known.examined) {
            (known.created, known.recreated) = (source.created, None);
            return Ok(differs);
        }
        Ok(false)
    }

    /// Whether the catalog has shown a change that no statement up to the stream's position explains.
    async fn is_unexplained(&mut self, known: &mut Tracked, source: &Table) -> Result<bool> {
        known.unexplained = match known.unexplained {
            _ if known.shape == source.shape => None,
            None => Some(self.mark().await?),
            since => since,
        };
        Ok(known
            .unexplained
            .is_some_and(|since| since <= known.examined))
    }
}

impl Database for Mysql {
    type Target = MirrorSession;
    type Address = Address;
    type Log = Log;
    type Tracking = Tracked;
    type Table = Table;
    /// The binlog has whole rows.
    type Lookups = std::convert::Infallible;

    const DISTANCES: Distances = Distances {
        backlog_min: 10_000,
        held_max: 5_000_000,
        held_text: "5 million transactions",
        retry_per_second: 10_000,
    };

    const LOGS_STATEMENTS: bool = true;

    fn distance(from: Lsn, to: Lsn) -> u64 {
        my::distance(from, to)
    }

    fn capture(session: &MirrorSession) -> &Capture {
        &session.checkpoint.database().mysql
    }

    fn capture_mut(session: &mut MirrorSession) -> &mut Capture {
        &mut session.checkpoint.database_mut().mysql
    }

    fn open<'a>(
        session: &'a mut MirrorSession,
        address: Address,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let stop = session.options.stop.clone();
            let mut connection = stop.guard(Connection::open(&address)).await?;
            let preflight = Preflight::read(&mut connection, address.database()).await?;
            match session.checkpoint.database().mysql.position {
                None => begin(session, &mut connection, &preflight).await?,
                reached => check(&preflight, reached, &[])?,
            }
            if let Some(warning) = preflight.filter_warning() {
                session.warn(None, warning).await?;
            }
            connection.silence_max = PROMPT_SILENCE_MAX;
            let position = session.checkpoint.database().mysql.needed();
            let stream =
                open_stream(session, &address, &mut connection, position, directory).await?;
            let reading = Reading {
                server: connection.server,
                folds_names: preflight.folds_names(),
                ..Reading::default()
            };
            Ok(Self {
                divider: Divider::new(session, &address),
                address,
                directory: directory.to_owned(),
                connection,
                reader: None,
                stream,
                spool: Spool::default(),
                end: position,
                reading,
            })
        })
    }

    fn seek<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
        position: Lsn,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (address, connection) = (&self.address, &mut self.connection);
            self.stream =
                open_stream(session, address, connection, position, &self.directory).await?;
            Ok(())
        })
    }

    fn close(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.connection.close().await;
            if let Some(reader) = self.reader {
                reader.close().await;
            }
            Ok(())
        })
    }

    fn is_usable(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.connection.is_usable())
    }

    fn mark(&mut self) -> BoxFuture<'_, Result<Lsn>> {
        Box::pin(my::executed(
            &mut self.connection,
            Some(self.stream.position),
        ))
    }

    fn end(log: &Log) -> Lsn {
        log.end
    }

    fn position(&self) -> Lsn {
        self.stream.position
    }

    fn ready(&mut self, until: Option<Lsn>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.stream.ready(until).await;
        })
    }

    fn cut(&mut self) -> BoxFuture<'_, Result<Span>> {
        Box::pin(async move {
            self.end = self.mark().await?;
            tokio::select! {
                () = self.stream.ready(Some(self.end)) => {}
                () = sleep(CATCH_UP_MAX) => {}
            }
            self.spool = self.stream.cut().await?;
            if self.spool.times_ms.is_none() && self.stream.position < self.end {
                // Setting gtid_purged adds transactions that the stream never delivers.
                let history = History::read(&mut self.connection, Some(self.end)).await?;
                history.check_retains(&self.spool.end)?;
            }
            Ok(Span {
                start: self.spool.start,
                end: self.stream.position,
                times_ms: self.spool.times_ms,
                has_ddl: self.spool.has_statements,
                is_full: self.spool.is_full,
            })
        })
    }

    fn touched(&self) -> Option<BTreeSet<u64>> {
        self.spool.touched()
    }

    fn record<'a>(&'a mut self, session: &'a mut MirrorSession) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let capture = &mut session.checkpoint.database_mut().mysql;
            capture.log.end = self.end;
            if self.spool.start == self.stream.position
                && capture.log.bookmark(self.spool.start) == self.spool.end
            {
                return Ok(());
            }
            let tables = capture.tables.values().map(|mirror| mirror.next);
            let needed: BTreeSet<_> = tables.chain(capture.position).collect();
            let (bookmarks, end) = (&mut capture.log.bookmarks, self.stream.position);
            bookmarks.retain(|own| needed.contains(&own.position()) && own.position() != end);
            bookmarks.push(self.spool.end.clone());
            if self.spool.effects.iter().any(Effect::is_write) {
                let message = "a session logged a write as a statement; the tables that it writes are copied again, but \
                    what it changed through triggers or views is missing; set binlog_format = ROW in that session";
                session
                    .warn(None, Warning::new(WarningCode::StatementLogged, message))
                    .await?;
            }
            // ORDER: a table stores only a count, so the GTIDs behind it are saved before any table commits it.
            session.save().await
        })
    }

    fn translate<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        mirrors: Vec<(Mirror<Tracked>, Option<&'a Table>)>,
    ) -> BoxFuture<'a, Result<Vec<(Changes, Option<Self::Lookups>)>>> {
        Box::pin(async move {
            let _turn = session
                .options
                .stop
                .guard(session.host.staging_turn())
                .await?;
            let mut routes = Vec::new();
            for (
                Mirror {
                    source,
                    epoch,
                    next,
                    ..
                },
                live,
            ) in mirrors
            {
                self.reading
                    .charsets
                    .load(&mut self.connection, &source.shape)
                    .await?;
                routes.push(Route {
                    shape: source.shape,
                    former: source.former,
                    has_column_grants: source.has_column_grants
                        || live.is_some_and(|own| own.has_column_grants),
                    epoch,
                    watches: live.map(|table| table.watches.clone()).unwrap_or_default(),
                    from: next.max(source.snapshot.unwrap_or_default()),
                });
            }
            let (spool, directory) = (std::mem::take(&mut self.spool), self.directory.clone());
            let reading = self.reading.clone();
            let changes =
                blocking(move || my::translate(spool, routes, &reading, &directory)).await?;
            Ok(changes.into_iter().map(|own| (own, None)).collect())
        })
    }

    fn look_up<'a>(
        &'a mut self,
        lookups: Self::Lookups,
        _: &'a Table,
        _: &'a mut Changes,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move { match lookups {} })
    }

    fn read_tables<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let preflight = Preflight::read(&mut self.connection, "").await?;
            check(&preflight, Some(self.stream.position), &[])?;
            Ok(select(&mut self.connection, &preflight, &session.spec)
                .await?
                .0)
        })
    }

    fn describe<'a>(
        &'a mut self,
        _: &'a MirrorSession,
        tables: &'a [&'a Table],
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            my::describe(
                &mut self.connection,
                &Vec::from_iter(tables.iter().map(|table| table.shape.name())),
            )
            .await
        })
    }

    fn adapt<'a>(
        session: &'a MirrorSession,
        table: &'a str,
        source: Table,
    ) -> BoxFuture<'a, Result<Table>> {
        Box::pin(async move {
            check_table(session, &source)?;
            super::adapt::to_table(session, table, source).await
        })
    }

    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Tracked>,
        source: &'a Table,
    ) -> BoxFuture<'a, Result<Followed>> {
        Box::pin(async move {
            let (is_copying, known) = (mirror.is_copying(), &mut mirror.source);
            let concerns = |own: &&Effect| {
                own.lsn >= known.examined && own.concerns(&known.shape, self.reading.folds_names)
            };
            let effects: Vec<_> = self.spool.effects.iter().filter(concerns).collect();
            let verdict = my::compare(&known.shape, &effects, source);
            let has_statements = effects.iter().any(|effect| !effect.is_crash());
            let suspicion = suspicion(known, source, &effects);
            let adds_cascade = effects.iter().any(|effect| effect.adds_cascade());
            let emptied = effects.iter().filter_map(|effect| effect.partitions());
            let emptied = emptied
                .map(|names| known.partitions.remove(names))
                .reduce(Scope::join);
            known.partitions.observe(&source.partitions);
            known.examined = known.examined.max(self.stream.position);
            let recopy = |reason: &str| Verdict::Recopy(reason.to_owned());
            let verdict = match verdict {
                my::Verdict::Recopy(reason) => Verdict::Recopy(reason),
                _ if mirror.gone.is_some() => recopy("it was missing for a time"),
                _ if is_copying && known.shape != source.shape => {
                    recopy("its columns changed during the copy")
                }
                my::Verdict::Defaults(first) if Some(first) < known.defaults_read => {
                    recopy("the default of a new column changed before it had caught up")
                }
                my::Verdict::Same | my::Verdict::Defaults(_)
                    if self.is_unexplained(known, source).await? =>
                {
                    recopy("its definition changed without a statement in the binlog")
                }
                my::Verdict::Same | my::Verdict::Defaults(_) => Verdict::Same,
                my::Verdict::Alter { former, .. }
                    if known.former.is_some() || former.starts_before(mirror.complete) =>
                {
                    recopy("its columns changed again before it had caught up")
                }
                my::Verdict::Alter { renames, former } => {
                    // The catalog may already have shown any statement before this.
                    mirror.complete = self.mark().await?;
                    known.defaults_read = known
                        .defaults_read
                        .max(former.reads_defaults.then_some(mirror.complete));
                    let fills = former.fills.clone();
                    (known.shape, known.former, known.unexplained) =
                        (source.shape.clone(), Some(former), None);
                    Verdict::Alter { renames, fills }
                }
            };
            let watched = std::mem::replace(&mut known.watches, fingerprints(source));
            let has_lost_cascades = std::mem::take(&mut known.has_hidden_cascades)
                || !watched.is_subset(&known.watches)
                || adds_cascade;
            let unlogged = if self.was_recreated(known, source, has_statements).await? {
                Some((
                    Scope::Whole,
                    "it was created again without a statement in the binlog",
                ))
            } else {
                emptied.map(|scope| (scope, "partitions were dropped, truncated or reorganized"))
            };
            Ok(Followed {
                verdict,
                unlogged,
                suspicion,
                has_lost_cascades,
            })
        })
    }

    fn is_visible(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            for attempt in 0..VISIBILITY_POLLS {
                sleep(VISIBILITY_POLL * attempt).await;
                if self.stream.is_visible(&mut self.connection).await? {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    fn tracked_bytes(source: &Table) -> usize {
        json_bytes(&(&source.shape, &source.partitions))
    }

    fn track(&self, source: &Table) -> Tracked {
        Tracked {
            shape: source.shape.clone(),
            examined: self.stream.position,
            former: None,
            snapshot: None,
            unexplained: None,
            has_hidden_cascades: false,
            has_column_grants: source.has_column_grants,
            watches: fingerprints(source),
            partitions: source.partitions.clone(),
            created: source.created,
            recreated: None,
            storage_id: storage_id(source),
            defaults_read: None,
        }
    }

    fn copy<'a>(
        &'a mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &'a mut Tracked,
    ) -> BoxFuture<'a, Result<Box<dyn TableCopy>>> {
        Box::pin(async move {
            let (is_exact, selection) = (plan.is_exact, || Selection::Mysql(source.shape.clone()));
            if let Some(copy) = self.divider.start(&source, selection, &plan).await? {
                return Ok(copy);
            }
            let mut copy = my::TableCopy::open(&self.address, source.shape, plan).await?;
            if is_exact {
                tracking.snapshot = Some(copy.take_snapshot(&mut self.connection).await?);
            }
            Ok(Box::new(copy))
        })
    }

    fn read_rows<'a>(
        &'a mut self,
        source: &'a Table,
        plan: CopyPlan,
        wanted: &'a [RowsWith],
    ) -> BoxFuture<'a, Result<Option<Vec<Staged>>>> {
        Box::pin(async move {
            let conditions = wanted
                .iter()
                .map(|rows| my::conditions(&source.shape, rows));
            let Some(conditions) = conditions.collect::<Option<Vec<_>>>() else {
                return Ok(None);
            };
            let mut idle = self.reader.take();
            let is_usable = match &mut idle {
                Some(connection) => connection.is_usable().await,
                None => false,
            };
            let mut connection = match idle.filter(|_| is_usable) {
                Some(connection) => connection,
                None => Connection::open(&self.address).await?,
            };
            connection.silence_max = PROMPT_SILENCE_MAX;
            let mut files = Vec::new();
            for condition in conditions.concat() {
                let plan = CopyPlan {
                    filter: Some(condition),
                    ..plan.clone()
                };
                let mut copy = my::TableCopy::on(connection, source.shape.clone(), plan);
                loop {
                    let chunk = copy.next_chunk().await?;
                    files.extend(chunk.files);
                    if chunk.is_last {
                        break;
                    }
                }
                connection = copy.into_connection();
            }
            self.reader = Some(connection);
            Ok(Some(files))
        })
    }

    fn is_awaited<'a>(&'a mut self, tracking: &'a Tracked) -> BoxFuture<'a, Result<bool>> {
        Box::pin(my::is_awaited(&mut self.connection, &tracking.shape))
    }
}
