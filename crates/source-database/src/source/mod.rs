//! A database behind the interface of a source.
//!
//! `origin` identifies the database, `recopy` has tables copied again, `release` removes a replication slot, and `takeover`
//! checks the existing targets.

mod origin;
mod recopy;
mod release;
mod takeover;

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use tidegate_capture::mirror::{self, Capture, Database, MirrorName, SourceTable, member_name};
use tidegate_capture::{Address, Dialect};
use tidegate_change::{Code, Error, Result};

use tidegate_privacy::identity::Followed;
use tidegate_rpc::v1;
use tidegate_stream::checkpoint::{Checkpoint, Progress, RetainedLog};
use tidegate_stream::host::Host;
use tidegate_stream::run::Failure;
use tidegate_stream::session::Session;
use tidegate_stream::source::{Cleanup, Inventory, Listing, Source, update_lag};
use tidegate_stream::spec::StreamSpec;

use self::release::Release;
use crate::databases::adapt::{Adapt, choose_columns};
use crate::databases::changed_url;
use crate::databases::check_room;
use crate::databases::mysql::{self, Mysql};
use crate::databases::postgres::{self, Postgres};
use crate::databases::recovery;
use crate::mirrors::{MirrorSession, RunOrigin};
use crate::polling::{self, Polling};
use crate::progress::activity::copy_reason;
use crate::progress::{DatabaseProgress, HasDatabase, HasDatabaseTable, read_only_checkpoint};
use crate::rows::{Evaluator, Reader, RowFilter, Transform};
use crate::spec::DatabaseSpec;
use crate::target::check_new;
use crate::verify::Schedule;

/// The target of a seek that copies tables again.
pub const RECOPY: &str = "copy";

impl Source for DatabaseSpec {
    fn progress() -> Option<Box<dyn Progress>> {
        Some(Box::<DatabaseProgress>::default())
    }

    fn run(&self, session: Session) -> BoxFuture<'_, (Session, Result<()>)> {
        Box::pin(async move {
            let mut mirror = MirrorSession::new(session);
            let outcome = run(&mut mirror, self).await;
            (mirror.session, outcome)
        })
    }

    fn discover<'a>(
        &'a self,
        host: &'a Host,
        spec: &'a StreamSpec,
    ) -> BoxFuture<'a, Result<Inventory>> {
        Box::pin(inventory(host, spec, self))
    }

    fn reach<'a>(&'a self, _: &'a Host, _: &'a StreamSpec) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            Reader::open(&self.address()?).await?.close().await;
            Ok(())
        })
    }

    fn measure<'a>(
        &'a self,
        session: &'a mut Session,
        updated: &'a mut Checkpoint,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            measure(session, self).await?;
            update_log(
                updated.database_mut(),
                session.checkpoint.database(),
                session.host.now_ms(),
            );
            Ok(())
        })
    }

    /// The only move of a database is a new copy.
    fn seek<'a>(
        &'a self,
        session: &'a mut Session,
        request: &'a v1::SeekPipelineRequest,
        by: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<v1::PipelineMove>>> {
        Box::pin(async move {
            Box::pin(resume(session)).await?;
            let mut moves = recopy::recopy(session, request, by)?;
            // Only the run needs the URL, so its variable may be unset here.
            if request.table.is_none()
                && request.topic.is_none()
                && let Some(first) = moves.first_mut()
                && let Ok(address) = self.address()
            {
                first.warning = changed_url::describe(&session.checkpoint, &address).await;
            }
            session.save().await.map(|()| moves)
        })
    }

    fn log_end<'a>(&'a self, head: &'a Checkpoint) -> BoxFuture<'a, Result<Option<i64>>> {
        Box::pin(async move {
            let reached = head.database().mysql.position.map(|position| position.0);
            let mut reader = Reader::open(&self.address()?).await?;
            let position = reader.position(false, reached).await;
            reader.close().await;
            position.map(Some)
        })
    }

    fn retained_log<'a>(
        &'a self,
        head: &'a Checkpoint,
    ) -> BoxFuture<'a, Result<Option<RetainedLog>>> {
        Box::pin(async move {
            if self.dialect != Dialect::Postgres {
                return Ok(None);
            }
            let address = self.address()?;
            let mut connection = tidegate_postgres::Connection::open(&address).await?;
            let slot = &head.database().postgres.log.slot;
            let retention = slot.retention(&mut connection).await;
            connection.close().await;
            match (retention?, changed_url::earlier_address(head, &address)) {
                (None, Some(earlier)) => {
                    let message =
                        format!("the slot is in database {earlier}, but the URL names {address}");
                    Err(Error::new(Code::NotFound, message))
                }
                (retention, _) => Ok(retention.map(|retention| RetainedLog {
                    retained_bytes: retention.retained_bytes,
                    safe_bytes: retention.safe_bytes,
                })),
            }
        })
    }

    fn release<'a>(
        host: &'a Host,
        name: &'a str,
        head: &'a Checkpoint,
        spec: Option<&'a StreamSpec>,
        force: bool,
    ) -> BoxFuture<'a, Result<Option<Cleanup>>> {
        Box::pin(async move {
            let release = Release::prepare(host, name, head, spec, force).await?;
            Ok(release.map(|release| -> Cleanup { Box::pin(release.finish()) }))
        })
    }
}

