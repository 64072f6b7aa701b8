//! Statements that create, alter, maintain and drop tables.

mod columns;
mod maintenance;
mod primary_key;
mod replace;
mod schema;

use futures::FutureExt;
use serde_json::json;
use tidegate_change::spec::ResolvedSpec;
use tidegate_change::{BatchId, Result, TableSpec, TableVersion};
use tidegate_cluster::metadata::BatchKey;
use tidegate_engine::access::Permission;
use tidegate_engine::{Reader, TableEngine};

use crate::catalog::spec::{columns_of, parse_spec, without_effect};
use crate::catalog::{
    alter_table, change_spec, check_no_view, exists, warn_of_dependents, warn_of_downgrade,
};
use crate::context::Context;
use crate::dml::{self, NewTable};
use crate::error::invalid;
use crate::flows;
use crate::outcome::Outcome;
use crate::plan::Planner;
use crate::syntax::statement::{CreateTable, Name, TableCommand};
use maintenance::{cluster_by, optimize, vacuum};
pub(crate) use schema::drop_schema;

pub(crate) async fn create(context: &Context, statement: CreateTable) -> Result<Outcome> {
    let (writer, reader) = (context.writer().await?, context.engine.host.reader().await?);
    let table = context.session.namespace.table(&statement.name, &reader);
    context.caller.require(Permission::Write(&table))?;
    if statement.definition.location.is_some() {
        context.caller.require_on(Permission::Admin, &table)?;
    }
    if let Some((id, input_digest)) = context
        .retry_key
        .clone()
        .filter(|_| exists(&reader, &table))
    {
        let key = BatchKey {
            id: BatchId(id),
            input_digest,
            sequence: None,
            logical_time_ms: None,
        };
        // `CREATE OR REPLACE` can have a second commit, which a repetition must still make.
        if !statement.replace
            && let Some(first) = writer.coordinator.answer_to(&table, &key).await?
        {
            return dml::summary(&table, &first);
        }
    }
    if exists(&reader, &table) && statement.if_not_exists {
        return Outcome::status(format!("table {table} already exists"));
    }
    check_no_view(&reader, &table)?;
    let spec = context
        .deadline
        .bound(new_spec(context, &table, &statement).boxed())
        .await?;
    let notes = without_effect(&statement.definition);
    if statement.replace && exists(&reader, &table) {
        let stored = reader.resolved(&table).await?;
        let outcome = replace::replace(context, &writer, &stored, spec, statement.query);
        let outcome = outcome.boxed().await?;
        warn_of_downgrade(context, &table, &stored.spec).await?;
        return Ok(outcome.with_notes(notes));
    }
    let Some(query) = statement.query else {
        let columns = &statement.definition.cluster_by;
        let note = match columns.is_empty() || spec.keys.is_empty() || spec.keys == *columns {
            true => "",
            false => " (CLUSTER BY is recorded, but the primary key orders the files)",
        };
        writer.create_table(spec).await?;
        return Ok(Outcome::status(format!("created table {table}{note}"))?.with_notes(notes));
    };
    let replaces = false;
    let outcome = dml::define(context, &writer, NewTable { spec, replaces }, Some(query));
    Ok(outcome.boxed().await?.with_notes(notes))
}

/// A table without a sequence: unique by its primary key, or without any key.
pub(crate) async fn new_spec(
    context: &Context,
    table: &str,
    statement: &CreateTable,
) -> Result<TableSpec> {
    let (mut definition, mut exact) = (statement.definition.clone(), Vec::new());
    if definition.columns.is_empty() {
        let query = statement
            .query
            .as_ref()
            .ok_or_else(|| invalid("CREATE TABLE expects columns or AS SELECT"))?;
        let mut planner = Planner::open(context).await?;
        let plan = planner.query(query).await?;
        definition.columns = columns_of(&*planner.result_schema(&plan)?)?;
        exact = planner.exact_columns(&plan)?;
    }
    let has_sequence = definition.properties.contains_key("tidegate.sequence_by");
    let mode = implied_mode(&definition.primary_key, has_sequence);
    let base = parse_spec(&json!({"name": table, "mode": mode, "dialect": "spark"}))?;
    let mut spec = definition.apply_to(context.session.with_table_defaults(base))?;
    exact.iter().for_each(|column| spec.mark_number(column));
    Ok(definition.with_key_rule(spec))
}

/// The mode of a table whose properties name none.
pub(crate) fn implied_mode(keys: &[String], has_sequence: bool) -> &'static str {
    match (keys.is_empty(), has_sequence) {
        (true, _) => "append",
        (false, false) => "insert_only",
        (false, true) => "cdc",
    }
}

