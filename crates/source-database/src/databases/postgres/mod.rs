//! PostgreSQL for the driver: a replication slot, publications, and DDL that only the catalog shows.

mod checks;
mod notices;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tidegate_capture::mirror::{
    self, Database, Distances, Followed, Mirror, Phase, Span, TableCopy, Tracking, Verdict,
};
use tidegate_capture::{Address, Changes, CopyPlan, Layout, Lsn, PROMPT_SILENCE_MAX};
use tidegate_change::Result;
use tidegate_postgres::{
    self as pg, Anchor, Barrier, Connection, Descriptions, Former, Moves, NewPartitions, Relations,
    Retention, Route, Shape, Slot, Snapshot, Spool, Stream, Table, table_warnings,
};

pub(super) use self::checks::survey;
use self::checks::{check, check_again, select};
use self::notices::give_notices;
use super::divided::Divider;
use super::reader::Selection;
use crate::host::blocking;
use crate::parts::json_bytes;
use crate::run::Event;
use crate::session::Session;

pub(crate) type Capture = mirror::Capture<Log, Tracked>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    /// Stored before the slot is created, so that none is left behind.
    pub(crate) slot: Slot,
    anchor: Anchor,
    pub(crate) retention: Option<Retention>,
    /// The source tables that were reported because they cannot be mirrored.
    skipped: BTreeSet<u32>,
    /// By topic: a hash of the last notice, so that it is given once.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    notices: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tracked {
    shape: Shape,
    #[serde(skip_serializing_if = "Option::is_none")]
    former: Option<Former>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new_partitions: Option<NewPartitions>,
    /// The snapshot of an exact copy, until the stream has passed the copy's end.
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<Snapshot>,
    /// The slot's position after the last `pg_upgrade` that the shape reflects.
    #[serde(skip_serializing_if = "Option::is_none")]
    upgraded: Option<Lsn>,
}

pub(super) struct Postgres {
    address: Address,
    divider: Divider,
    directory: PathBuf,
    /// For SQL queries. The stream and the copies have their own connections.
    connection: Connection,
    slot: Slot,
    stream: Stream,
    spool: Spool,
    relations: Relations,
    descriptions: Descriptions,
    /// Streamed transactions that may not be visible yet.
    unseen: Vec<u32>,
    /// The tables that were published since the catalog was read.
    published: BTreeSet<u32>,
}

/// Checks the slot, and notes what it retains.
pub(super) async fn measure(address: &Address, capture: &mut Capture) -> Result<()> {
    let mut connection = Connection::open(address).await?;
    let checked = capture
        .log
        .slot
        .check(&mut connection, capture.needed())
        .await;
    connection.close().await;
    capture.log.retention = Some(checked?);
    Ok(())
}

/// Removes the slot that a request to copy all tables left, in case none of them follows the log any more.
pub(super) async fn remove_unused_slot(session: &mut Session, address: &Address) -> Result<()> {
    let capture = &mut session.checkpoint.postgres;
    if capture.log.slot.name.is_empty() {
        return Ok(());
    }
    let mut connection = Connection::open(address).await?;
    capture.log.slot.remove(&mut connection).await?;
    connection.close().await;
    *capture = Capture::default();
    Ok(())
}

/// Checks the database, and creates the slot. Nothing is created unless every table can be mirrored.
async fn create_slot(
    session: &mut Session,
    address: &Address,
    connection: &mut Connection,
) -> Result<()> {
    let capture = &mut session.checkpoint.postgres;
    if !capture.log.slot.name.is_empty() {
        capture.log.slot.remove(connection).await?;
    }
    let slot = &mut capture.log.slot;
    let (preflight, tables, _) = check((address, connection), &session.spec, slot, true).await?;
    if tables.is_empty() {
        return Err(match slot.shared_publication() {
            Some(name) => super::no_match().context(format!("publication {name}")),
            None => super::no_match(),
        });
    }
    super::check_room::<Postgres>(&session.host, &session.spec, &tables)?;
    drop(tables);
    if capture.log.slot.name.is_empty() {
        let unique = session.host.sink.options().random.next_u64() as u32;
        capture.log.slot.set_name(session.spec.name(), unique);
    }
    let mut slot = capture.log.slot.clone();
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
    session.checkpoint.postgres = Capture::default();
    let capture = &mut session.checkpoint.postgres;
    (capture.log.slot, capture.position) = (slot, Some(position));
    session.save().await
}

