//! MySQL for the driver: bookmarks in the binlog, and DDL that is logged in order with the rows.

mod checks;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{
    self, Database, Distances, Followed, Mirror, News, Span, TableCopy, Tracking, Verdict,
};
use tidegate_capture::{
    Address, Changes, CopyPlan, Layout, Lsn, PROMPT_SILENCE_MAX, RowsWith, Scope, Staged,
};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_mysql::{
    self as my, Bookmark, Connection, Effect, Former, History, Partitions, Preflight, Reading,
    Route, Shape, Spool, Stream, Table,
};

pub(super) use self::checks::survey;
use self::checks::{check, select};
use super::divided::Divider;
use super::reader::Selection;
use crate::host::{blocking, sleep};
use crate::parts::json_bytes;
use crate::run::Event;
use crate::session::Session;

/// How long a cut waits for the stream to reach the end of the binlog, so that the catalog is not ahead of it.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// A transaction is streamed before it is visible, so a server that lacks one is asked this often.
const VISIBILITY_POLLS: u32 = 10;
const VISIBILITY_POLL: Duration = Duration::from_millis(20);

pub(crate) type Capture = mirror::Capture<Log, Tracked>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    /// One for the pipeline's position, and one for each position of a table.
    bookmarks: Vec<Bookmark>,
    /// The end of the binlog when it was last measured.
    pub(crate) end: Lsn,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tracked {
    shape: Shape,
    /// The shape reflects all statements before this.
    examined: Lsn,
    #[serde(skip_serializing_if = "Option::is_none")]
    former: Option<Former>,
    /// The position of an exact copy's snapshot, until the stream has passed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<Lsn>,
    /// The end of the binlog when the catalog was found to differ. A statement before it must explain that.
    #[serde(skip_serializing_if = "Option::is_none")]
    unexplained: Option<Lsn>,
    /// Set by releases that did not follow cascades, so that the table is compared once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_hidden_cascades: bool,
    /// Whether the shape may lack columns that the account cannot see.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_column_grants: bool,
    /// The fingerprints of what is watched for its foreign keys.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    watches: BTreeSet<u32>,
    #[serde(default, skip_serializing_if = "Partitions::is_empty")]
    partitions: Partitions,
    /// The server's id, and when the table was created there.
    #[serde(skip_serializing_if = "Option::is_none")]
    created: Option<(u32, i64)>,
    /// The end of the binlog when another creation time was found. A statement before it must explain that.
    #[serde(skip_serializing_if = "Option::is_none")]
    recreated: Option<Lsn>,
    /// The end of the binlog when a new column was last filled with the default in the catalog.
    #[serde(skip_serializing_if = "Option::is_none")]
    defaults_read: Option<Lsn>,
}

