//! Streaming tables and their flows.
//!
//! A flow's clauses become the spec of its `target`. A `continuous` flow becomes a pipeline whose `transform` is the
//! flow's query; `ONCE` and snapshot flows are `batches` that run with their statement. Flows into one table whose
//! clauses differ are rewritten to a `common_form`. A flow that keeps running refreshes its `joined_views`. `seeds` starts a keyed
//! table from existing rows, and `generated` decides who computes a generated column.

mod background;
mod batches;
mod common_form;
mod continuous;
mod direct;
mod feeds;
mod generated;
mod joined_views;
mod lineage;
mod mirrored;
mod seed_events;
mod seeds;
mod target;
mod transform;

use futures::FutureExt;
use tidegate_change::{
    BatchResult, Counters, ExpectationCounts, ExpectationReport, Result, TableSpec,
};
use tidegate_engine::access::Permission;
use tidegate_engine::lineage::FLOW_PREFIX;

use crate::catalog::spec::without_effect;
use crate::catalog::{alter_table, exists, warn_of_downgrade};
use crate::context::Context;
use crate::outcome::{Outcome, expectation_notes};
use crate::syntax::statement::{Flow, FlowKind, Name, TableDefinition, ViewDefinition};
use crate::views::{self, Materialization};
pub(crate) use background::{detached, engine_of};
pub(crate) use common_form::mixed_targets;
use continuous::Plan;
pub(crate) use continuous::drop_all;
pub(crate) use joined_views::JoinedViewRefresher;
use target::Target;
pub(crate) use transform::SqlTransformer;

/// A streaming table gets its keys from its first flow, so until then only the session knows it.
pub(crate) async fn declare(
    context: &mut Context,
    name: Name,
    definition: TableDefinition,
    flow: Option<Box<Flow>>,
) -> Result<Outcome> {
    let reader = context.engine.host.reader().await?;
    let table = context.session.namespace.table(&name, &reader);
    context.caller.require(Permission::Write(&table))?;
    let notes = without_effect(&definition);
    let mut properties = TableDefinition {
        properties: definition.properties.clone(),
        ..TableDefinition::default()
    };
    context
        .session
        .declared
        .insert(table.to_ascii_lowercase(), definition);
    let before = match exists(&reader, &table) {
        true => Some(reader.resolved(&table).await?),
        false => None,
    };
    if let Some(stored) = &before {
        let inert = properties.inert_in(&stored.spec);
        properties
            .properties
            .retain(|key, _| !inert.contains_key(key));
    }
    let outcome = match flow {
        Some(flow) => run(context, *flow, true).boxed().await,
        None if exists(&reader, &table) => {
            let writer = context.engine.host.writer().await?;
            alter_table(&writer, &table, &properties.for_dataset()).await
        }
        None => Outcome::status(format!(
            "declared streaming table {table}; its first flow creates it"
        )),
    }?;
    if let Some(before) = before {
        warn_of_downgrade(context, &table, &before.spec).await?;
    }
    Ok(outcome.with_notes(notes))
}

pub(crate) async fn create(context: &mut Context, flow: Flow) -> Result<Outcome> {
    run(context, flow, false).boxed().await
}

fn is_batch(flow: &Flow) -> bool {
    flow.once || matches!(flow.kind, FlowKind::Snapshots { .. })
}

/// A flow that is part of its table's statement is the table's only one. If its query spans batches, the table can
/// therefore be stored and refreshed like a materialized view.
fn as_view(target: &Target, flow: &Flow, is_inline: bool) -> Option<ViewDefinition> {
    (is_inline && matches!(flow.kind, FlowKind::Append)).then(|| ViewDefinition {
        text: None,
        replace: true,
        if_not_exists: false,
        definition: target.definition.clone().unwrap_or_default(),
        query: flow.query.clone(),
    })
}

async fn run(context: &mut Context, flow: Flow, is_inline: bool) -> Result<Outcome> {
    let table = context
        .session
        .namespace
        .table(&flow.target, &context.engine.host.reader().await?);
    // A flow runs on without its caller.
    context.caller.require_on(Permission::Admin, &table)?;
    context.session.script_tables.insert(table.clone());
    let converted = seeds::convert_loaded(context, &table, &flow)
        .boxed()
        .await?;
    let outcome = run_on_table(context, table, flow, is_inline)
        .boxed()
        .await?;
    Ok(outcome.with_notes(Vec::from_iter(converted)))
}

