//! Streaming tables and their flows.
//!
//! A flow's clauses become the spec of its `target`. A `continuous` flow becomes a pipeline whose `transform` is the
//! flow's query; `ONCE` and snapshot flows are `batches` that run with their statement.

mod batches;
mod continuous;
mod target;
mod transform;

use futures::FutureExt;
use tidegate_change::{BatchResult, Counters, Result};
use tidegate_server::access::Permission;

use crate::ddl::alter_table;
use crate::engine::Context;
use crate::outcome::Outcome;
use crate::session::exists;
use crate::syntax::statement::{Flow, FlowKind, Name, TableDefinition};
pub(crate) use continuous::drop_all;
pub use transform::transformer;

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
    let properties = TableDefinition {
        properties: definition.properties.clone(),
        ..TableDefinition::default()
    };
    context
        .session
        .declared
        .insert(table.to_ascii_lowercase(), definition);
    match flow {
        Some(flow) => create(context, *flow).await,
        None if exists(&reader, &table) => {
            alter_table(
                &*context.engine.host.writer().await?,
                &reader,
                &table,
                &properties,
            )
            .await
        }
        None => Outcome::status(format!(
            "declared streaming table {table}; its first flow creates it"
        )),
    }
}

pub(crate) async fn create(context: &Context, flow: Flow) -> Result<Outcome> {
    let table = context
        .session
        .namespace
        .table(&flow.target, &context.engine.host.reader().await?);
    // A flow runs on without its caller.
    context.caller.require_on(Permission::Admin, &table)?;
    let results = match flow.once || matches!(flow.kind, FlowKind::Snapshots { .. }) {
        true => batches::run(context, &table, &flow).boxed().await?,
        false => continuous::run(context, &table, &flow).boxed().await?,
    };
    Outcome::status(summary(&table, &results))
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
    lines.extend(
        results
            .iter()
            .flat_map(|result| &result.warnings)
            .map(ToString::to_string),
    );
    lines.join("\n")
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
