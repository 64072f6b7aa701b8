//! `tidegate verify --against`
//!
//! The dump is loaded into a temporary table with the same column types, so it is read exactly as `apply` would
//! read it.

use std::collections::BTreeSet;

use arrow::array::Array;
use serde::Serialize;
use tidegate_change::spec::{ResolvedSpec, SchemaEvolution};
use tidegate_change::{Code, Error, Result, TableSpec, TableVersion};
use tidegate_client::flight::{ReadTicket, Ticket};
use tidegate_query::Rows;
use tidegate_query::compare::{Comparison, compare, live_filter};
use tidegate_query::output::OutputFormat;
use tidegate_server::{ApplyOptions, OpenOptions, SourceArgument, TableEngine, open_ticket};

use crate::commands::scratch::Scratch;
use crate::context::Context;
use crate::{render, sampling};

#[derive(Serialize)]
struct Report<'a> {
    table: &'a str,
    version: TableVersion,
    not_compared: Vec<String>,
    #[serde(flatten)]
    comparison: Comparison,
}

pub(crate) async fn run(
    context: &Context,
    table: &str,
    sources: &[String],
    limit: usize,
) -> Result<()> {
    let described = context.backend().describe_table(table).await?;
    let keys = &described.spec.spec.keys;
    let spec = dump_spec(&described.spec)?;
    let directory = Scratch::new()?;
    let scratch = TableEngine::open(
        directory.path(),
        OpenOptions {
            lake: None,
            ..context.open_options()
        },
    )
    .await?;
    let present = load(context, &scratch, &spec, sources).await?;

    let names = spec
        .schema
        .iter()
        .flatten()
        .map(|column| column.name.clone());
    let (values, not_compared): (Vec<_>, Vec<_>) =
        names.partition(|name| present.is_empty() || present.contains(name));
    if let Some(key) = keys.iter().find(|key| not_compared.contains(key)) {
        return Err(Error::new(
            Code::UnknownColumn,
            format!("the dump lacks the key column {key}"),
        ));
    }
    let columns: Vec<String> = keys
        .iter()
        .chain(values.iter().filter(|name| !keys.contains(name)))
        .cloned()
        .collect();
    let ticket = ReadTicket {
        table: table.to_owned(),
        version: i64::try_from(described.version.0).ok(),
        columns: Some(columns.clone()),
        filter: live_filter(&described.spec)?,
        ..ReadTicket::default()
    };
    let stored = context.backend().rows(Ticket::Read(ticket)).await?.rows;
    let dump = read(&scratch, &spec).await?.select(&columns)?;
    let comparison = compare(stored, dump, keys.len(), limit).await?;
    print(
        context,
        &Report {
            table,
            version: described.version,
            not_compared,
            comparison,
        },
    )
}

/// A table without a key that has the stored columns of `resolved`.
fn dump_spec(resolved: &ResolvedSpec) -> Result<TableSpec> {
    let layout = resolved.layout()?;
    let columns = resolved.columns.iter().map(|own| own.column.clone());
    let mut columns: Vec<_> = columns
        .filter(|column| layout.columns.iter().any(|own| own.name == column.name))
        .collect();
    let mut spec = TableSpec {
        name: "dump".to_owned(),
        schema_evolution: SchemaEvolution::None,
        ..sampling::blank_spec()?
    };
    let source = &resolved.spec.source;
    if source.format.has_envelope() {
        // The connector's encodings do not apply to a dump.
        spec.source.columns.clone_from(&source.columns);
        for column in &mut columns {
            (column.encoding, column.scale) = (None, None);
        }
    } else {
        spec.source = source.clone();
    }
    for column in columns
        .iter_mut()
        .filter(|column| !resolved.spec.keys.contains(&column.name))
    {
        column.default = None;
    }
    spec.mask = resolved.masks();
    spec.mask
        .retain(|name, _| columns.iter().any(|own| own.name.to_lowercase() == *name));
    spec.mask_secret.clone_from(&resolved.spec.mask_secret);
    spec.schema = Some(columns);
    Ok(spec)
}

/// Loads the dump, and returns the names of the columns that it has.
async fn load(
    context: &Context,
    scratch: &TableEngine,
    spec: &TableSpec,
    sources: &[String],
) -> Result<BTreeSet<String>> {
    scratch.create_table(spec.clone()).await?;
    let arguments: Vec<_> = sources
        .iter()
        .map(|text| SourceArgument::parse(text))
        .collect();
    let loaded = scratch
        .apply(&spec.name, &arguments, &ApplyOptions::default())
        .await?;
    for warning in &loaded.warnings {
        context.say(&warning.to_string());
    }
    let mut present = BTreeSet::new();
    let mut rows = read(scratch, spec).await?;
    while let Some(batch) = rows.next_batch().await? {
        let columns = batch.schema_ref().fields().iter().zip(batch.columns());
        present.extend(
            columns
                .filter(|(_, values)| values.null_count() < values.len())
                .map(|(field, _)| field.name().clone()),
        );
    }
    // Only the files themselves distinguish a column of NULLs from a missing one.
    let is_local =
        |source: &String| std::fs::metadata(source).is_ok_and(|own| own.is_file() || own.is_dir());
    if sources.iter().all(is_local) {
        let declared = ResolvedSpec::declared(spec.clone());
        present.extend(sampling::sample(&declared, &sampling::files(sources)?)?.carried);
    }
    Ok(present)
}

async fn read(scratch: &TableEngine, spec: &TableSpec) -> Result<Rows> {
    let ticket = ReadTicket {
        table: spec.name.clone(),
        ..ReadTicket::default()
    };
    Ok(open_ticket(&scratch.reader(), Ticket::Read(ticket))
        .await?
        .rows)
}

fn print(context: &Context, report: &Report<'_>) -> Result<()> {
    let Comparison {
        equal,
        missing,
        extra,
        different,
        differences,
    } = &report.comparison;
    let summary = format!(
        "table {}: {equal} equal, {missing} missing, {extra} extra, {different} different",
        report.table
    );
    match context.format {
        OutputFormat::Json | OutputFormat::JsonLines => render::object(context, report)?,
        OutputFormat::Table if differences.is_empty() => {}
        _ => render::objects(context, differences, &["kind", "key", "columns"])?,
    }
    if !report.not_compared.is_empty() {
        context.say(&format!(
            "not in the dump, so not compared: {}",
            report.not_compared.join(", ")
        ));
    }
    if missing + extra + different > 0 {
        return Err(Error::new(Code::TableDiffers, summary)
            .with_hint("`tidegate explain TABLE --key JSON` shows which batch wrote a key"));
    }
    context.say(&summary);
    Ok(())
}
