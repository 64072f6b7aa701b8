//! A database as a source: each table is copied while one replication stream keeps all of them current.
//!
//! The loop is [`tidegate_capture::mirror`].
//!
//! - `postgres` and `mysql` are its databases, and `adapt` gives their tables the keys of the targets.
//! - `session` is its target: `target` alters the tables, and `corrections` compares them with their source.
//! - `divided` has the workers of a cluster read the key ranges of a copy.
//! - `merged` keeps several source tables in one target.
//! - `transform` applies the query of a table entry, to files that `events` reads and writes.
//! - `filter` is its `filter`, and reads the values that the log lacks of a row that enters it.
//! - `background` adds polls and scheduled comparisons, which use `reader`.
//! - `rds` signs the tokens of IAM authentication.

mod adapt;
mod background;
mod corrections;
mod divided;
pub(crate) mod events;
mod filter;
mod merged;
pub(crate) mod mysql;
pub(crate) mod postgres;
mod rds;
mod reader;
mod release;
mod session;
pub(crate) mod target;
mod transform;

use tidegate_capture::mirror::{self, Database, SourceTable, member_name, split_member};
use tidegate_capture::{Address, Dialect};
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_rpc::v1;

pub(crate) use corrections::{Corrector, Stored, row_filter};
pub use divided::read_range;
pub(crate) use filter::RowFilter;
pub(crate) use merged::{MemberEvents, Members};
pub(crate) use rds::RdsTokens;
pub(crate) use reader::{Clock, Reader, Relation};
pub(crate) use release::Release;
pub(crate) use transform::Transform;

use self::adapt::Adapt;
use self::background::Background;
use self::mysql::Mysql;
use self::postgres::Postgres;
use crate::checkpoint::Checkpoint;
use crate::discover::Inventory;
use crate::history;
use crate::host::Host;
use crate::session::Session;
use crate::spec::{DatabaseSpec, PipelineSpec, invalid};
use crate::{parts, polling};

/// The target of a seek that copies tables again.
pub const RECOPY: &str = "copy";

/// About what the checkpoint holds for a mirrored table, apart from names and its source's definition.
const PROGRESS_BYTES: usize = 550;

fn no_match() -> Error {
    invalid("no entry in `tables` matches a table of the database")
        .with_hint("`match` applies to schema.table, as in public.orders or public.*; in MySQL, to database.table")
}

/// Checks that the state of the cluster has room for a mirror of all these tables.
fn check_room<D: Database>(host: &Host, spec: &PipelineSpec, sources: &[D::Table]) -> Result<()> {
    let bytes = |source: &D::Table| {
        let (name, tracked) = (source.name(), D::tracked_bytes(source));
        let targets = spec.targets(&name).into_iter();
        let sizes = targets.map(|own| tracked + PROGRESS_BYTES + own.name.len() + 2 * name.len());
        sizes.sum::<usize>()
    };
    let (state, bytes) = (host.sink.local_state(), sources.iter().map(bytes).sum());
    parts::check_room(&state, Some(spec.name()), bytes)
}

/// Mirrors the database until the run is stopped or, in a single run, has caught up.
pub(crate) async fn run(session: &mut Session, source: &DatabaseSpec) -> Result<()> {
    let address = source.address()?;
    let outcome = Box::pin(run_at(session, address.clone())).await;
    address.wait_for_sessions().await;
    outcome
}

async fn run_at(session: &mut Session, address: Address) -> Result<()> {
    let name = session.spec.name().to_owned();
    let has_log = session
        .checkpoint
        .postgres
        .position
        .or(session.checkpoint.mysql.position)
        .is_some();
    if !has_log && session.spec.polls() {
        postgres::remove_unused_slot(session, &address).await?;
    }
    let mut background = Background::open(session, &address).await?;
    let is_complete = !has_log && Box::pin(background.run_without_log(session)).await?;
    let outcome = match address.dialect {
        _ if is_complete => Ok(()),
        Dialect::Postgres => {
            Box::pin(mirror::run::<Postgres>(session, address, &mut background)).await
        }
        Dialect::Mysql => Box::pin(mirror::run::<Mysql>(session, address, &mut background)).await,
    };
    background.close().await;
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
    let checkpoint = Checkpoint::of(&record.unwrap_or_default())?;
    let spec = &spec.clone().keeping_names(checkpoint.created_tables());
    let address = source.address()?;
    let mut inventory = Inventory::default();
    if spec.polls() {
        let mut reader = Reader::open(&address).await?;
        let catalog = reader
            .catalog(spec, |own| own.poll.is_some(), false)
            .await?;
        reader.close().await;
        for (table, (target, relation)) in catalog.relations {
            let checked = async {
                let relation = relation?;
                inventory.add(
                    &relation.layout.source,
                    relation.layout.keys(),
                    Some(relation.rows),
                );
                polling::Source::new(host, &target, relation).await
            };
            checked
                .await
                .map_err(|e| e.context(format!("table {table}")))?;
        }
        if !catalog.needs_log {
            for name in catalog
                .names
                .iter()
                .filter(|name| spec.targets(name).is_empty())
            {
                inventory.add(name, Vec::new(), None);
            }
            return Ok(inventory);
        }
    }
    match source.dialect {
        Dialect::Postgres => {
            let found = postgres::survey(&address, spec, &checkpoint.postgres).await?;
            check_room::<Postgres>(host, spec, &found.0)?;
            list(host, spec, found, inventory).await
        }
        Dialect::Mysql => {
            let found = mysql::survey(&address, spec).await?;
            check_room::<Mysql>(host, spec, &found.0)?;
            list(host, spec, found, inventory).await
        }
    }
}

