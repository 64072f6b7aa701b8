//! Starts a keyed table from existing rows, which `INSERT INTO ONCE` provides.
//!
//! If the table has its keys already, the flow loads its rows as a seed. Otherwise it fills a table without keys, and the first
//! AUTO CDC flow replaces that by a keyed table with the same rows. `seed_events` turns rows into events in both cases.

use std::fs::File;
use std::path::Path;

use futures::FutureExt;
use tidegate_change::spec::alter::alter;
use tidegate_change::spec::{ResolvedSpec, SchemaEvolution, TableMode};
use tidegate_change::{BatchResult, Error, Result, TableSpec};
use tidegate_engine::embedded::seeds::SeedBatch;
use tidegate_engine::statements::ViewCounts;
use tidegate_engine::{ApplyOptions, Reader};
use tidegate_query::output::{OutputFormat, row_writer};
use tidegate_stream::host::record_inputs;

use super::batches::ONCE_PREFIX;
use super::seed_events::{SeedPlan, lacking_columns};
use super::target::Target;
use crate::catalog::spec::columns_of;
use crate::catalog::{alter_table, altered_spec};
use crate::context::Context;
use crate::error::invalid;
use crate::plan::Planner;
use crate::session::Namespace;
use crate::syntax::statement::{Flow, FlowKind, TableDefinition};
use crate::syntax::{Fragment, quote_name};

/// Whether a flow inserts existing rows into a table that changes keep current.
pub(super) fn is_seed(flow: &Flow, table: &ResolvedSpec) -> bool {
    flow.once
        && matches!(flow.kind, FlowKind::Append)
        && matches!(table.spec.mode, TableMode::Cdc | TableMode::Snapshot)
}

/// Whether `ONCE` flows have written to a table, and no other flow, pipeline or stream has.
pub(super) async fn has_only_loads(reader: &Reader, table: &str) -> Result<bool> {
    let sources = reader.sources(table).await?;
    Ok(!sources.is_empty()
        && sources
            .iter()
            .all(|own| own.source.starts_with(ONCE_PREFIX)))
}

/// Loads the rows of a query into a keyed table.
pub(super) async fn load(
    context: &Context,
    stored: &ResolvedSpec,
    query: &Fragment,
    options: ApplyOptions,
) -> Result<BatchResult> {
    let table = stored.spec.name.as_str();
    let writer = context.writer().await?;
    let mut planner = Planner::open(context).await?;
    let plan = context.deadline.bound(planner.query(query).boxed()).await?;
    let columns = planner.result_schema(&plan)?;
    record_inputs(&options.view_counts, planner.lineage(&plan)?.inputs);

    let added = TableDefinition {
        columns: columns_of(&lacking_columns(stored, &columns))?,
        ..TableDefinition::default()
    };
    let mut widened = stored.clone();
    if let Some(column) = added.columns.first() {
        let hint =
            "leave that column out of the query, or declare it under `schema` in the table's spec";
        if stored.spec.schema_evolution == SchemaEvolution::None && !stored.columns.is_empty() {
            return Err(
                invalid(format!("table {table} has no column {}", column.name)).with_hint(hint),
            );
        }
        let altered = altered_spec(stored, &added).and_then(|spec| alter(stored, spec));
        widened = altered.map_err(|error| error.with_hint(hint))?;
    }

    // The table gains its columns only if the rows are valid.
    let scratch = writer.scratch_directory()?;
    let path = scratch.path().join("seed");
    let sequence = stored.spec.sequence_by.as_ref().map(|by| by.names());
    stage(
        context,
        &widened,
        query,
        sequence.unwrap_or_default(),
        &path,
    )
    .await?;
    if !added.columns.is_empty() {
        alter_table(&writer, table, &added).await?;
    }

    let batch = SeedBatch {
        path,
        replacement: None,
        options,
    };
    writer
        .as_one_statement(table, |writer| {
            async move { batch.apply(&writer, table).await }.boxed()
        })
        .await
}

/// Gives a loaded table the keys of its first AUTO CDC flow, in one commit. Returns a line that says so.
pub(super) async fn convert_loaded(
    context: &Context,
    table: &str,
    flow: &Flow,
) -> Result<Option<String>> {
    let mut target = Target::open(context, table).await?;
    target.complete(&mut context.session.clone(), flow.clone())?;
    if target.loaded.is_none() {
        return Ok(None);
    }

    // No other writer may add a row between the read and the replacement.
    let writer = context.writer().await?;
    let converted = writer.as_one_statement(table, |writer| {
        Box::pin(async move {
            let spec: TableSpec = super::plan_spec(context, table, flow, false).await?;
            let (namespace, name) = Namespace::of_table(table);
            let rows = Fragment::of(&format!(
                "SELECT * FROM {}.{}",
                namespace.to_sql(),
                quote_name(name)
            ))?;
            let scratch = writer.scratch_directory()?;
            let path = scratch.path().join("seed");
            let sequence = flow.clauses.sequence.as_deref().unwrap_or_default();
            stage(
                context,
                &ResolvedSpec::declared(spec.clone()),
                &rows,
                sequence,
                &path,
            )
            .await?;

            let options = ApplyOptions {
                force: true,
                view_counts: ViewCounts::default(),
                ..ApplyOptions::default()
            };
            let batch = SeedBatch {
                path,
                replacement: Some(spec),
                options,
            };
            batch.apply(&writer, table).await
        })
    });
    let result = converted.await?;
    Ok(Some(format!(
        "{table} version {}: its {} loaded rows are now the start of the keyed table",
        result.version, result.counters.inserted
    )))
}

/// Writes the events of a query's rows to a Parquet file. `sequence` names the columns that order rows without history.
async fn stage(
    context: &Context,
    table: &ResolvedSpec,
    query: &Fragment,
    sequence: &[String],
    path: &Path,
) -> Result<()> {
    let mut planner = Planner::open(context).await?;
    let plan = context.deadline.bound(planner.query(query).boxed()).await?;
    let seed = SeedPlan::new(table, &*planner.result_schema(&plan)?, sequence)?;
    let checked = seed.query(query)?;
    let plan = context
        .deadline
        .bound(planner.query(&checked).boxed())
        .await?;
    let mut rows = context.deadline.stream(planner.result(plan).await?);

    let file = File::create(path).map_err(|e| Error::io(path.display(), e))?;
    let mut events = seed.converter(rows.schema());
    let mut staged = row_writer(OutputFormat::Parquet, events.schema(), Box::new(file))?;
    while let Some(batch) = rows.next_batch().await? {
        for part in events.convert(&batch)? {
            staged.write(&part)?;
        }
    }
    events.finish()?;
    staged.finish()
}
