//! PostgreSQL for the driver: a replication slot, publications, and DDL that only the catalog shows.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tidegate_capture::{Address, Changes, Chunk, CopyPlan, Layout, Lsn, Problem};
use tidegate_change::{Result, Warning};
use tidegate_postgres::{
    self as pg, Anchor, Barrier, Connection, Former, Identity, Moves, NewPartitions, Preflight,
    Relations, Retention, Route, Shape, Slot, Snapshot, Spool, Stream, Table, table_problems,
    table_warnings,
};

use super::source::{Database, Distances, SourceTable, Span, TableCopy, Tracking, Verdict};
use super::state::{self, Mirror};
use crate::checkpoint::Checkpoint;
use crate::host::blocking;
use crate::run::Event;
use crate::session::Session;
use crate::spec::PipelineSpec;

pub(crate) type Capture = state::Capture<Log, Tracked>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Log {
    /// Stored before the slot is created, so that none is left behind.
    pub(crate) slot: Slot,
    anchor: Anchor,
    pub(crate) retention: Option<Retention>,
    /// The source tables that were reported because they cannot be mirrored.
    skipped: BTreeSet<u32>,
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
    /// Without a replica identity: the count of updates and deletes, until more of them were reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    modifications: Option<u64>,
}

pub(super) struct Postgres {
    address: Address,
    directory: PathBuf,
    /// For SQL queries. The stream and the copies have their own connections.
    connection: Connection,
    slot: Slot,
    stream: Stream,
    spool: Spool,
    relations: Relations,
    /// Streamed transactions that may not be visible yet.
    unseen: Vec<u32>,
    /// The tables that were published since the catalog was read.
    published: BTreeSet<u32>,
}

/// The tables that the pipeline file selects, and the names of the others.
pub(crate) async fn select(
    connection: &mut Connection,
    spec: &PipelineSpec,
    slot: &Slot,
) -> Result<(Vec<Table>, Vec<String>)> {
    let (mut oids, mut others) = (Vec::new(), Vec::new());
    for (oid, name) in pg::list(connection).await? {
        match !spec.follows_log(&name) {
            true => others.push(name),
            false => oids.push(oid),
        }
    }
    let tables = pg::describe(connection, slot, &oids).await?;
    Ok((tables, others))
}

/// Fails with every problem of the server and the tables.
fn check(preflight: &Preflight, capture: &Capture, tables: &[Table]) -> Result<()> {
    let mut problems = preflight.problems(capture.position.is_none());
    let tables = tables.iter().filter(|table| table.is_logged());
    problems.extend(tables.flat_map(table_problems));
    Problem::check(&problems)
}