/// Reconciles a mirror with its lake. In a copy of the lake, it forgets the original's slot, and starts a new copy.
async fn resume(session: &mut Session) -> Result<()> {
    Box::pin(recovery::resume(session)).await?;
    let slot = &session.checkpoint.database().postgres.log.slot;
    if slot.name.is_empty()
        || session.host.owner_file().claim().await?.require_own()? == slot.lake_copy
    {
        return Ok(());
    }
    let request = v1::SeekPipelineRequest {
        to: RECOPY.to_owned(),
        ..v1::SeekPipelineRequest::default()
    };
    recopy::recopy(session, &request, None)?;
    session.checkpoint.database_mut().postgres.log.slot = tidegate_postgres::Slot::default();
    session.save().await
}

/// Mirrors the database until the run is stopped or, in a single run, has caught up.
async fn run(session: &mut MirrorSession, source: &DatabaseSpec) -> Result<()> {
    let address = source.address()?;
    Box::pin(resume(session)).await?;
    let outcome = Box::pin(run_at(session, address.clone())).await;
    address.wait_for_sessions().await;
    outcome
}

async fn run_at(session: &mut MirrorSession, address: Address) -> Result<()> {
    let name = session.spec.name().to_owned();
    let database = session.checkpoint.database();
    let has_log = database
        .postgres
        .position
        .or(database.mysql.position)
        .is_some();
    if !has_log && session.spec.polls() {
        postgres::remove_unused_slot(session, &address).await?;
    }
    let origin = session.options.stop.guard(origin::read(&address)).await?;
    Box::pin(require_selection(session, &address)).await?;
    session.needs_log = has_log || !session.spec.polls();
    if !session.needs_log {
        Box::pin(changed_url::restart_polls(session, &address, &origin)).await?;
        changed_url::remember(&mut session.checkpoint, &address);
    }
    session.origin = RunOrigin::new(origin.clone(), &address);
    session.set_origin(origin);
    session.recall_parked();
    for table in session.refresh().await? {
        session.checkpoint.database_mut().reset(Some(&table));
    }
    for table in session.logged_tables() {
        let progress = session.progress(&table).database_mut();
        progress.poll = None;
        progress.poll_settings = None;
    }
    session.verifications = Schedule::of(session);
    let poll_address = session.spec.polls().then(|| address.clone());
    let outcome = match address.dialect {
        Dialect::Postgres => {
            Box::pin(mirror::run::<Postgres, Polling>(
                session,
                address.clone(),
                poll_address,
            ))
            .await
        }
        Dialect::Mysql => {
            Box::pin(mirror::run::<Mysql, Polling>(
                session,
                address.clone(),
                poll_address,
            ))
            .await
        }
    };
    // A running verification holds a connection.
    session.verifications = None;
    session.evaluator.close().await;
    match outcome {
        Err(error) if matches!(error.code(), Code::Expired | Code::SourceReset) => {
            Err(changed_url::explain_gap(error, &name, &session.checkpoint, &address).await)
        }
        other => other,
    }
}

