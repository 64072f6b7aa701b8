//! Lasting warnings that are raised once, and end with their cause.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::{Result, Warning, WarningCode};
use tidegate_cluster::metadata::{PipelineEvent, PipelineEventKind};
use tidegate_postgres::{Preflight, Table, TriggerProblem};
use tidegate_stream::run::Event;
use tidegate_stream::session::Session;
use tidegate_stream::spec::Target;

use crate::databases::set_warning;
use crate::progress::{HasDatabase, HasDatabaseTable};
use crate::rows::renamed;
use crate::spec::DatabaseSettings;

const NUMERIC_AS_STRING: &str = "numeric without a precision is stored as a string, which sorts and compares as text; \
    choose a type with `mirror --numeric 'decimal(38,10)'` or source.postgres.numeric";

/// Warns the pipeline while its slot may retain unlimited WAL.
pub(super) async fn watch_wal_limit(session: &mut Session, preflight: &Preflight) -> Result<()> {
    let warning = preflight.wal_warning();
    let log = &mut session.checkpoint.database_mut().postgres.log;
    let was_warned = std::mem::replace(&mut log.has_wal_warning, warning.is_some());
    if was_warned && warning.is_some() {
        return Ok(());
    }
    set_warning(session, WarningCode::UnlimitedWal, warning).await
}

/// Warns the pipeline while its publication lacks an event trigger. The SQL is too long for a warning.
pub(super) async fn watch_triggers(
    session: &mut Session,
    problem: Option<TriggerProblem>,
) -> Result<()> {
    let code = WarningCode::MissingEventTrigger;
    let log = &mut session.checkpoint.database_mut().postgres.log;
    let was_warned = std::mem::replace(&mut log.has_trigger_warning, problem.is_some());
    let Some(TriggerProblem { message, sql }) = problem else {
        return set_warning(session, code, None).await;
    };
    if was_warned {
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
    set_warning(session, code, Some(Warning::new(code, message))).await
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
            && grant.is_some() != progress.database().has_key_grant_warning
            && session.stored(table).is_some()
            && session.is_due(table)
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
            Err(error) => session.fail(&table, &error),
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
    if let Some(grant) = grant {
        let message = format!(
            "the role may not use the schema of the key's type, so each key range scans the index from its start; \
             run: {grant} If an earlier release copied the table, check for missing rows with `tidegate pipeline verify {}`",
            session.spec.name()
        );
        session
            .warn(Some(table), Warning::new(code, message))
            .await?;
    } else {
        let has_ended = |warning: &Warning| warning.is(code);
        session
            .host
            .sink
            .tables()
            .withdraw(table, has_ended)
            .await?;
    }
    session.progress(table).database_mut().has_key_grant_warning = grant.is_some();
    Ok(())
}

/// Gives `numeric` columns without a precision their types, and warns the targets of those that default to strings.
pub(super) async fn choose_decimals(session: &mut Session, tables: &mut [Table]) -> Result<()> {
    let mut by_source = BTreeMap::new();
    for table in tables {
        by_source.insert(table.shape.source(), session.spec.choose_decimals(table));
    }
    watch_numeric_strings(session, &by_source, false).await
}

/// Updates the warnings of the polled targets, or of the others, from the string columns of their sources.
pub(crate) async fn watch_numeric_strings(
    session: &mut Session,
    by_source: &BTreeMap<String, Vec<String>>,
    is_polled: bool,
) -> Result<()> {
    for (table, columns) in changed_strings(session, by_source) {
        // A publication may have fewer columns than a poll of the same source reads.
        if session
            .target(&table)
            .is_none_or(|target| target.poll.is_some() != is_polled)
        {
            continue;
        }
        match Box::pin(warn_of_strings(session, &table, columns)).await {
            Ok(()) => {}
            Err(error) if error.code().is_interruption() => {
                return Err(error);
            }
            Err(error) => session.fail(&table, &error),
        }
    }
    Ok(())
}

/// The targets whose string columns differ from those that they were warned about.
fn changed_strings(
    session: &Session,
    by_source: &BTreeMap<String, Vec<String>>,
) -> Vec<(String, BTreeSet<String>)> {
    let mut changed = Vec::new();
    for (table, progress) in &session.checkpoint.tables {
        let live = Vec::from_iter(
            progress
                .sources
                .iter()
                .filter_map(|source| by_source.get(source)),
        );
        // A table without a source keeps its strings, and so its warnings.
        if live.is_empty() || session.stored(table).is_none() || !session.is_due(table) {
            continue;
        }
        let columns = BTreeSet::from_iter(live.into_iter().flatten().cloned());
        if columns != progress.database().numeric_strings {
            changed.push((table.clone(), columns));
        }
    }
    changed
}

async fn warn_of_strings(
    session: &mut Session,
    table: &str,
    columns: BTreeSet<String>,
) -> Result<()> {
    let spec = session.host.sink.resolved(table).await?.spec;
    let known = session.progress(table).database().numeric_strings.clone();
    if !known.is_subset(&columns) {
        let remaining = Vec::from_iter(columns.iter().map(|name| Some(renamed(&spec, name))));
        let has_ended = |warning: &Warning| {
            warning.is(WarningCode::NumericAsString)
                && !remaining.contains(&warning.column.as_deref())
        };
        session
            .host
            .sink
            .tables()
            .withdraw(table, has_ended)
            .await?;
    }
    for column in &columns - &known {
        let name = renamed(&spec, &column).to_owned();
        let is_hidden = spec.mask.contains_key(&name)
            || spec
                .except_column_list
                .as_ref()
                .is_some_and(|list| list.contains(&name))
            || spec
                .column_list
                .as_ref()
                .is_some_and(|list| !list.contains(&name));
        if !is_hidden {
            let warning = Warning::new(WarningCode::NumericAsString, NUMERIC_AS_STRING);
            session.warn(Some(table), warning.in_column(&name)).await?;
        }
    }
    session.progress(table).database_mut().numeric_strings = columns;
    Ok(())
}