async fn open_stream(
    session: &mut Session,
    address: &Address,
    connection: &mut Connection,
    position: Lsn,
    directory: &Path,
) -> Result<Stream> {
    let capture = &mut session.checkpoint.postgres;
    let read = capture.position.unwrap_or_default();
    let replication = Stream::connect(address, &mut capture.log.slot, read).await?;
    capture.log.retention = Some(capture.log.slot.check(connection, capture.needed()).await?);
    let (directory, limit) = (directory.to_owned(), session.spec.trigger.max_events);
    Stream::start(
        replication,
        &capture.log.slot,
        position,
        directory,
        limit.get(),
    )
    .await
}

fn route(mirror: Mirror<Tracked>) -> Route {
    // A comparison's corrections are ordered before the changes during it, and may delete or replace the old key's row.
    let is_read = mirror.is_copying() || mirror.phase() == Phase::Comparing;
    let complete = match (is_read, &mirror.source.snapshot) {
        (true, _) => None,
        // An exact copy has every value.
        (false, Some(_)) => Some(Lsn::default()),
        (false, None) => Some(mirror.complete),
    };
    Route {
        shape: mirror.source.shape,
        former: mirror.source.former,
        new_partitions: mirror.source.new_partitions,
        epoch: mirror.epoch,
        from: mirror.next,
        snapshot: mirror.source.snapshot,
        complete,
    }
}

#[async_trait]
impl Database for Postgres {
    type Target = Session;
    type Address = Address;
    type Log = Log;
    type Tracking = Tracked;
    type Table = Table;
    type Lookups = Moves;

    const DISTANCES: Distances = Distances {
        backlog_min: 16 << 20,
        held_max: 1 << 30,
        held_text: "1 GiB of WAL",
        retry_per_second: 4 << 20,
    };

    const LOGS_STATEMENTS: bool = false;

    fn capture(session: &Session) -> &Capture {
        &session.checkpoint.postgres
    }

    fn capture_mut(session: &mut Session) -> &mut Capture {
        &mut session.checkpoint.postgres
    }

    async fn open(session: &mut Session, address: Address, directory: &Path) -> Result<Self> {
        let stop = session.options.stop.clone();
        let mut connection = stop.guard(Connection::open(&address)).await?;
        match session.checkpoint.postgres.position {
            None => create_slot(session, &address, &mut connection).await?,
            Some(_) => {
                let slot = &session.checkpoint.postgres.log.slot;
                check_again(&mut connection, &session.spec, slot).await?;
            }
        }
        connection.silence_max = PROMPT_SILENCE_MAX;
        let position = session.checkpoint.postgres.needed();
        let opening = async {
            let connection = &mut connection;
            let mut stream =
                open_stream(session, &address, connection, position, directory).await?;
            let log = &session.checkpoint.postgres.log;
            let (anchor, retention) = (log.anchor, log.retention.unwrap_or_default());
            if let Some(start) = anchor.unconfirmed(retention.confirmed) {
                stream.close().await?;
                pg::mark(connection).await?;
                let earlier = open_stream(session, &address, connection, start, directory).await?;
                anchor.check(earlier).await?;
                stream = open_stream(session, &address, connection, position, directory).await?;
            }
            Ok(stream)
        };
        let stream = stop.guard(Box::pin(opening)).await?;
        Ok(Self {
            divider: Divider::new(session, &address),
            address,
            directory: directory.to_owned(),
            connection,
            slot: session.checkpoint.postgres.log.slot.clone(),
            stream,
            spool: Spool::default(),
            relations: Relations::default(),
            descriptions: Descriptions::default(),
            unseen: Vec::new(),
            published: BTreeSet::new(),
        })
    }

    async fn seek(&mut self, session: &mut Session, position: Lsn) -> Result<()> {
        self.stream.close().await?;
        let (address, connection) = (&self.address, &mut self.connection);
        self.stream = open_stream(session, address, connection, position, &self.directory).await?;
        self.relations = Relations::default();
        Ok(())
    }

    async fn close(mut self) -> Result<()> {
        self.connection.close().await;
        self.stream.close().await
    }