async fn run_on_table(
    context: &Context,
    table: String,
    flow: Flow,
    is_inline: bool,
) -> Result<Outcome> {
    let (mut target, context) = (Target::open(context, &table).await?, &mut context.clone());
    let view = as_view(&target, &flow, is_inline);
    let flow = target.complete(&mut context.session, flow)?;
    if let (FlowKind::Snapshots { .. }, Some(definition)) = (&flow.kind, &target.definition)
        && !flow.once
    {
        views::check_unscheduled(context, definition)?;
    }
    if is_batch(&flow) {
        context.reads_streams_whole = flow.once;
        let results = batches::run(context, &target, &flow).boxed().await?;
        return Outcome::status(summary(&table, &results));
    }
    match (continuous::plan(context, &target, &flow).await?, view) {
        (Plan::Incremental(planned), _) => {
            let warning = planned.warning.as_ref().map(ToString::to_string);
            let results = continuous::run(context, &target, &flow, *planned)
                .boxed()
                .await?;
            let mut lines = vec![summary(&table, &results)];
            lines.extend(warning);
            // On a node, the flow may have taken its input in the background.
            if results.is_empty()
                && target.stored.is_some()
                && context.engine.host.node().is_some()
                && flow.copy.is_none()
            {
                let described = context.engine.host.reader().await?.describe(&table).await?;
                lines.extend(described.warnings.iter().map(ToString::to_string));
            }
            Outcome::status(lines.join("\n"))
        }
        (Plan::Whole(_), Some(view)) => {
            views::materialize(context, flow.target, view, true)
                .boxed()
                .await
        }
        (Plan::Whole(error), None) => Err(error),
    }
}

/// The spec that a flow would give its table.
pub(crate) async fn plan_spec(
    context: &Context,
    table: &str,
    flow: &Flow,
    is_inline: bool,
) -> Result<TableSpec> {
    let (mut target, context) = (Target::open(context, table).await?, &mut context.clone());
    let view = as_view(&target, flow, is_inline);
    let flow = target.complete(&mut context.session, flow.clone())?;
    if is_batch(&flow) {
        context.reads_streams_whole = flow.once;
        return batches::plan_spec(context, &target, &flow).boxed().await;
    }
    match (continuous::plan(context, &target, &flow).await?, view) {
        (Plan::Incremental(own), _) => own
            .events
            .table_spec(&target, &own.events.fields(&target, &flow)?),
        (Plan::Whole(_), Some(view)) => Ok(Materialization::plan(context, table, &view, true)
            .boxed()
            .await?
            .spec),
        (Plan::Whole(error), None) => Err(error),
    }
}

fn summary(table: &str, results: &[BatchResult]) -> String {
    let Some(last) = results.last() else {
        return format!("{table}: no new input");
    };
    let mut counters = Counters::default();
    results
        .iter()
        .for_each(|result| counters.add(&result.counters));
    let Counters {
        events,
        inserted,
        updated,
        deleted,
        quarantined,
        ..
    } = counters;
    let mut lines = vec![format!(
        "{table} version {}: {events} events, {inserted} inserted, {updated} updated, {deleted} deleted, {quarantined} quarantined",
        last.version
    )];
    let mut report = ExpectationReport::new();
    for result in results {
        ExpectationCounts::add_all(&mut report, &result.expectations);
    }
    lines.extend(expectation_notes(&report));
    lines.extend(
        results
            .iter()
            .flat_map(|result| &result.warnings)
            .map(ToString::to_string),
    );
    lines.join("\n")
}

/// Starts the names of the pipelines of a table's flows.
fn prefix(table: &str) -> String {
    format!("{FLOW_PREFIX}{table}-")
}

/// A flow's name as part of the name of a pipeline or a file.
fn plain_name(name: &str) -> Result<String> {
    match name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
    {
        true => Ok(name.to_ascii_lowercase()),
        false => Err(crate::error::invalid(format!(
            "invalid flow name {name:?}: expected letters, digits, _, - or ."
        ))),
    }
}
