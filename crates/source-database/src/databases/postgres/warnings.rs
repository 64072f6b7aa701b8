//! Lasting warnings that are raised once, and end with their cause.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_capture::mirror::Status;
use tidegate_change::{Result, WarningCode};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_postgres::{Preflight, Table, TriggerProblem};
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;

use crate::mirrors::MirrorSession;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::spec::DatabaseSettings;
use crate::warnings::{WarningScope, end_warning, warn_once};

/// Warns the pipeline while its slot may retain unlimited WAL.
pub(super) async fn watch_wal_limit(session: &mut Session, preflight: &Preflight) -> Result<()> {
    let code = WarningCode::UnlimitedWal;
    let scope = WarningScope::PostgresLog;
    let is_waived = session.spec.allows_unlimited_wal();
    match preflight.wal_warning().filter(|_| !is_waived) {
        Some(warning) => warn_once(session, scope, code, None, warning.message).await,
        None => end_warning(session, scope, code).await,
    }
}

/// Warns the pipeline while its publication lacks an event trigger. The SQL is too long for a warning.
pub(super) async fn watch_triggers(
    session: &mut Session,
    problem: Option<TriggerProblem>,
) -> Result<()> {
    let code = WarningCode::MissingEventTrigger;
    let scope = WarningScope::PostgresLog;
    match problem
        .as_ref()
        .and_then(|problem| problem.rejection.clone())
    {
        Some(message) => {
            warn_once(session, scope, WarningCode::WritesRejected, None, message).await?;
        }
        None => end_warning(session, scope, WarningCode::WritesRejected).await?,
    }
    let Some(TriggerProblem { message, sql, .. }) = problem else {
        return end_warning(session, scope, code).await;
    };
    if scope.raised(session).contains(code, None) {
        return Ok(());
    }
    let hint = format!("run as an administrator:\n{sql}");
    session.notify(Event::Notice(&format!("{message}; {hint}")));
    let event = PipelineEvent::new(session.host.now_ms(), PipelineEventKind::Schema, &message);
    session.note(PipelineEvent {
        hint: Some(hint),
        ..event
    });
    let name = session.spec.name();
    let message = format!("{message}; run the SQL in `tidegate pipeline events {name} -o json`");
    warn_once(session, scope, code, None, message).await
}

/// Withdraws the warning about new partitions from the targets whose source has just been split between the publications.
pub(super) async fn end_partition_warnings(
    session: &mut MirrorSession,
    tables: &[Table],
) -> Result<()> {
    let split = tables.iter().filter(|table| table.shape.is_split());
    let split = BTreeSet::from_iter(split.map(|table| table.shape.oid));
    let mirrors = session.checkpoint.database().postgres.iter();
    let moved = mirrors.filter(|(_, mirror)| {
        split.contains(&mirror.source.shape.oid) && !mirror.source.shape.is_split()
    });
    for name in Vec::from_iter(moved.map(|(name, _)| name.clone())) {
        match session
            .withdraw(&name, &[WarningCode::PartitionIdentity])
            .await
        {
            Ok(()) => {}
            Err(error) if error.code().is_interruption() => return Err(error),
            Err(error) => session.stops_mut().fail(&name, &error),
        }
    }
    Ok(())
}

/// Warns each target while the role lacks a grant for its key. `grants` has the sources that were just described,
/// for the targets that `is_described` selects: a poll may use another key than the log.
pub(crate) async fn watch_key_grants(
    session: &mut Session,
    grants: &BTreeMap<String, Option<String>>,
    is_described: fn(&Target) -> bool,
) -> Result<()> {
    let mut changed = Vec::new();
    for (table, progress) in &session.checkpoint.tables {
        let sources = progress.sources.iter();
        if let Some(grant) = sources.filter_map(|source| grants.get(source)).max()
            && grant.is_some()
                != progress
                    .database()
                    .raised
                    .contains(WarningCode::KeyIndexUnusable, None)
            && session.stored(table).is_some()
            && session.stops().is_due(table)
            && session.target(table).is_some_and(is_described)
        {
            changed.push((table.clone(), grant.as_deref()));
        }
    }
    for (table, grant) in changed {
        match Box::pin(set_key_grant_warning(session, &table, grant)).await {
            Ok(()) => {}
            Err(error) if error.code().is_interruption() => {
                return Err(error);
            }
            Err(error) => session.stops_mut().fail(&table, &error),
        }
    }
    Ok(())
}

async fn set_key_grant_warning(
    session: &mut Session,
    table: &str,
    grant: Option<&str>,
) -> Result<()> {
    let code = WarningCode::KeyIndexUnusable;
    let scope = WarningScope::Table(table);
    let Some(grant) = grant else {
        return end_warning(session, scope, code).await;
    };
    let message = format!(
        "the role may not use the schema of the key's type, so each key range scans the index from its start; \
         run: {grant} If an earlier release copied the table, check for missing rows with `tidegate pipeline verify {}`",
        session.spec.name()
    );
    warn_once(session, scope, code, None, message).await
}
