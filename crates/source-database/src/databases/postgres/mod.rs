//! PostgreSQL for the driver: a replication slot, publications, and DDL that only the catalog shows.

mod checks;
mod notices;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use tidegate_capture::mirror::{
    Database, Distances, Followed, Mirror, Phase, Span, TableCopy, Verdict,
};
use tidegate_capture::{Address, Changes, CopyPlan, Lsn, PROMPT_SILENCE_MAX};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_postgres::{
    self as pg, Barrier, Connection, Descriptions, Moves, Relations, Route, Slot, Spool, Stream,
    Table, table_warnings,
};
use tidegate_stream::checkpoint::parts::json_bytes;
use tidegate_stream::host::blocking;
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;

pub(crate) use self::checks::survey;

use self::checks::{check, check_again, select};
use self::notices::give_notices;
use super::divided::Divider;
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::postgres::{Capture, Log, Tracked};
use crate::rows::Selection;
use crate::spec::DatabaseSettings;

pub(crate) struct Postgres {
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
    /// What this run last reported, so that an acknowledgement holds until the next run.
    standby_warning: Option<Warning>,
}

/// Checks the slot, and notes what it retains.
pub(crate) async fn measure(address: &Address, capture: &mut Capture) -> Result<()> {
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
pub(crate) async fn remove_unused_slot(session: &mut Session, address: &Address) -> Result<()> {
    let capture = &mut session.checkpoint.database_mut().postgres;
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
    let capture = &mut session.checkpoint.database_mut().postgres;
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
    session.checkpoint.database_mut().postgres = Capture::default();
    let capture = &mut session.checkpoint.database_mut().postgres;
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
    let capture = &mut session.checkpoint.database_mut().postgres;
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

impl Database for Postgres {
    type Target = MirrorSession;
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

    fn capture(session: &MirrorSession) -> &Capture {
        &session.checkpoint.database().postgres
    }

    fn capture_mut(session: &mut MirrorSession) -> &mut Capture {
        &mut session.checkpoint.database_mut().postgres
    }

    fn open<'a>(
        session: &'a mut MirrorSession,
        address: Address,
        directory: &'a Path,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let stop = session.options.stop.clone();
            let mut connection = stop.guard(Connection::open(&address)).await?;
            match session.checkpoint.database().postgres.position {
                None => create_slot(session, &address, &mut connection).await?,
                Some(_) => {
                    let slot = &session.checkpoint.database().postgres.log.slot;
                    check_again(&mut connection, &session.spec, slot).await?;
                }
            }
            connection.silence_max = PROMPT_SILENCE_MAX;
            let position = session.checkpoint.database().postgres.needed();
            let opening = async {
                let connection = &mut connection;
                let mut stream =
                    open_stream(session, &address, connection, position, directory).await?;
                let log = &session.checkpoint.database().postgres.log;
                let (anchor, retention) = (log.anchor, log.retention.unwrap_or_default());
                if let Some(start) = anchor.unconfirmed(retention.confirmed) {
                    stream.close().await?;
                    pg::mark(connection).await?;
                    let earlier =
                        open_stream(session, &address, connection, start, directory).await?;
                    anchor.check(earlier).await?;
                    stream =
                        open_stream(session, &address, connection, position, directory).await?;
                }
                Ok(stream)
            };
            let stream = stop.guard(Box::pin(opening)).await?;
            Ok(Self {
                divider: Divider::new(session, &address),
                address,
                directory: directory.to_owned(),
                connection,
                slot: session.checkpoint.database().postgres.log.slot.clone(),
                stream,
                spool: Spool::default(),
                relations: Relations::default(),
                descriptions: Descriptions::default(),
                unseen: Vec::new(),
                published: BTreeSet::new(),
                standby_warning: None,
            })
        })
    }

    fn seek<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
        position: Lsn,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.stream.close().await?;
            let (address, connection) = (&self.address, &mut self.connection);
            self.stream =
                open_stream(session, address, connection, position, &self.directory).await?;
            self.relations = Relations::default();
            Ok(())
        })
    }

    fn close(mut self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.connection.close().await;
            self.stream.close().await
        })
    }

    fn is_usable(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.connection.is_usable())
    }

    fn mark(&mut self) -> BoxFuture<'_, Result<Lsn>> {
        Box::pin(pg::mark(&mut self.connection))
    }

    fn end(log: &Log) -> Lsn {
        log.retention.unwrap_or_default().end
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
            self.spool = self.stream.cut().await?;
            Ok(Span {
                start: self.spool.start,
                end: self.spool.end,
                times_ms: self.spool.times_ms(),
                has_ddl: self.spool.has_relations,
                is_full: self.spool.is_full,
            })
        })
    }

    fn touched(&self) -> Option<BTreeSet<u64>> {
        Some(self.spool.tables.iter().copied().map(u64::from).collect())
    }

    fn record<'a>(&'a mut self, session: &'a mut MirrorSession) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            session
                .checkpoint
                .database_mut()
                .postgres
                .log
                .anchor
                .advance(&self.spool);
            self.unseen.extend(self.spool.xids());
            Ok(())
        })
    }

    fn translate<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        mirrors: Vec<(Mirror<Tracked>, Option<&'a Table>)>,
    ) -> BoxFuture<'a, Result<Vec<(Changes, Option<Moves>)>>> {
        Box::pin(async move {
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
        })
    }

    fn look_up<'a>(
        &'a mut self,
        moves: Moves,
        source: &'a Table,
        changes: &'a mut Changes,
    ) -> BoxFuture<'a, Result<bool>> {
        Box::pin(moves.look_up(&mut self.connection, source, changes))
    }

    fn confirm(&self, position: Lsn) {
        self.stream.confirm(position);
    }

    fn read_tables<'a>(
        &'a mut self,
        session: &'a mut MirrorSession,
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let session = &mut session.session;
            let (connection, capture) = (
                &mut self.connection,
                &mut session.checkpoint.database_mut().postgres,
            );
            capture.log.retention = Some(self.slot.check(connection, capture.needed()).await?);
            let preflight = check_again(connection, &session.spec, &self.slot).await?;
            let warning = preflight.standby_warning();
            if warning.is_none() || warning != self.standby_warning {
                self.standby_warning.clone_from(&warning);
                super::set_warning(session, WarningCode::SynchronousStandby, warning).await?;
            }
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
            let capture = &mut session.checkpoint.database_mut().postgres;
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
        })
    }

    fn describe<'a>(
        &'a mut self,
        session: &'a MirrorSession,
        tables: &'a [&'a Table],
    ) -> BoxFuture<'a, Result<Vec<Table>>> {
        Box::pin(async move {
            let oids: Vec<u32> = tables.iter().map(|table| table.shape.oid).collect();
            let mut tables = pg::describe(&mut self.connection, &self.slot, &oids).await?;
            for table in &mut tables {
                session.spec.choose_decimals(table);
            }
            Ok(tables)
        })
    }

    fn adapt<'a>(
        session: &'a MirrorSession,
        table: &'a str,
        source: Table,
    ) -> BoxFuture<'a, Result<Table>> {
        Box::pin(super::adapt::to_table(session, table, source))
    }

    fn follow<'a>(
        &'a mut self,
        mirror: &'a mut Mirror<Tracked>,
        source: &'a Table,
    ) -> BoxFuture<'a, Result<Followed>> {
        Box::pin(async move {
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
        })
    }

    fn publish<'a>(&'a mut self, source: &'a Table) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            if source.is_published() || self.published.contains(&source.shape.oid) {
                return Ok(false);
            }
            self.slot.publish(&mut self.connection, source).await?;
            Ok(self.published.insert(source.shape.oid))
        })
    }

    fn raise_barrier(&mut self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { Ok(Barrier::raise(&mut self.connection).await?.0) })
    }

    fn horizon(&mut self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(async move { Ok(Barrier::horizon(&mut self.connection).await?.0) })
    }

    fn blockers(&mut self, barrier: u64) -> BoxFuture<'_, Result<String>> {
        Box::pin(Barrier(barrier).blockers(&mut self.connection))
    }

    fn is_visible(&mut self) -> BoxFuture<'_, Result<bool>> {
        Box::pin(pg::await_visible(&mut self.connection, &mut self.unseen))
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

    fn copy<'a>(
        &'a mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &'a mut Tracked,
    ) -> BoxFuture<'a, Result<Box<dyn TableCopy>>> {
        Box::pin(async move {
            let selection = || Selection::Postgres((&source).into());
            if let Some(copy) = self.divider.start(&source, selection, &plan).await? {
                return Ok(copy);
            }
            let mut copy = pg::TableCopy::open(&self.address, (&source).into(), plan).await?;
            tracking.snapshot = copy.snapshot.take();
            Ok(Box::new(copy))
        })
    }

    fn is_awaited<'a>(&'a mut self, tracking: &'a Tracked) -> BoxFuture<'a, Result<bool>> {
        Box::pin(pg::is_awaited(&mut self.connection, &tracking.shape))
    }
}