/// Adds the tables that follow the log, after checking their settings, and those that are not selected.
async fn list(
    host: &Host,
    spec: &PipelineSpec,
    (selected, others): (Vec<impl SourceTable + Adapt>, Vec<String>),
    mut inventory: Inventory,
) -> Result<Inventory> {
    for table in selected {
        let layout = table.layout();
        for target in spec
            .targets(&layout.source)
            .iter()
            .filter(|own| own.poll.is_none())
        {
            let checked = async {
                Transform::of(host, target, &table.clone().adapt(target, None)?.layout()).await
            };
            checked
                .await
                .map_err(|e| e.context(format!("table {}", target.name)))?;
        }
        inventory.add(&layout.source, layout.keys(), Some(table.rows()));
    }
    for name in others.iter().filter(|name| spec.targets(name).is_empty()) {
        inventory.add(name, Vec::new(), None);
    }
    Ok(inventory)
}

/// Measures the log and each table's lag, without reading the stream.
pub(crate) async fn measure(session: &mut Session, source: &DatabaseSpec) -> Result<()> {
    let checkpoint = &mut session.checkpoint;
    // What a poll would find is not known.
    for table in checkpoint
        .tables
        .values_mut()
        .filter(|own| own.poll.is_some())
    {
        (table.lag.pending, table.lag.events) = (table.lag.pending.max(1), None);
    }
    match source.dialect {
        Dialect::Postgres if checkpoint.postgres.position.is_some() => {
            postgres::measure(&source.address()?, &mut checkpoint.postgres).await?;
            set_lags::<Postgres>(session);
        }
        Dialect::Mysql if checkpoint.mysql.position.is_some() => {
            mysql::measure(&source.address()?, &mut checkpoint.mysql).await?;
            set_lags::<Mysql>(session);
        }
        Dialect::Postgres | Dialect::Mysql => {}
    }
    Ok(())
}

fn set_lags<D: Database<Target = Session>>(session: &mut Session) {
    let capture = D::capture(session);
    let copied = capture.tables.iter().filter(|(_, own)| !own.is_copying());
    let lags =
        copied.map(|(name, own)| (name.clone(), D::distance(own.next, D::end(&capture.log))));
    let mut lags = Vec::from_iter(lags);
    // A merged table has the lag of its slowest member.
    lags.sort_by_key(|(_, pending)| *pending);
    for (name, pending) in lags {
        if let Some(table) = session.checkpoint.tables.get_mut(split_member(&name).0) {
            (table.lag.pending, table.lag.events) = (pending, None);
        }
    }
    let capture = D::capture_mut(session);
    let pending = D::distance(capture.position.unwrap_or_default(), D::end(&capture.log));
    if let Some(lag) = &mut capture.idle_lag {
        (lag.pending, lag.events) = (pending, None);
    }
}

/// Marks one table or one source to be copied again, or all of them together with the stream. The request's `topic`
/// is the source.
pub(crate) fn recopy(
    session: &mut Session,
    request: &v1::SeekPipelineRequest,
    by: Option<&str>,
) -> Result<Vec<v1::PipelineMove>> {
    let (name, table, source) = (
        &request.name,
        request.table.as_ref(),
        request.topic.as_ref(),
    );
    if request.to != RECOPY || request.partition.is_some() {
        let message = format!("pipeline {name}: a database source has no positions to move");
        return Err(Error::new(Code::Unsupported, message).with_hint(format!(
            "to copy its tables again, run `tidegate pipeline recopy {name}`"
        )));
    }
    let (state, checkpoint) = (session.host.sink.local_state(), &mut session.checkpoint);
    let (is_all, mut moves) = (table.is_none() && source.is_none(), Vec::new());
    for (own, progress) in checkpoint.tables.iter_mut() {
        if table.is_some_and(|table| table != own)
            || source.is_some_and(|source| !progress.sources.contains(source))
        {
            continue;
        }
        (progress.poll, progress.verification) = (None, None);
        let member = source.filter(|_| progress.merged.is_some());
        let mirror = member.map_or_else(|| own.clone(), |source| member_name(own, source));
        checkpoint.postgres.reset(Some(&mirror));
        checkpoint.mysql.reset(Some(&mirror));
        if let Some((stream, (_, stored))) = progress
            .merged
            .as_mut()
            .filter(|_| is_all)
            .zip(state.table_named(own))
        {
            *stream = stored.next_version().0.cast_signed();
        }
        let count = progress.merged.map_or(1, |_| usize::MAX);
        let sources = progress
            .sources
            .iter()
            .filter(|own| source.is_none_or(|source| source == *own));
        moves.extend(sources.take(count).map(|source| v1::PipelineMove {
            table: Some(own.clone()),
            topic: source.clone(),
            ..v1::PipelineMove::default()
        }));
    }
    if is_all {
        // A new stream may have other positions.
        checkpoint.completed = None;
        checkpoint.postgres.reset(None);
        checkpoint.mysql.reset(None);
    } else if moves.is_empty() {
        let source = source.map(|own| format!("with source {own}"));
        let wanted = Vec::from_iter(table.cloned().into_iter().chain(source)).join(" ");
        let message = format!("pipeline {name}: it has no table {wanted}");
        return Err(Error::new(Code::NotFound, message));
    }
    let of_source = source.map(|own| format!(" of {own}")).unwrap_or_default();
    let (now_ms, message) = (
        session.host.now_ms(),
        format!("a new copy{of_source} was requested"),
    );
    session.note(PipelineEvent {
        table: table.cloned(),
        ..history::requested(now_ms, PipelineEventKind::Seek, &message, by)
    });
    Ok(moves)
}
