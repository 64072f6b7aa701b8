//! What tickets ask for, as rows: the one way of all services to read.

use futures::future::BoxFuture;
use tidegate_apply::erasure::ErasedKeys;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_query::{ChangesStart, FeedBounds, ReadOptions, Rows};
use tidegate_rpc::flight::{ChangesTicket, ReadTicket, RejectsTicket, StreamTicket, Ticket};

use crate::reader::description::resolved_spec;
use crate::reader::{Reader, require_version};

/// Rows, and the version that they reach where a stream reader asked.
#[derive(Debug)]
pub struct Opened {
    /// The rows.
    pub rows: Rows,
    /// For a stream: where it ends, if there was anything to read.
    pub until: Option<Option<TableVersion>>,
}

/// Opens what a ticket asks for.
///
/// # Errors
/// What refuses the request; failures of reading come with the rows.
pub fn open(reader: &Reader, ticket: Ticket) -> BoxFuture<'_, Result<Opened>> {
    Box::pin(async move {
        let rows = match ticket {
            Ticket::Read(ticket) => read(reader, ticket).await?,
            Ticket::Changes(ticket) => changes(reader, &ticket).await?,
            Ticket::Rejects(ticket) => rejects(reader, &ticket).await?,
            Ticket::Stream(ticket) => return stream(reader, &ticket).await,
        };
        Ok(Opened { rows, until: None })
    })
}

/// The ticket with the version that it asks for now, so that later reads of it give the same rows.
///
/// # Errors
/// What refuses the request.
pub async fn pinned(reader: &Reader, ticket: ReadTicket) -> Result<ReadTicket> {
    let version = version_of(reader, &ticket).await?;
    let version = match version {
        Some(version) => version,
        None => reader.scan(&ticket.table, None).await?.snapshot.version,
    };
    Ok(ReadTicket {
        version: Some(tidegate_rpc::batch::version_message(version)),
        timestamp_ms: None,
        ..ticket
    })
}

/// The hashes of a table's erased keys, as rows for [`ErasedKeys::add`].
///
/// # Errors
/// `TABLE_NOT_FOUND`, or a storage failure.
pub async fn erased_keys(reader: &Reader, table: &str) -> Result<Rows> {
    let snapshot = reader.readable_snapshot(table, None).await?;
    let rows = ErasedKeys::read(&reader.root(table)?, &snapshot).await?;
    Ok(Rows::new(rows.schema(), futures::stream::iter([Ok(rows)])))
}

async fn read(reader: &Reader, ticket: ReadTicket) -> Result<Rows> {
    let table = ticket.table.clone();
    check_min_version(reader, &ticket).await?;
    let version = version_of(reader, &ticket).await?;
    let scan = reader.scan(&table, version).await?;
    let order_by = match ticket.order {
        true => Some(resolved_spec(&table, &scan.snapshot)?.spec.order_columns()),
        false => None,
    };
    let options = ReadOptions {
        columns: ticket.columns,
        filter: ticket.filter,
        order_by,
        limit: ticket.limit,
        memory: reader.memory.clone(),
    };
    tidegate_query::read_scan(&scan, &options, None).map_err(|e| named(&table, e))
}

async fn check_min_version(reader: &Reader, ticket: &ReadTicket) -> Result<()> {
    let Some(least) = ticket.min_version.filter(|least| *least > 0) else {
        return Ok(());
    };
    let latest = reader.scan(&ticket.table, None).await?.snapshot.version;
    require_version(&ticket.table, latest, least)
}

async fn version_of(reader: &Reader, ticket: &ReadTicket) -> Result<Option<TableVersion>> {
    match (ticket.version, ticket.timestamp_ms) {
        (Some(_), Some(_)) => {
            let message = "specify a version or a timestamp, not both";
            Err(Error::new(Code::InvalidVersion, message))
        }
        (Some(version), None) => Ok(Some(version_from("version", version)?)),
        (None, Some(time)) => {
            let version = reader.log(&ticket.table)?.version_at(time).await;
            Ok(Some(version.map_err(|e| named(&ticket.table, e))?))
        }
        (None, None) => Ok(None),
    }
}

async fn changes(reader: &Reader, ticket: &ChangesTicket) -> Result<Rows> {
    let bounds = FeedBounds {
        start_version: ticket.from_version,
        start_timestamp_ms: ticket.from_timestamp_ms,
        end_version: ticket.to_version,
        end_timestamp_ms: ticket.to_timestamp_ms,
        allow_out_of_range: ticket.allow_out_of_range,
    };
    reader.check(&ticket.table).await?;
    let rows = tidegate_query::changes(&reader.log(&ticket.table)?, &bounds).await;
    rows.map_err(|e| named(&ticket.table, e))
}

async fn stream(reader: &Reader, ticket: &StreamTicket) -> Result<Opened> {
    let has_start = ticket.from_version.is_some() || ticket.from_timestamp_ms.is_some();
    let start = match ticket.after {
        Some(after) => ChangesStart::After(version_from("after", after)?),
        None if has_start => ChangesStart::From(FeedBounds {
            start_version: ticket.from_version,
            start_timestamp_ms: ticket.from_timestamp_ms,
            ..FeedBounds::default()
        }),
        None => ChangesStart::Table,
    };
    reader.check(&ticket.table).await?;
    let log = reader.log(&ticket.table)?;
    let changes = tidegate_query::stream_changes(&log, start, ticket.waits).await;
    let changes = changes.map_err(|e| named(&ticket.table, e))?;
    Ok(Opened {
        rows: changes.rows,
        until: Some(changes.until),
    })
}

async fn rejects(reader: &Reader, ticket: &RejectsTicket) -> Result<Rows> {
    reader.check(&ticket.table).await?;
    let rows = tidegate_query::rejects(&reader.log(&ticket.table)?).await;
    let rows = rows.map_err(|e| named(&ticket.table, e))?;
    Ok(rows.limited(ticket.limit))
}

/// A version from a message.
///
/// # Errors
/// `INVALID_VERSION` if it is negative.
pub fn version_from(what: &str, version: i64) -> Result<TableVersion> {
    u64::try_from(version).map(TableVersion).map_err(|_| {
        let message = format!("{what}: expected a version number of 0 or more, found {version}");
        Error::new(Code::InvalidVersion, message)
    })
}

fn named(table: &str, error: Error) -> Error {
    error.context(format!("table {table}"))
}