/// Fails if an edited file selects no table of the database, before any table gives up its position in the log.
async fn require_selection(session: &Session, address: &Address) -> Result<()> {
    let is_matched = |source: &str| !session.spec.matching_targets(source).is_empty();
    let written = session
        .checkpoint
        .states
        .iter()
        .filter(|(_, state)| state.written_to.is_some());
    let sources = Vec::from_iter(written.filter_map(|(name, _)| MirrorName::parse(name).source));
    if sources.is_empty() || sources.iter().any(|source| is_matched(source)) {
        return Ok(());
    }

    let mut reader = Reader::open(address).await?;
    let catalog = reader.catalog(&session.spec, |_| false, false).await;
    reader.close().await;
    if catalog?.names.iter().any(|source| is_matched(source)) {
        return Ok(());
    }
    Err(Error::new(
        Code::InvalidSpec,
        "no entry in `tables` matches a table of the source",
    )
    .with_hint("`tidegate pipeline discover` lists the source's tables"))
}

/// Checks the database, and lists its tables.
async fn inventory(host: &Host, spec: &StreamSpec, source: &DatabaseSpec) -> Result<Inventory> {
    let checkpoint = Box::pin(Session::starting_checkpoint(
        host,
        spec,
        read_only_checkpoint(),
    ))
    .await?;
    let spec = &spec.clone().keeping_names(checkpoint.created_tables());
    let address = source.address()?;
    let mut inventory = Inventory::default();
    if spec.polls() {
        let mut reader = Reader::open(&address).await?;
        let catalog = reader
            .catalog(spec, |target| target.poll.is_some(), false)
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
                let name = member_name(&table, &relation.layout.source);
                let source = Box::pin(polling::Source::new(
                    host,
                    spec,
                    &checkpoint,
                    &target,
                    relation,
                ))
                .await?;
                Box::pin(check_filter(spec, &target, source.source_layout())).await?;
                let progress = checkpoint
                    .tables
                    .get(&table)
                    .and_then(|progress| progress.database().poll.as_ref());
                inventory
                    .copies
                    .extend(source.copy_reason(progress).map(|reason| (name, reason)));
                Ok::<_, Error>(())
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
            return takeover::with_refusals(inventory, host, spec, &checkpoint, &address).await;
        }
    }
    let inventory = match source.dialect {
        Dialect::Postgres => {
            let found = postgres::survey(&address, spec, &checkpoint).await?;
            check_room::<Postgres>(host, spec, &found.0)?;
            list(host, spec, &checkpoint, found, inventory).await
        }
        Dialect::Mysql => {
            let found = mysql::survey(&address, spec, &checkpoint).await?;
            check_room::<Mysql>(host, spec, &found.0)?;
            list(host, spec, &checkpoint, found, inventory).await
        }
    };
    takeover::with_refusals(inventory?, host, spec, &checkpoint, &address).await
}

/// Fails if a target's filter cannot be evaluated.
async fn check_filter(
    spec: &StreamSpec,
    target: &tidegate_stream::spec::Target,
    layout: &tidegate_capture::Layout,
) -> Result<()> {
    let Some(filter) = RowFilter::of(target, layout)? else {
        return Ok(());
    };
    let evaluator = Evaluator::new(spec);
    let checked = filter.check(&evaluator).await;
    evaluator.close().await;
    checked.map(drop)
}

