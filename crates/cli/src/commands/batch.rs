//! `tidegate batch …`

use std::io::IsTerminal;
use std::time::Duration;

use clap::{Args, Subcommand};
use tidegate_change::Result;
use tidegate_client::v1::BatchProgress;
use tidegate_query::output::OutputFormat;

use super::apply::span;
use crate::backend::BatchStatus;
use crate::context::Context;
use crate::progress::BatchBars;
use crate::render;

/// What can be asked about batches.
#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// List the batches of a table, latest first.
    List(ListArguments),
    /// Show the result or status of a batch.
    Show(ShowArguments),
    /// Wait for a batch of a cluster and show its result.
    Wait(WaitArguments),
    /// Cancel a batch on a cluster, unless it is already committing.
    Cancel(ShowArguments),
}

/// Arguments of `list`.
#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Table name.
    table: String,
    /// Maximum number of batches.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

/// Arguments of `show` and `cancel`.
#[derive(Debug, Args)]
pub(crate) struct ShowArguments {
    /// Table name.
    table: String,
    /// Batch id.
    batch_id: String,
}

/// Arguments of `wait`.
#[derive(Debug, Args)]
pub(crate) struct WaitArguments {
    /// Table name.
    table: String,
    /// Batch id.
    batch_id: String,
    /// Stop waiting after this time, such as 30s or 5m.
    #[arg(long, value_name = "DURATION", value_parser = span)]
    timeout: Option<Duration>,
}

/// Columns of `list`, also of an empty one.
const LIST_COLUMNS: [&str; 10] = [
    "batch_id",
    "state",
    "version",
    "events",
    "inserted",
    "updated",
    "deleted",
    "quarantined",
    "watermark",
    "seconds",
];

pub(crate) async fn run(context: &Context, noun: Noun) -> Result<()> {
    let status = match noun {
        Noun::List(ListArguments { table, limit }) => {
            let lines = context
                .backend()
                .list_batches(&table, limit.unwrap_or(usize::MAX))
                .await?;
            return render::objects(context, &lines, &LIST_COLUMNS);
        }
        Noun::Show(ShowArguments { table, batch_id }) => {
            context.backend().batch(&table, &batch_id).await?
        }
        Noun::Wait(arguments) => wait(context, &arguments).await?,
        Noun::Cancel(ShowArguments { table, batch_id }) => {
            let client = context.require_node("batch cancel")?;
            BatchStatus::of(client.cancel_batch(&table, &batch_id).await?)?
        }
    };
    warn(context, &status);
    render::object(context, &status)
}

/// Prints the status of a batch that this command submitted. On a terminal, a summary replaces the table of counters.
pub(crate) fn report(context: &Context, status: &BatchStatus, is_dry_run: bool) -> Result<()> {
    warn(context, status);
    let is_brief = context.format == OutputFormat::Table && std::io::stdout().is_terminal();
    match status {
        BatchStatus::Done(result) if is_brief => {
            render::text(context, &render::summary(result, is_dry_run))
        }
        _ => render::object(context, status),
    }
}

fn warn(context: &Context, status: &BatchStatus) {
    if let BatchStatus::Done(result) = status {
        for warning in &result.warnings {
            context.say(&warning.to_string());
        }
    }
}

async fn wait(context: &Context, arguments: &WaitArguments) -> Result<BatchStatus> {
    let client = context.require_node("batch wait")?;
    let (table, batch_id) = (&arguments.table, &arguments.batch_id);
    let bars = BatchBars::start(context, table);
    let report = |progress: &BatchProgress| bars.show(progress);
    let outcome = client
        .wait_for_batch(table, batch_id, arguments.timeout, report)
        .await;
    bars.finish();
    Ok(BatchStatus::Done(Box::new(outcome?)))
}
