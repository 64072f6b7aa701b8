//! A PostgreSQL database as a source: each table is copied while one replication stream keeps all of them current.
//!
//! It does not use the driver in `log`, whose tables start at an offset. Here they start with a copy, which also
//! repairs whatever the stream cannot explain.
//!
//! - `driver` is the loop, and `batch` commits one spool together with the chunks that are ready.
//! - `catalog` follows the source's tables and their DDL, and `target` alters the target tables.
//! - `copies` starts and runs copies.
//! - `state` is the progress in the checkpoint, and `export` reads tables for a comparison.

mod batch;
mod catalog;
mod copies;
mod driver;
mod export;
mod state;
mod target;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind, PipelineRecord};
use tidegate_postgres::{Connection, Preflight, Problem, Slot, Table, table_problems};
use tidegate_rpc::v1;

pub(crate) use driver::run;
pub use export::{Database, Export};
pub(crate) use state::Capture;

use crate::checkpoint::Checkpoint;
use crate::discover::Inventory;
use crate::host::Host;
use crate::session::Session;
use crate::spec::{PipelineSpec, PostgresSpec, Source, invalid};
use crate::{history, local};

/// The target of a seek that copies tables again.
pub const RECOPY: &str = "copy";

/// The tables that the pipeline file selects, and the names of the others.
async fn select(
    connection: &mut Connection,
    spec: &PipelineSpec,
    slot: &Slot,
) -> Result<(Vec<Table>, Vec<String>)> {
    let (mut oids, mut others) = (Vec::new(), Vec::new());
    for (oid, name) in tidegate_postgres::list(connection).await? {
        match spec.targets(&name).is_empty() {
            true => others.push(name),
            false => oids.push(oid),
        }
    }
    let tables = tidegate_postgres::describe(connection, slot, &oids).await?;
    Ok((tables, others))
}

/// Fails with every problem of the server and the tables.
fn check(preflight: &Preflight, capture: &Capture, tables: &[Table]) -> Result<()> {
    let mut problems = preflight.problems(capture.position.is_none());
    let tables = tables.iter().filter(|table| table.is_logged());
    problems.extend(tables.flat_map(table_problems));
    Problem::check(&problems)
}

fn no_match() -> Error {
    invalid("no entry in `tables` matches a table of the database")
        .with_hint("`match` applies to schema.table, as in public.orders or public.*")
}

pub(crate) async fn inventory(
    host: &Host,
    spec: &PipelineSpec,
    source: &PostgresSpec,
) -> Result<Inventory> {
    let record = host.sink.state().await?.pipelines.get(spec.name()).cloned();
    let capture = Checkpoint::parse(&record.unwrap_or_default().checkpoint)?.postgres;
    let mut connection = Connection::open(&source.address()?).await?;
    let preflight = Preflight::read(&mut connection).await?;
    let (tables, others) = select(&mut connection, spec, &capture.slot).await?;
    connection.close().await;
    check(&preflight, &capture, &tables)?;
    let mut inventory = Inventory::default();
    for table in tables.iter().filter(|table| table.is_logged()) {
        inventory.add(&table.shape.source(), table.shape.keys(), Some(table.rows));
    }
    for name in others {
        inventory.add(&name, Vec::new(), None);
    }
    Ok(inventory)
}

/// Measures the retained WAL and each table's lag, without reading the stream.
pub(crate) async fn measure(session: &mut Session, source: &PostgresSpec) -> Result<()> {
    let Checkpoint {
        postgres, tables, ..
    } = &mut session.checkpoint;
    if postgres.position.is_none() {
        return Ok(());
    }
    let mut connection = Connection::open(&source.address()?).await?;
    let checked = postgres
        .slot
        .check(&mut connection, postgres.needed())
        .await;
    connection.close().await;
    let retention = postgres.retention.insert(checked?);
    for (name, mirror) in &postgres.tables {
        if let Some(table) = tables.get_mut(name).filter(|_| mirror.copy.is_none()) {
            (table.lag.pending, table.lag.events) = (retention.end.bytes_since(mirror.next), None);
        }
    }
    Ok(())
}