/// Adds the tables that follow the log, after checking their settings, and those that are not selected.
async fn list(
    host: &Host,
    spec: &StreamSpec,
    checkpoint: &Checkpoint,
    (selected, listing): (Vec<impl SourceTable + Adapt>, Listing),
    mut inventory: Inventory,
) -> Result<Inventory> {
    let state = host.sink.local_state();
    let mut sources_by_target = BTreeMap::<String, usize>::new();
    for target in selected
        .iter()
        .flat_map(|table| spec.targets(&table.name()))
    {
        *sources_by_target.entry(target.name).or_default() += 1;
    }

    for table in selected {
        let layout = table.layout();
        for target in spec
            .targets(&layout.source)
            .iter()
            .filter(|own| own.poll.is_none())
        {
            let checked = async {
                let keyed = table.clone().adapt(target, None)?;
                let layout = Box::pin(choose_columns(
                    host,
                    spec,
                    checkpoint,
                    target,
                    &Followed::default(),
                    keyed,
                ))
                .await?
                .layout();
                Box::pin(check_filter(spec, target, &layout)).await?;
                Transform::of(host, spec, target, &layout).await?;
                Ok::<_, Error>(layout)
            };
            let received = checked
                .await
                .map_err(|e| e.context(format!("table {}", target.name)))?;

            // The columns of a transformed or merged table are not those of one source.
            let sources = sources_by_target
                .get(&target.name)
                .copied()
                .unwrap_or_default();
            let is_plain = target.transform.is_none() && !target.merges(sources);
            if is_plain
                && state.table_named(&target.name).is_none()
                && let Err(error) = check_new(target, &received)
            {
                let name = member_name(&target.name, &layout.source);
                inventory.refusals.insert(name, Failure::from(&error));
            }
            if let Some(reason) = copy_reason(checkpoint, target, &layout) {
                inventory
                    .copies
                    .insert(member_name(&target.name, &layout.source), reason);
            }
        }
        inventory.add(&layout.source, layout.keys(), Some(table.rows()));
    }
    inventory.omitted = listing.omitted;
    for name in listing
        .names
        .iter()
        .filter(|name| spec.targets(name).is_empty())
    {
        inventory.add(name, Vec::new(), None);
    }
    Ok(inventory)
}

/// Measures the log and each table's lag, without reading the stream.
async fn measure(session: &mut Session, source: &DatabaseSpec) -> Result<()> {
    let checkpoint = &mut session.checkpoint;
    // What a poll would find is not known.
    for table in checkpoint
        .tables
        .values_mut()
        .filter(|own| own.database().poll.is_some())
    {
        (table.lag.pending, table.lag.events) = (table.lag.pending.max(1), None);
    }
    match source.dialect {
        Dialect::Postgres if checkpoint.database().postgres.position.is_some() => {
            postgres::measure(&source.address()?, &mut checkpoint.database_mut().postgres).await?;
            set_lags::<Postgres>(checkpoint, |database| &mut database.postgres);
        }
        Dialect::Mysql if checkpoint.database().mysql.position.is_some() => {
            mysql::measure(&source.address()?, &mut checkpoint.database_mut().mysql).await?;
            set_lags::<Mysql>(checkpoint, |database| &mut database.mysql);
        }
        Dialect::Postgres | Dialect::Mysql => {}
    }
    Ok(())
}

/// Copies what a measurement found about the log, and the lag of the idle tables.
fn update_log(updated: &mut DatabaseProgress, measured: &DatabaseProgress, now_ms: i64) {
    updated.postgres.log.retention = measured.postgres.log.retention;
    for (known, lag) in [
        (&mut updated.postgres.idle_lag, measured.postgres.idle_lag),
        (&mut updated.mysql.idle_lag, measured.mysql.idle_lag),
    ] {
        if let Some((known, lag)) = known.as_mut().zip(lag) {
            update_lag(known, lag, now_ms);
        }
    }
}

fn set_lags<D: Database>(
    checkpoint: &mut Checkpoint,
    capture_of: impl Fn(&mut DatabaseProgress) -> &mut Capture<D::Log, D::Tracking>,
) {
    let capture = capture_of(checkpoint.database_mut());
    let copied = capture.tables.iter().filter(|(_, own)| !own.is_copying());
    let lags =
        copied.map(|(name, own)| (name.clone(), D::distance(own.next, D::end(&capture.log))));
    let mut lags = Vec::from_iter(lags);
    // A merged table has the lag of its slowest member.
    lags.sort_by_key(|(_, pending)| *pending);
    for (name, pending) in lags {
        if let Some(table) = checkpoint.tables.get_mut(MirrorName::parse(&name).table) {
            (table.lag.pending, table.lag.events) = (pending, None);
        }
    }
    let capture = capture_of(checkpoint.database_mut());
    let pending = D::distance(capture.position.unwrap_or_default(), D::end(&capture.log));
    if let Some(lag) = &mut capture.idle_lag {
        (lag.pending, lag.events) = (pending, None);
    }
}