pub(super) struct Mysql {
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
pub(super) async fn measure(address: &Address, capture: &mut Capture) -> Result<()> {
    let mut connection = Connection::open(address).await?;
    let history = History::read(&mut connection, capture.position).await?;
    connection.close().await;
    capture.log.end = history.end();
    history.check_retains(&capture.log.bookmark(capture.position.unwrap_or_default()))
}

impl Log {
    /// The last bookmark that is not after a position.
    pub(crate) fn bookmark(&self, position: Lsn) -> Bookmark {
        let earlier = self
            .bookmarks
            .iter()
            .filter(|own| own.position() <= position);
        earlier
            .max_by_key(|own| own.position())
            .cloned()
            .unwrap_or_default()
    }
}

/// Checks the tables, and starts at the end of the binlog.
async fn begin(
    session: &mut Session,
    connection: &mut Connection,
    preflight: &Preflight,
) -> Result<()> {
    let (tables, _) = select(connection, &session.spec).await?;
    check(preflight, None, &tables)?;
    if tables.is_empty() {
        return Err(super::no_match());
    }
    super::check_room::<Mysql>(&session.host, &session.spec, &tables)?;
    for advice in preflight.advice(connection).await? {
        session.notify(Event::Notice(&advice));
    }
    let bookmark = History::read(connection, None).await?.bookmark();
    session.checkpoint.mysql = Capture::default();
    let capture = &mut session.checkpoint.mysql;
    (capture.position, capture.log.bookmarks) = (Some(bookmark.position()), vec![bookmark]);
    session.save().await
}

/// Checks that the binlog continues what was read, and streams it. A table whose changes were purged is copied again.
async fn open_stream(
    session: &mut Session,
    address: &Address,
    connection: &mut Connection,
    position: Lsn,
    directory: &Path,
) -> Result<Stream> {
    let capture = &mut session.checkpoint.mysql;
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

#[async_trait]
impl Database for Mysql {
    type Target = Session;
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

    fn capture(session: &Session) -> &Capture {
        &session.checkpoint.mysql
    }

    fn capture_mut(session: &mut Session) -> &mut Capture {
        &mut session.checkpoint.mysql
    }

    async fn open(session: &mut Session, address: Address, directory: &Path) -> Result<Self> {
        let stop = session.options.stop.clone();
        let mut connection = stop.guard(Connection::open(&address)).await?;
        let preflight = Preflight::read(&mut connection, address.database()).await?;
        match session.checkpoint.mysql.position {
            None => begin(session, &mut connection, &preflight).await?,
            reached => check(&preflight, reached, &[])?,
        }
        connection.silence_max = PROMPT_SILENCE_MAX;
        let position = session.checkpoint.mysql.needed();
        let stream = open_stream(session, &address, &mut connection, position, directory).await?;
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
    }

    async fn seek(&mut self, session: &mut Session, position: Lsn) -> Result<()> {
        let (address, connection) = (&self.address, &mut self.connection);
        self.stream = open_stream(session, address, connection, position, &self.directory).await?;
        Ok(())
    }

    async fn close(self) -> Result<()> {
        self.connection.close().await;
        if let Some(reader) = self.reader {
            reader.close().await;
        }
        Ok(())
    }

    async fn is_usable(&mut self) -> bool {
        self.connection.is_usable().await
    }

    async fn mark(&mut self) -> Result<Lsn> {
        my::executed(&mut self.connection, Some(self.stream.position)).await
    }

    fn end(log: &Log) -> Lsn {
        log.end
    }

    fn position(&self) -> Lsn {
        self.stream.position
    }

    async fn ready(&mut self, until: Option<Lsn>) {
        self.stream.ready(until).await;
    }

    async fn cut(&mut self) -> Result<Span> {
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
    }

    fn touched(&self) -> Option<BTreeSet<u64>> {
        self.spool.touched()
    }

    async fn record(&mut self, session: &mut Session) -> Result<()> {
        let capture = &mut session.checkpoint.mysql;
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
    }

    async fn translate(
        &mut self,
        session: &Session,
        mirrors: Vec<(Mirror<Tracked>, Option<&Table>)>,
    ) -> Result<Vec<(Changes, Option<Self::Lookups>)>> {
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
        let changes = blocking(move || my::translate(spool, routes, &reading, &directory)).await?;
        Ok(changes.into_iter().map(|own| (own, None)).collect())
    }

    async fn look_up(
        &mut self,
        lookups: Self::Lookups,
        _: &Table,
        _: &mut Changes,
    ) -> Result<bool> {
        match lookups {}
    }

    async fn read_tables(&mut self, session: &mut Session) -> Result<Vec<Table>> {
        let preflight = Preflight::read(&mut self.connection, "").await?;
        check(&preflight, Some(self.stream.position), &[])?;
        Ok(select(&mut self.connection, &session.spec).await?.0)
    }

    async fn describe(&mut self, _: &Session, tables: &[&Table]) -> Result<Vec<Table>> {
        my::describe(
            &mut self.connection,
            &Vec::from_iter(tables.iter().map(|table| table.shape.name())),
        )
        .await
    }

    async fn adapt(session: &Session, table: &str, source: Table) -> Result<Table> {
        super::adapt::to_table(session, table, source).await
    }

    async fn follow(&mut self, mirror: &mut Mirror<Tracked>, source: &Table) -> Result<Followed> {
        let (is_copying, known) = (mirror.is_copying(), &mut mirror.source);
        let concerns = |own: &&Effect| {
            own.lsn >= known.examined && own.concerns(&known.shape, self.reading.folds_names)
        };
        let effects: Vec<_> = self.spool.effects.iter().filter(concerns).collect();
        let verdict = my::compare(&known.shape, &effects, source);
        let has_statements = !effects.is_empty();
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
            suspicion: None,
            has_lost_cascades,
        })
    }

    async fn is_visible(&mut self) -> Result<bool> {
        for attempt in 0..VISIBILITY_POLLS {
            sleep(VISIBILITY_POLL * attempt).await;
            if self.stream.is_visible(&mut self.connection).await? {
                return Ok(true);
            }
        }
        Ok(false)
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
            defaults_read: None,
        }
    }

    async fn copy(
        &mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &mut Tracked,
    ) -> Result<Box<dyn TableCopy>> {
        let (is_exact, selection) = (plan.is_exact, || Selection::Mysql(source.shape.clone()));
        if let Some(copy) = self.divider.start(&source, selection, &plan).await? {
            return Ok(copy);
        }
        let mut copy = my::TableCopy::open(&self.address, source.shape, plan).await?;
        if is_exact {
            tracking.snapshot = Some(copy.take_snapshot(&mut self.connection).await?);
        }
        Ok(Box::new(copy))
    }

    async fn read_rows(
        &mut self,
        source: &Table,
        plan: CopyPlan,
        wanted: &[RowsWith],
    ) -> Result<Option<Vec<Staged>>> {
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
    }

    async fn is_awaited(&mut self, tracking: &Tracked) -> Result<bool> {
        my::is_awaited(&mut self.connection, &tracking.shape).await
    }
}

impl Tracking for Tracked {
    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String> {
        self.shape.unrepresentable_rows(positions)
    }

    fn advance(&mut self, next: Lsn, _: bool) {
        self.former.take_if(|former| former.is_over(next));
        self.snapshot.take_if(|snapshot| *snapshot <= next);
    }

    /// Idle tables are compared with each statement too, so `examined` moves with the stream.
    fn rest(&mut self) -> bool {
        let awaited = self.snapshot.or(self.unexplained).or(self.recreated);
        let is_done = awaited.is_none() && self.former.is_none();
        if is_done {
            self.examined = Lsn::default();
        }
        is_done
    }

    fn resume(&mut self, next: Lsn) {
        self.examined = next;
    }
}
