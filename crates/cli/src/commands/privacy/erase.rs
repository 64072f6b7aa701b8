//! `tidegate erase`

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use serde_json::Value;
use tidegate_change::{Error, Result, Warning, WarningCode};
use tidegate_client::v1;
use tidegate_engine::lineage::VIEW_DEFINITION;

use crate::commands::job::Detach;
use crate::commands::keys::{OnAmbiguity, WrittenKey, parse_keys};
use crate::context::Context;
use crate::render;
use crate::text_file::read_text;

/// Arguments of `erase`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("selection").required(true).multiple(true).args(["key", "keys", "condition"])))]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// A key, such as '{"region": "eu", "id": 7}'. A single-column key may be a bare value. Repeatable.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    key: Vec<String>,
    /// A file with one key on each line, or - for standard input.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Erase the keys of all rows that match this Spark SQL condition.
    #[arg(long = "where", value_name = "SQL", allow_hyphen_values = true)]
    condition: Option<String>,
    /// Show the versions that would be lost, who has not read them, and the bytes to rewrite.
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    /// Also drop newer events of these keys, instead of treating them as new records.
    #[arg(long)]
    block: bool,
    /// Delete versions that a pipeline or flow has not read. It must then reload its table.
    #[arg(long)]
    force: bool,
    /// Fail, and change nothing, if no version of the table has a match.
    #[arg(long)]
    require_match: bool,
    /// Also erase the rows in the tables that are derived from this one. Materialized views are always cleaned.
    #[arg(long)]
    cascade: bool,
    /// Succeed although the receipt lists values that remain.
    #[arg(long)]
    allow_remains: bool,
    #[command(flatten)]
    detach: Detach,
}

/// The keys of `--key`, and then those of the file.
async fn requested_keys(context: &Context, arguments: &Arguments) -> Result<Vec<Value>> {
    let text = arguments.keys.as_deref().map(read_text).transpose()?;
    let mut written = WrittenKey::arguments(&arguments.key);
    if let Some((path, text)) = arguments.keys.as_ref().zip(text.as_ref()) {
        let lines = text
            .lines()
            .zip(1_u64..)
            .filter(|(line, _)| !line.trim().is_empty());
        written.extend(lines.map(|(line, number)| {
            WrittenKey::line(line, format!("{} line {number}", path.display()))
        }));
    }
    parse_keys(context, &arguments.table, &written, OnAmbiguity::Fail).await
}

/// The erasure itself reports a table that cannot be read.
async fn warn_if_view(context: &Context, table: &str) {
    let description = context.backend().describe_table(table).await;
    if description.is_ok_and(|description| {
        description
            .spec
            .spec
            .properties
            .contains_key(VIEW_DEFINITION)
    }) {
        let message = format!(
            "{table} is computed from other tables; erase the rows there first, or a refresh can bring them back"
        );
        context.say(&Warning::new(WarningCode::ViewInexact, message).to_string());
    }
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let keys = requested_keys(context, &arguments).await?;
    let erasure = v1::Erasure {
        keys: keys.iter().map(Value::to_string).collect(),
        condition: arguments.condition.unwrap_or_default(),
        block: arguments.block,
        force: arguments.force,
        ..v1::Erasure::default()
    };
    warn_if_view(context, &arguments.table).await;
    let job = v1::ErasureJob {
        require_match: arguments.require_match,
        cascade: arguments.cascade,
        allow_remains: arguments.allow_remains,
        ..erasure.into()
    };
    submit(
        context,
        &arguments.table,
        job,
        arguments.dry_run,
        &arguments.detach,
    )
    .await
}

/// Runs or starts an erasure, and prints its report and its warnings.
pub(crate) async fn submit(
    context: &Context,
    table: &str,
    mut job: v1::ErasureJob,
    dry_run: bool,
    detach: &Detach,
) -> Result<()> {
    // A cluster uses the caller's identity instead.
    job.erasure.get_or_insert_default().requested_by =
        std::env::var("USER").unwrap_or_else(|_| "local".to_owned());
    if detach.no_wait {
        return detach.start(context, table, job.into()).await;
    }
    let report = context
        .writing_backend()?
        .erase(table, &job, dry_run)
        .await?;
    render::object(context, &report)?;
    let warnings: Option<Vec<Warning>> = serde_json::from_value(report["warnings"].clone())
        .map_err(|e| Error::internal("failed to parse an erasure's warnings").with_source(e))?;
    for warning in warnings.unwrap_or_default() {
        context.say(&warning.to_string());
    }
    if dry_run || job.allow_remains {
        return Ok(());
    }
    tidegate_server::require_complete(&report)
}