/// Marks one table to be copied again, or all of them together with the slot.
pub(crate) fn recopy(
    session: &mut Session,
    request: &v1::SeekPipelineRequest,
    by: Option<&str>,
) -> Result<Vec<v1::PipelineMove>> {
    let name = &request.name;
    if request.to != RECOPY || request.topic.is_some() || request.partition.is_some() {
        let message = format!("pipeline {name}: a PostgreSQL source has no positions to move");
        return Err(Error::new(Code::Unsupported, message).with_hint(format!(
            "to copy its tables again, run `tidegate pipeline recopy {name}`"
        )));
    }
    let is_selected = |table: &String| request.table.as_ref().is_none_or(|own| own == table);
    let tables = session.checkpoint.tables.iter();
    let moves: Vec<_> = tables
        .filter(|(table, _)| is_selected(table))
        .map(|(table, progress)| v1::PipelineMove {
            table: Some(table.clone()),
            topic: progress.sources.first().cloned().unwrap_or_default(),
            ..v1::PipelineMove::default()
        })
        .collect();
    let capture = &mut session.checkpoint.postgres;
    capture.tables.retain(|table, _| !is_selected(table));
    match &request.table {
        None => capture.position = None,
        Some(table) if moves.is_empty() => {
            let message = format!("pipeline {name}: it has no table {table}");
            return Err(Error::new(Code::NotFound, message));
        }
        Some(_) => {}
    }
    let (now_ms, message) = (session.host.now_ms(), "a new copy was requested");
    session.note(PipelineEvent {
        table: request.table.clone(),
        ..history::requested(now_ms, PipelineEventKind::Seek, message, by)
    });
    Ok(moves)
}

/// The slot of a pipeline that is about to be dropped, and a connection to its database.
pub(crate) struct Release {
    slot: Slot,
    connection: Result<Connection>,
}

impl Release {
    /// None if the pipeline has no slot. Fails if a secret is missing, because the caller can supply that.
    pub(crate) async fn prepare(
        host: &Host,
        name: &str,
        record: &PipelineRecord,
    ) -> Result<Option<Self>> {
        // An unreadable checkpoint must not prevent the drop.
        let slot = Checkpoint::parse(&record.checkpoint).map(|own| own.postgres.slot);
        let Some(slot) = slot.ok().filter(|slot| !slot.name.is_empty()) else {
            return Ok(None);
        };
        let is_secret_missing =
            |e: &Error| matches!(e.code(), Code::InvalidArgument | Code::InvalidSpec);
        let source = local::spec_of(host, name, record).map(|spec| spec.source);
        let connection = match source {
            Ok(Source::Postgres(source)) => {
                async { Connection::open(&source.address()?).await }.await
            }
            _ => Err(Error::new(Code::NotFound, "its database is not known")),
        };
        match connection {
            Err(error) if host.is_embedded && is_secret_missing(&error) => {
                Err(error.context(format!(
                    "pipeline {name} was not dropped, because its replication slot must be removed"
                )))
            }
            connection => Ok(Some(Self { slot, connection })),
        }
    }

    /// Removes the slot and the publications.
    pub(crate) async fn finish(self, name: &str) -> Result<()> {
        let Self { slot, connection } = self;
        let removed = async {
            let mut connection = connection?;
            slot.remove(&mut connection).await?;
            connection.close().await;
            Ok(())
        };
        removed.await.map_err(|error: Error| {
            let context = format!(
                "pipeline {name} was dropped, but slot {} may remain and retain WAL",
                slot.name
            );
            let hint = format!("run in the database: {}", slot.removal());
            error.context(context).with_hint(hint)
        })
    }
}
