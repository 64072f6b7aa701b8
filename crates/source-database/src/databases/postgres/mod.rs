//! PostgreSQL for the driver: a replication slot, publications, and DDL that only the catalog shows.

mod catalog;
mod checks;
mod copy;
mod log;
mod notices;

pub(crate) mod warnings;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use tidegate_capture::mirror::Connector;
use tidegate_capture::{Address, Lsn, PROMPT_SILENCE_MAX};
use tidegate_change::{Result, Warning, WarningCode};
use tidegate_postgres::{
    self as pg, Connection, Descriptions, Relations, Slot, Spool, Stream, Table,
};
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;

pub(crate) use self::checks::survey;

use self::checks::{check, check_again};
use super::changed_url;
use super::divided::Divider;
use crate::mirrors::MirrorSession;
use crate::progress::HasDatabase;
use crate::progress::postgres::{Capture, Log, Tracked};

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
    if session
        .checkpoint
        .database()
        .postgres
        .log
        .slot
        .name
        .is_empty()
    {
        return Ok(());
    }
    let mut connection = Connection::open(address).await?;
    let left_behind = remove_earlier_slot(session, address, &mut connection).await?;
    connection.close().await;
    if let Some(warning) = left_behind {
        session.warn(None, warning).await?;
    }
    session.checkpoint.database_mut().postgres = Capture::default();
    Ok(())
}

/// Removes the slot from before a new copy. If it belongs to another database, it stays, and this returns a warning.
async fn remove_earlier_slot(
    session: &Session,
    address: &Address,
    connection: &mut Connection,
) -> Result<Option<Warning>> {
    let slot = &session.checkpoint.database().postgres.log.slot;
    if slot.name.is_empty() {
        return Ok(None);
    }
    let mut other = slot.other_database(connection).await?;
    if other.is_none() {
        if !slot.exists(connection).await? {
            other = changed_url::earlier_address(&session.checkpoint, address);
        }
        // A restored database has the publications without the slot.
        slot.remove(connection).await?;
    }
    Ok(other.map(|other| {
        let message = format!(
            "the mirror now copies {address}, and has not dropped replication slot {} of database {other}; if it still exists, it retains WAL until you run there: {}",
            slot.name,
            slot.removal()
        );
        Warning::new(WarningCode::SlotLeftBehind, message)
    }))
}

/// Checks the database, and creates the slot. Nothing is created unless every table can be mirrored.
async fn create_slot(
    session: &mut Session,
    address: &Address,
    connection: &mut Connection,
) -> Result<()> {
    let lake_copy = session.host.owner_file().claim().await?.require_own()?;
    let left_behind = remove_earlier_slot(session, address, connection).await?;
    if session.checkpoint.database().postgres.log.is_dropped {
        let warnings = &mut session.checkpoint.warnings;
        warnings.withdraw_if(|warning| warning.is(WarningCode::SlotLeftBehind));
    }
    let slot = &mut session.checkpoint.database_mut().postgres.log.slot;
    slot.lake_copy = lake_copy;
    let (preflight, tables, _) = check((address, connection), &session.spec, slot, true).await?;
    if tables.is_empty() {
        return Err(match slot.shared_publication() {
            Some(name) => super::no_match().context(format!("publication {name}")),
            None => super::no_match(),
        });
    }
    super::check_room::<Postgres>(&session.host, &session.spec, &tables)?;
    let targets = Vec::from_iter(
        tables
            .into_iter()
            .flat_map(|table| session.spec.targets(&table.shape.source())),
    );
    session.require_registered(&targets).await?;
    if let Some(warning) = left_behind {
        session.warn(None, warning).await?;
    }
    changed_url::remember(&mut session.checkpoint, address);
    let capture = &mut session.checkpoint.database_mut().postgres;
    if capture.log.slot.name.is_empty()
        || capture.log.slot.other_database(connection).await?.is_some()
    {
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
    let capture = &mut session.checkpoint.database_mut().postgres;
    capture.restart();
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
    let limits = super::spool_limits(&session.spec);
    Stream::start(
        replication,
        &capture.log.slot,
        position,
        directory.to_owned(),
        limits,
    )
    .await
}

impl Connector for Postgres {
    type Target = MirrorSession;
    type Address = Address;
    type Log = Log;
    type Tracking = Tracked;
    type Table = Table;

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
            changed_url::remember(&mut session.checkpoint, &address);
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

    fn close(mut self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            self.connection.close().await;
            self.stream.close().await
        })
    }

    fn is_usable(&mut self) -> BoxFuture<'_, bool> {
        Box::pin(self.connection.is_usable())
    }
}
