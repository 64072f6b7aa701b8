//! Starts a keyed table from existing rows, which `INSERT INTO ONCE` provides.
//!
//! If the table has its keys already, the flow loads its rows as a seed. Otherwise it fills a table without keys, and the first
//! AUTO CDC flow replaces that by a keyed table with the same rows. `seed_events` turns rows into events in both cases.

use std::fs::File;
use std::path::Path;

use arrow::array::AsArray;
use arrow::datatypes::{Int64Type, Schema};
use futures::FutureExt;
use tidegate_change::spec::alter::alter;
use tidegate_change::spec::{ColumnMark, ResolvedSpec, SchemaEvolution, TableMode};
use tidegate_change::{BatchResult, Digest, Error, Result, TableSpec};
use tidegate_cluster::coordinator::RowRemovals;
use tidegate_engine::embedded::seeds::SeedBatch;
use tidegate_engine::statements::ViewCounts;
use tidegate_engine::{ApplyOptions, ProducerSequence, Reader};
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

/// The name that `table seed` gives its flow by default.
const UNNAMED_SEED: &str = "table-seed";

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

    let mut added = TableDefinition {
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
    let unfilled = unfilled_columns(context, stored, &columns).boxed().await?;
    let new = added.columns.iter().map(|column| &column.name);
    for name in new
        .chain(&unfilled)
        .filter(|name| may_be_marked(&stored.spec, name))
    {
        added
            .properties
            .insert(ColumnMark::Seeded.property(name), true.to_string());
    }
    if !(added.columns.is_empty() && added.properties.is_empty()) {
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

/// Whether a column of a seed could be inherited by the row versions of later events (R-H15).
fn may_be_marked(spec: &TableSpec, column: &str) -> bool {
    spec.keeps_history()
        && !spec.is_control(column)
        && !spec.omits_column(column)
        && spec.generation(column).is_none()
}

fn qualified(table: &str) -> String {
    let (namespace, name) = Namespace::of_table(table);
    format!("{}.{}", namespace.to_sql(), quote_name(name))
}

/// The columns of a seed's rows that a history already has, but to which no event has given a value.
async fn unfilled_columns(
    context: &Context,
    stored: &ResolvedSpec,
    rows: &Schema,
) -> Result<Vec<String>> {
    let known = rows
        .fields()
        .iter()
        .filter_map(|field| stored.find_column(field.name()));
    let mut names = Vec::from_iter(known.map(|known| known.column.name.clone()));
    names.retain(|name| may_be_marked(&stored.spec, name));
    if names.is_empty() {
        return Ok(names);
    }

    let counts = Vec::from_iter(
        names
            .iter()
            .map(|name| format!("count({})", quote_name(name))),
    );
    let query = format!(
        "SELECT {} FROM {}",
        counts.join(", "),
        qualified(&stored.spec.name)
    );
    let mut planner = Planner::open(context).await?;
    let plan = planner.query(&Fragment::of(&query)?).await?;
    let counts = planner.result(plan).await?.next_batch().await?;
    let counts = counts.ok_or_else(|| Error::internal("a count has no row"))?;
    let mut counts = counts.columns().iter();
    names.retain(|_| {
        counts
            .next()
            .is_some_and(|count| count.as_primitive::<Int64Type>().value(0) == 0)
    });
    Ok(names)
}

/// The place of a seed among the batches of its table; None if the table has its rows.
///
/// Its number is two above the table's version, which tells whether a statement has emptied the table since. A restore forgets the
/// number. Without a name of its own, a seed is known by its query.
pub(super) async fn sequence(
    reader: &Reader,
    table: &str,
    name: &str,
    query: &Fragment,
) -> Result<Option<ProducerSequence>> {
    let snapshot = reader.snapshot(table, None).await?;
    let emptied = RowRemovals::of(&snapshot)?.emptied;
    let mut loaded = reader.sources(table).await?;
    loaded.retain(|own| own.highest_number > Some(emptied.0));
    let has = |source: &str| loaded.iter().any(|own| own.source == source);

    let mut source = format!("{ONCE_PREFIX}{name}");
    if name == UNNAMED_SEED {
        let start = format!("{source}.");
        source = format!(
            "{start}{}",
            &Digest::of(query.to_sql().as_bytes()).to_hex()[..16]
        );
        // Release 0.8.0 stored no query, under its default name and the number 1.
        let former = format!("{ONCE_PREFIX}seed");
        if loaded
            .iter()
            .any(|own| own.source == former && own.highest_number == Some(1))
        {
            return Ok(None);
        }
        if !has(&source) && loaded.iter().any(|own| own.source.starts_with(&start)) {
            return Err(invalid(format!("table {table} was seeded from another source")).with_hint(
                "to add these rows too, give the seed a name with --name; to replace the earlier ones, restore or truncate the table first",
            ));
        }
    }
    Ok((!has(&source)).then(|| ProducerSequence {
        source,
        producer_epoch: 0,
        number: snapshot.version.0 + 2,
    }))
}

/// Gives a loaded table the keys of its first AUTO CDC flow, in one commit. Returns a line that says so.
pub(super) async fn convert_loaded(
    context: &Context,
    table: &str,
    flow: &Flow,
) -> Result<Option<String>> {
    let mut target = Target::open(context, table).await?;
    target.complete(&mut context.session.clone(), flow.clone())?;
    let Some(loaded) = target.loaded else {
        return Ok(None);
    };

    // No other writer may add a row between the read and the replacement.
    let writer = context.writer().await?;
    let converted = writer.as_one_statement(table, |writer| {
        Box::pin(async move {
            let mut spec: TableSpec = super::plan_spec(context, table, flow, false).await?;
            for column in loaded.schema.iter().flatten() {
                if spec.declares(&column.name) && may_be_marked(&spec, &column.name) {
                    spec.set_mark(&column.name, ColumnMark::Seeded);
                }
            }
            let rows = Fragment::of(&format!("SELECT * FROM {}", qualified(table)))?;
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