    async fn is_usable(&mut self) -> bool {
        self.connection.is_usable().await
    }

    async fn mark(&mut self) -> Result<Lsn> {
        pg::mark(&mut self.connection).await
    }

    fn end(log: &Log) -> Lsn {
        log.retention.unwrap_or_default().end
    }

    fn position(&self) -> Lsn {
        self.stream.position
    }

    async fn ready(&mut self, until: Option<Lsn>) {
        self.stream.ready(until).await;
    }

    async fn cut(&mut self) -> Result<Span> {
        self.spool = self.stream.cut().await?;
        Ok(Span {
            start: self.spool.start,
            end: self.spool.end,
            times_ms: self.spool.times_ms(),
            has_ddl: self.spool.has_relations,
            is_full: self.spool.is_full,
        })
    }

    fn touched(&self) -> Option<BTreeSet<u64>> {
        Some(self.spool.tables.iter().copied().map(u64::from).collect())
    }

    async fn record(&mut self, session: &mut Session) -> Result<()> {
        session.checkpoint.postgres.log.anchor.advance(&self.spool);
        self.unseen.extend(self.spool.xids());
        Ok(())
    }

    async fn translate(
        &mut self,
        session: &Session,
        mirrors: Vec<(Mirror<Tracked>, Option<&Table>)>,
    ) -> Result<Vec<(Changes, Option<Moves>)>> {
        let _turn = session
            .options
            .stop
            .guard(session.host.staging_turn())
            .await?;
        let routes = mirrors
            .into_iter()
            .map(|(mirror, _)| route(mirror))
            .collect();
        let (mut spool, directory) = (std::mem::take(&mut self.spool), self.directory.clone());
        let mut relations = std::mem::take(&mut self.relations);
        let (relations, changes) = blocking(move || {
            let changes = pg::translate(&mut spool, &mut relations, routes, &directory)?;
            Ok((relations, changes))
        })
        .await?;
        self.relations = relations;
        let changes = changes.into_iter();
        Ok(changes
            .map(|(own, moves)| (own, (!moves.is_empty()).then_some(moves)))
            .collect())
    }

    async fn look_up(
        &mut self,
        moves: Moves,
        source: &Table,
        changes: &mut Changes,
    ) -> Result<bool> {
        moves.look_up(&mut self.connection, source, changes).await
    }

    fn confirm(&self, position: Lsn) {
        self.stream.confirm(position);
    }

    async fn read_tables(&mut self, session: &mut Session) -> Result<Vec<Table>> {
        let (connection, capture) = (&mut self.connection, &mut session.checkpoint.postgres);
        capture.log.retention = Some(self.slot.check(connection, capture.needed()).await?);
        check_again(connection, &session.spec, &self.slot).await?;
        pg::forget_visible(connection, &mut self.unseen).await?;
        let (tables, others) = select(
            connection,
            &session.spec,
            &self.slot,
            &mut self.descriptions,
        )
        .await?;
        let (mut tables, skipped): (Vec<_>, Vec<_>) =
            tables.into_iter().partition(Table::is_logged);
        let oids: Vec<u32> = tables.iter().map(|table| table.shape.oid).collect();
        self.slot.unpublish_others(connection, &oids).await?;
        self.published.clear();
        let oids = skipped.iter().map(|table| table.shape.oid).collect();
        let reported = std::mem::replace(&mut capture.log.skipped, oids);
        let new = skipped.iter().filter(|t| !reported.contains(&t.shape.oid));
        for warning in Vec::from_iter(new.flat_map(|table| table_warnings(table, true))) {
            session.warn(None, warning).await?;
        }
        let strings: Vec<_> = tables
            .iter_mut()
            .flat_map(|table| session.spec.choose_decimals(table))
            .collect();
        give_notices(session, &tables, &others, &strings);
        Ok(tables)
    }

    async fn describe(&mut self, session: &Session, tables: &[&Table]) -> Result<Vec<Table>> {
        let oids: Vec<u32> = tables.iter().map(|table| table.shape.oid).collect();
        let mut tables = pg::describe(&mut self.connection, &self.slot, &oids).await?;
        for table in &mut tables {
            session.spec.choose_decimals(table);
        }
        Ok(tables)
    }