pub(crate) async fn manage(
    context: &Context,
    name: Name,
    command: TableCommand,
) -> Result<Outcome> {
    if let Some((view, _)) = context.session.view(&name) {
        return Err(invalid(format!("expected a table, but {view} is a view")));
    }
    let (writer, reader) = (
        context.engine.host.writer().await?,
        context.engine.host.reader().await?,
    );
    let table = context.session.namespace.table(&name, &reader);
    let permission = match command {
        TableCommand::Alter(_)
        | TableCommand::Edit(_)
        | TableCommand::ClusterBy(_)
        | TableCommand::RenameColumn { .. }
        | TableCommand::DropColumns { .. } => Permission::Write(&table),
        TableCommand::Optimize { .. } | TableCommand::Vacuum { .. } | TableCommand::Tune(_) => {
            Permission::Maintain(&table)
        }
        TableCommand::Drop { .. }
        | TableCommand::AddPrimaryKey(_)
        | TableCommand::RestoreVersion(_)
        | TableCommand::RestoreTimestamp(_) => Permission::Admin,
    };
    context.caller.require_on(permission, &table)?;
    if !matches!(command, TableCommand::Edit(_)) {
        check_no_view(&reader, &table)?;
    }
    let replaces_spec = matches!(
        command,
        TableCommand::Alter(_)
            | TableCommand::RestoreVersion(_)
            | TableCommand::RestoreTimestamp(_)
    );
    // A restore must also work on a table whose latest spec cannot be read.
    let before = match replaces_spec {
        true => reader.resolved(&table).await.ok(),
        false => None,
    };
    let outcome = run_command(context, (&writer, &reader), table.clone(), command)
        .boxed()
        .await?;
    if let Some(before) = before {
        warn_of_downgrade(context, &table, &before.spec).await?;
    }
    Ok(outcome)
}

async fn run_command(
    context: &Context,
    (writer, reader): (&TableEngine, &Reader),
    table: String,
    command: TableCommand,
) -> Result<Outcome> {
    match command {
        TableCommand::Edit(edits) => {
            columns::edit(context, writer, reader, &table, &edits)
                .boxed()
                .await
        }
        TableCommand::Alter(changes) => {
            let outcome = alter_table(writer, &table, &changes).await?;
            Ok(outcome.with_notes(without_effect(&changes)))
        }
        TableCommand::RenameColumn { from, to } => {
            let derive = |stored: &ResolvedSpec| stored.changing(&from, Some(&to));
            change_spec(writer, &table, &derive).await
        }
        TableCommand::DropColumns { names, if_exists } => {
            let derive = |stored: &ResolvedSpec| {
                let mut stored = stored.clone();
                for name in &names {
                    if !if_exists || stored.find_column(name).is_some() {
                        stored.spec = stored.changing(name, None)?;
                    }
                }
                Ok(stored.spec)
            };
            change_spec(writer, &table, &derive).await
        }
        TableCommand::Drop { if_exists: true } if !exists(reader, &table) => {
            Outcome::status(format!("table {table} does not exist"))
        }
        TableCommand::Drop { .. } => drop_table(context, writer, reader, &table).await,
        TableCommand::AddPrimaryKey(columns) => {
            // The new spec is derived at the statement's turn, so that it keeps the changes of earlier writers.
            let table = table.as_str();
            let commit = writer.as_one_statement(table, move |writer| {
                Box::pin(async move { primary_key::add(context, &writer, table, columns).await })
            });
            commit.await
        }
        TableCommand::ClusterBy(columns) => {
            cluster_by(writer, &reader.resolved(&table).await?.spec, &columns).await
        }
        TableCommand::Optimize { full, order } => {
            optimize(context, &reader.resolved(&table).await?, full, &order).await
        }
        TableCommand::Vacuum {
            retain_hours,
            dry_run,
        } => {
            vacuum(
                context,
                &reader.resolved(&table).await?.spec,
                retain_hours,
                dry_run,
            )
            .await
        }
        TableCommand::Tune(keywords) => {
            reader.identify(&table)?;
            Outcome::status(format!(
                "warning: {keywords} has no effect on table {table}"
            ))
        }
        TableCommand::RestoreVersion(version) => {
            restore(writer, &table, TableVersion(version)).await
        }
        TableCommand::RestoreTimestamp(time) => {
            let mut planner = Planner::open(context).await?;
            let version = context
                .deadline
                .bound(planner.version_at(&table, time.expression()?).boxed())
                .await?;
            restore(writer, &table, version).await
        }
    }
}

/// As in Databricks, a table with a location of its own is external and keeps its files.
async fn drop_table(
    context: &Context,
    writer: &TableEngine,
    reader: &Reader,
    table: &str,
) -> Result<Outcome> {
    let is_external = reader.resolved(table).await?.spec.location.is_some();
    warn_of_dependents(context, table).await?;
    flows::drop_all(context, table).await?;
    writer.drop_table(table, is_external).await?;
    let note = if is_external {
        "; its files were kept"
    } else {
        ""
    };
    Outcome::status(format!("dropped table {table}{note}"))
}

async fn restore(writer: &TableEngine, table: &str, version: TableVersion) -> Result<Outcome> {
    let restored = writer.restore(table, version).await?;
    Outcome::status(format!(
        "{table} version {}: restored version {version}",
        restored.version
    ))
}