/// Runs all checks. Returns the selected tables, and the names of the others.
pub(super) async fn survey(
    address: &Address,
    spec: &PipelineSpec,
    capture: &Capture,
) -> Result<(Vec<Table>, Vec<String>)> {
    let mut connection = Connection::open(address).await?;
    let preflight = Preflight::read(&mut connection).await?;
    let (mut tables, others) = select(&mut connection, spec, &capture.log.slot).await?;
    connection.close().await;
    check(&preflight, capture, &tables)?;
    tables.retain(Table::is_logged);
    Ok((tables, others))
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
async fn create_slot(session: &mut Session, connection: &mut Connection) -> Result<()> {
    let capture = &mut session.checkpoint.postgres;
    if !capture.log.slot.name.is_empty() {
        capture.log.slot.remove(connection).await?;
    }
    let preflight = Preflight::read(connection).await?;
    let (tables, _) = select(connection, &session.spec, &capture.log.slot).await?;
    check(&preflight, capture, &tables)?;
    if tables.is_empty() {
        return Err(super::no_match());
    }
    if capture.log.slot.name.is_empty() {
        let unique = session.host.sink.options().random.next_u64() as u32;
        capture.log.slot = Slot::new(session.spec.name(), unique);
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
    let complete = match (&mirror.copy, &mirror.source.snapshot) {
        (Some(_), _) => None,
        // An exact copy has every value.
        (None, Some(_)) => Some(Lsn::default()),
        (None, None) => Some(mirror.complete),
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

    fn capture(checkpoint: &Checkpoint) -> &Capture {
        &checkpoint.postgres
    }

    fn capture_mut(checkpoint: &mut Checkpoint) -> &mut Capture {
        &mut checkpoint.postgres
    }

    async fn open(session: &mut Session, address: Address, directory: &Path) -> Result<Self> {
        let stop = session.options.stop.clone();
        let mut connection = stop.guard(Connection::open(&address)).await?;
        match session.checkpoint.postgres.position {
            None => create_slot(session, &mut connection).await?,
            Some(_) => Problem::check(&Preflight::read(&mut connection).await?.problems(false))?,
        }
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
            address,
            directory: directory.to_owned(),
            connection,
            slot: session.checkpoint.postgres.log.slot.clone(),
            stream,
            spool: Spool::default(),
            relations: Relations::default(),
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

    async fn record(&mut self, session: &mut Session, has_waiting_copies: bool) -> Result<()> {
        session.checkpoint.postgres.log.anchor.advance(&self.spool);
        match has_waiting_copies {
            true => self.unseen.extend(self.spool.xids()),
            false => self.unseen.clear(),
        }
        Ok(())
    }

    async fn translate(
        &mut self,
        mirrors: Vec<Mirror<Tracked>>,
    ) -> Result<Vec<(Changes, Option<Moves>)>> {
        let (mut spool, directory) = (std::mem::take(&mut self.spool), self.directory.clone());
        let mut relations = std::mem::take(&mut self.relations);
        let (relations, changes) = blocking(move || {
            let routes = mirrors.into_iter().map(route).collect();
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
        let (tables, _) = select(connection, &session.spec, &self.slot).await?;
        let (tables, skipped): (Vec<_>, Vec<_>) = tables.into_iter().partition(Table::is_logged);
        let oids: Vec<u32> = tables.iter().map(|table| table.shape.oid).collect();
        self.slot.unpublish_others(connection, &oids).await?;
        self.published.clear();
        let oids = skipped.iter().map(|table| table.shape.oid).collect();
        let reported = std::mem::replace(&mut capture.log.skipped, oids);
        let new = skipped.iter().filter(|t| !reported.contains(&t.shape.oid));
        for warning in Vec::from_iter(new.flat_map(table_warnings)) {
            session.warn(None, warning).await?;
        }
        Ok(tables)
    }

    async fn follow(
        &mut self,
        mirror: &mut Mirror<Tracked>,
        source: &Table,
    ) -> Result<(Verdict, Option<Warning>)> {
        let known = &mut mirror.source;
        let partitions = source.shape.partitions_since(&known.shape);
        if !partitions.is_empty() {
            let new = known.new_partitions.get_or_insert_default();
            if !new
                .admit(&mut self.connection, &known.shape, &partitions)
                .await?
            {
                let reason = "a new partition was truncated, or attached with rows";
                return Ok((Verdict::Recopy(reason.to_owned()), None));
            }
        }
        let verdict = match pg::compare(&known.shape, known.former.as_ref(), source) {
            pg::Verdict::Same => Verdict::Same,
            pg::Verdict::Recopy(reason) => Verdict::Recopy(reason),
            pg::Verdict::Alter {
                renames,
                fills,
                former,
            } => {
                known.former.insert(former).until = self.mark().await?;
                Verdict::Alter { renames, fills }
            }
        };
        known.shape = source.shape.clone();
        // The statistics start from zero after a crash.
        known.modifications = known.modifications.min(Some(source.modifications));
        let exceeded = known
            .modifications
            .take_if(|count| *count < source.modifications);
        let warning = exceeded.map(|_| {
            let message = format!(
                "rows of the source were updated or deleted, which is not mirrored without a replica identity; {}",
                source.identity_fix
            );
            Warning::new("CHANGES_NOT_MIRRORED", message)
        });
        Ok((verdict, warning))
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

    fn track(&self, source: &Table) -> Tracked {
        Tracked {
            shape: source.shape.clone(),
            former: None,
            new_partitions: None,
            snapshot: None,
            modifications: source.identity_fix().map(|_| source.modifications),
        }
    }

    async fn copy(
        &mut self,
        source: Table,
        plan: CopyPlan,
        tracking: &mut Tracked,
    ) -> Result<Box<dyn TableCopy>> {
        let mut copy = pg::TableCopy::open(&self.address, source, plan).await?;
        tracking.snapshot = copy.snapshot.take();
        Ok(Box::new(copy))
    }

    async fn is_awaited(&mut self, tracking: &Tracked) -> Result<bool> {
        pg::is_awaited(&mut self.connection, &tracking.shape).await
    }
}

impl SourceTable for Table {
    fn layout(&self) -> Layout {
        self.shape.layout()
    }

    fn rows(&self) -> u64 {
        self.rows
    }

    fn has_shape_of(&self, other: &Self) -> bool {
        self.shape == other.shape
    }

    fn problems(&self) -> Vec<Problem> {
        table_problems(self)
    }

    fn warnings(&self) -> Vec<Warning> {
        table_warnings(self)
    }

    fn has_ordered_key(&self) -> bool {
        self.has_indexed_key()
    }

    fn is_published(&self) -> bool {
        Self::is_published(self)
    }

    fn identity_fix(&self) -> Option<&str> {
        (self.shape.identity == Identity::None).then_some(&self.identity_fix)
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
}

#[async_trait]
impl TableCopy for pg::TableCopy {
    async fn next_chunk(&mut self) -> Result<Chunk> {
        Self::next_chunk(self).await
    }

    async fn close(self: Box<Self>) {
        Self::close(*self).await;
    }
}