    async fn adapt(session: &Session, table: &str, source: Table) -> Result<Table> {
        super::adapt::to_table(session, table, source).await
    }

    async fn follow(&mut self, mirror: &mut Mirror<Tracked>, source: &Table) -> Result<Followed> {
        let (known, mut unlogged) = (&mut mirror.source, None);
        let is_upgraded =
            std::mem::replace(&mut known.upgraded, self.slot.upgraded()) != known.upgraded;
        if is_upgraded {
            known.shape.renumber(&source.shape);
        }
        if source.shape.has_other_partitions(&known.shape) {
            let partitions = known.new_partitions.get_or_insert_default();
            let scope = partitions
                .follow(&mut self.connection, &known.shape, &source.shape)
                .await?;
            unlogged = scope.map(|scope| {
                (
                    scope,
                    "a partition was attached, detached, dropped, truncated or rewritten",
                )
            });
        }
        let verdict = match pg::compare(&known.shape, known.former.as_ref(), source) {
            pg::Verdict::Same => Verdict::Same,
            pg::Verdict::Recopy(reason) => Verdict::Recopy(reason),
            pg::Verdict::Alter {
                renames,
                fills,
                former,
            } => {
                // The catalog is ahead of the stream, so the new columns are too.
                mirror.complete = self.mark().await?;
                known.former.insert(former).until = mirror.complete;
                Verdict::Alter { renames, fills }
            }
        };
        let suspicion = match is_upgraded {
            // A slot that was created again by hand looks like one that pg_upgrade kept.
            true => Some("the server was upgraded"),
            false => source
                .may_have_been_unlogged(&known.shape)
                .then_some("it has a new file, and may have been unlogged"),
        };
        known.shape = source.shape.clone();
        Ok(Followed {
            verdict,
            unlogged,
            suspicion,
            has_lost_cascades: false,
        })
    }

    async fn publish(&mut self, source: &Table) -> Result<bool> {
        if source.is_published() || self.published.contains(&source.shape.oid) {
            return Ok(false);
        }
        self.slot.publish(&mut self.connection, source).await?;
        Ok(self.published.insert(source.shape.oid))
    }

    async fn raise_barrier(&mut self) -> Result<u64> {
        Ok(Barrier::raise(&mut self.connection).await?.0)
    }

    async fn horizon(&mut self) -> Result<u64> {
        Ok(Barrier::horizon(&mut self.connection).await?.0)
    }

    async fn blockers(&mut self, barrier: u64) -> Result<String> {
        Barrier(barrier).blockers(&mut self.connection).await
    }

    async fn is_visible(&mut self) -> Result<bool> {
        pg::await_visible(&mut self.connection, &mut self.unseen).await
    }

    fn tracked_bytes(source: &Table) -> usize {
        json_bytes(&source.shape)
    }

    fn track(&self, source: &Table) -> Tracked {
        Tracked {
            shape: source.shape.clone(),
            former: None,
            new_partitions: None,
            snapshot: None,
            upgraded: self.slot.upgraded(),
        }
    }

    async fn copy(
        &mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &mut Tracked,
    ) -> Result<Box<dyn TableCopy>> {
        let selection = || Selection::Postgres((&source).into());
        if let Some(copy) = self.divider.start(&source, selection, &plan).await? {
            return Ok(copy);
        }
        let mut copy = pg::TableCopy::open(&self.address, (&source).into(), plan).await?;
        tracking.snapshot = copy.snapshot.take();
        Ok(Box::new(copy))
    }

    async fn is_awaited(&mut self, tracking: &Tracked) -> Result<bool> {
        pg::is_awaited(&mut self.connection, &tracking.shape).await
    }
}

impl Tracking for Tracked {
    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn unrepresentable_rows(&self, positions: &BTreeSet<usize>) -> Option<String> {
        self.shape.unrepresentable_rows(positions)
    }

    fn advance(&mut self, next: Lsn, is_settled: bool) {
        self.former.take_if(|former| former.until <= next);
        self.new_partitions.take_if(|new| new.until <= next);
        self.snapshot.take_if(|_| is_settled);
    }

    fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    fn rest(&mut self) -> bool {
        self.former.is_none() && self.new_partitions.is_none() && self.snapshot.is_none()
    }
}
