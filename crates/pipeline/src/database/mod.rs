//! A database as a source: each table is copied while one replication stream keeps all of them current.
//!
//! It does not use the driver in `log`, whose tables start at an offset. Here they start with a copy, which also
//! repairs whatever the stream cannot explain.
//!
//! - `driver` is the loop, and `batch` commits one spool together with the chunks that are ready.
//! - `catalog` follows the source's tables and their DDL, and `target` alters the target tables.
//! - `copies` starts and runs copies, and `state` is the progress in the checkpoint.
//! - `source` is what these need from a database, and `postgres` and `mysql` supply it.

mod batch;
mod catalog;
mod copies;
mod driver;
mod export;
pub(crate) mod mysql;
pub(crate) mod postgres;
mod release;
mod source;
mod state;
pub(crate) mod target;

use tidegate_capture::Dialect;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_rpc::v1;

pub use export::{Database, Export};
pub(crate) use release::Release;

use self::mysql::Mysql;
use self::postgres::Postgres;
use self::source::SourceTable;
use crate::checkpoint::Checkpoint;
use crate::discover::Inventory;
use crate::history;
use crate::host::Host;
use crate::session::Session;
use crate::spec::{DatabaseSpec, PipelineSpec, invalid};

/// The target of a seek that copies tables again.
pub const RECOPY: &str = "copy";

fn no_match() -> Error {
    invalid("no entry in `tables` matches a table of the database")
        .with_hint("`match` applies to schema.table, as in public.orders or public.*; in MySQL, to database.table")
}

/// Mirrors the database until the run is stopped or, in a single run, has caught up.
pub(crate) async fn run(session: &mut Session, source: &DatabaseSpec) -> Result<()> {
    let (name, address) = (session.spec.name().to_owned(), source.address()?);
    let outcome = match source.dialect {
        Dialect::Postgres => Box::pin(driver::run::<Postgres>(session, address)).await,
        Dialect::Mysql => Box::pin(driver::run::<Mysql>(session, address)).await,
    };
    outcome.map_err(|error| match error.code() {
        Code::Expired | Code::SourceReset => error.with_hint(format!(
            "run `tidegate pipeline recopy {name}` to copy all tables again"
        )),
        _ => error,
    })
}

/// Checks the database, and lists its tables.
pub(crate) async fn inventory(
    host: &Host,
    spec: &PipelineSpec,
    source: &DatabaseSpec,
) -> Result<Inventory> {
    let record = host.sink.state().await?.pipelines.get(spec.name()).cloned();
    let checkpoint = Checkpoint::parse(&record.unwrap_or_default().checkpoint)?;
    let address = source.address()?;
    Ok(match source.dialect {
        Dialect::Postgres => listed(postgres::survey(&address, spec, &checkpoint.postgres).await?),
        Dialect::Mysql => listed(mysql::survey(&address, spec).await?),
    })
}

fn listed((selected, others): (Vec<impl SourceTable>, Vec<String>)) -> Inventory {
    let mut inventory = Inventory::default();
    for table in selected {
        let layout = table.layout();
        inventory.add(&layout.source, layout.keys(), Some(table.rows()));
    }
    for name in others {
        inventory.add(&name, Vec::new(), None);
    }
    inventory
}

/// Measures the log and each table's lag, without reading the stream.
pub(crate) async fn measure(session: &mut Session, source: &DatabaseSpec) -> Result<()> {
    let checkpoint = &mut session.checkpoint;
    match source.dialect {
        Dialect::Postgres if checkpoint.postgres.position.is_some() => {
            postgres::measure(&source.address()?, &mut checkpoint.postgres).await?;
            set_lags::<Postgres>(checkpoint);
        }
        Dialect::Mysql if checkpoint.mysql.position.is_some() => {
            mysql::measure(&source.address()?, &mut checkpoint.mysql).await?;
            set_lags::<Mysql>(checkpoint);
        }
        Dialect::Postgres | Dialect::Mysql => {}
    }
    Ok(())
}

fn set_lags<D: source::Database>(checkpoint: &mut Checkpoint) {
    let capture = D::capture(checkpoint);
    let copied = capture.tables.iter().filter(|(_, own)| own.copy.is_none());
    let lags = copied.map(|(name, own)| (name.clone(), D::end(&capture.log).since(own.next)));
    for (name, pending) in Vec::from_iter(lags) {
        if let Some(table) = checkpoint.tables.get_mut(&name) {
            (table.lag.pending, table.lag.events) = (pending, None);
        }
    }
}

/// Marks one table to be copied again, or all of them together with the stream.
pub(crate) fn recopy(
    session: &mut Session,
    request: &v1::SeekPipelineRequest,
    by: Option<&str>,
) -> Result<Vec<v1::PipelineMove>> {
    let name = &request.name;
    if request.to != RECOPY || request.topic.is_some() || request.partition.is_some() {
        let message = format!("pipeline {name}: a database source has no positions to move");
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
    if let Some(table) = request.table.as_ref().filter(|_| moves.is_empty()) {
        let message = format!("pipeline {name}: it has no table {table}");
        return Err(Error::new(Code::NotFound, message));
    }
    session.checkpoint.postgres.reset(request.table.as_ref());
    session.checkpoint.mysql.reset(request.table.as_ref());
    let (now_ms, message) = (session.host.now_ms(), "a new copy was requested");
    session.note(PipelineEvent {
        table: request.table.clone(),
        ..history::requested(now_ms, PipelineEventKind::Seek, message, by)
    });
    Ok(moves)
}
