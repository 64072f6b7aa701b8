//! `tidegate get`

use arrow::array::RecordBatch;
use clap::Args;
use serde_json::Value;
use tidegate_change::{ReadConsistency, Result, TableVersion, Warning};
use tidegate_client::{Client, GetRowsOptions};
use tidegate_engine::reader::require_version;
use tidegate_query::Rows;

use crate::commands;
use crate::commands::keys::{OnAmbiguity, WrittenKey, parse_keys};
use crate::context::Context;
use crate::edition;

/// Arguments of `get`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// Up to 10,000 keys. A key of several columns is JSON, such as '{"region": "eu", "id": 7}' or '["eu", 7]'.
    #[arg(value_name = "KEY", required = true, allow_negative_numbers = true)]
    keys: Vec<String>,
    /// Columns to print, in order.
    #[arg(long, value_name = "A,B", value_delimiter = ',')]
    columns: Vec<String>,
    /// Fail unless the table has reached this version.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(i64).range(0..))]
    min_version: i64,
    /// Which version of a mirrored table to read: table, transaction or current.
    #[arg(long, value_name = "LEVEL", default_value = "table")]
    consistency: ReadConsistency,
}

struct Found {
    version: TableVersion,
    rows: RecordBatch,
    missing: Vec<String>,
    warnings: Vec<Warning>,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let written = WrittenKey::arguments(&arguments.keys);
    let keys = parse_keys(context, &arguments.table, &written, OnAmbiguity::TakeStored).await?;

    // Only the process that holds the directory knows which versions belong to one transaction.
    let node = match arguments.consistency {
        ReadConsistency::Table => context.cluster(),
        _ => context.node()?,
    };
    let found = match node {
        Some(client) => Box::pin(on_node(client, arguments, &keys)).await?,
        None => Box::pin(in_directory(context, arguments, &keys)).await?,
    };

    let rows = Rows::new(found.rows.schema(), futures::stream::iter([Ok(found.rows)]));
    commands::print(context, rows).await?;
    for warning in &found.warnings {
        context.say(&warning.to_string());
    }
    context.say(&match found.missing.is_empty() {
        true => format!("version {}", found.version),
        false => format!(
            "version {}; no row for {}",
            found.version,
            found.missing.join(", ")
        ),
    });
    Ok(())
}

async fn on_node(client: &Client, arguments: &Arguments, keys: &[Value]) -> Result<Found> {
    let keys = Vec::from_iter(keys.iter().map(Value::to_string));
    let options = GetRowsOptions {
        columns: arguments.columns.clone(),
        min_version: TableVersion(arguments.min_version.cast_unsigned()),
        consistency: arguments.consistency,
    };
    let found = client.get_rows(&arguments.table, &keys, &options).await?;
    Ok(Found {
        version: found.version,
        rows: found.rows,
        missing: found.missing_keys,
        warnings: found.warnings,
    })
}

async fn in_directory(context: &Context, arguments: &Arguments, keys: &[Value]) -> Result<Found> {
    let table = &arguments.table;
    let (scan, warnings) = match arguments.consistency {
        ReadConsistency::Table => (context.reader()?.scan(table, None).await?, Vec::new()),
        consistency => Box::pin(edition::consistent_scan(context, table, consistency)).await?,
    };
    require_version(table, scan.snapshot.version, arguments.min_version)?;

    let columns = Some(arguments.columns.as_slice()).filter(|columns| !columns.is_empty());
    let found = scan.get_rows(keys, columns).await;
    let found = found.map_err(|e| e.context(format!("table {table}")))?;
    let missing = found.missing.iter().filter_map(|at| keys.get(*at as usize));
    Ok(Found {
        version: found.version,
        rows: found.rows,
        missing: missing.map(Value::to_string).collect(),
        warnings,
    })
}
