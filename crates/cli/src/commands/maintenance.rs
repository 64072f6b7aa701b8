//! `tidegate optimize`, `tidegate vacuum`, `tidegate verify`

use clap::Args;
use tidegate_change::Result;

use crate::context::Context;
use crate::render;

/// Arguments of `optimize`.
#[derive(Debug, Args)]
pub(crate) struct OptimizeArguments {
    /// Table name.
    table: String,
    /// Rewrite all files, including large files without deleted rows.
    #[arg(long)]
    full: bool,
}

/// Arguments of `vacuum`.
#[derive(Debug, Args)]
pub(crate) struct VacuumArguments {
    /// Table name.
    table: String,
    /// List the files that would be deleted, without deleting them.
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArguments {
    /// Table name.
    table: String,
    /// Also check the key index. Reads every key of the table.
    #[arg(long)]
    index: bool,
    /// Compare the rows with a dump of the source, and list missing, extra and different keys.
    #[arg(long, value_name = "SOURCE", num_args = 1..)]
    against: Vec<String>,
    /// Maximum number of differences that --against lists; all are counted.
    #[arg(long, value_name = "N", default_value_t = 100, requires = "against")]
    limit: usize,
}

pub(crate) async fn optimize(context: &Context, arguments: OptimizeArguments) -> Result<()> {
    let (table, full) = (arguments.table, arguments.full);
    let done = context.backend().optimize(&table, full).await?;
    render::object(context, &done)
}

pub(crate) async fn vacuum(context: &Context, arguments: VacuumArguments) -> Result<()> {
    let (table, dry_run) = (arguments.table, arguments.dry_run);
    let report = context.backend().vacuum(&table, dry_run).await?;
    if report.has_more {
        context.say("more files have expired; run vacuum again");
    }
    render::object(context, &report)
}

pub(crate) async fn verify(context: &Context, arguments: VerifyArguments) -> Result<()> {
    let table = &arguments.table;
    let check = context.backend().verify(table, arguments.index).await?;
    if !arguments.against.is_empty() && check.differences_count == 0 {
        return Box::pin(super::compare::run(
            context,
            table,
            &arguments.against,
            arguments.limit,
        ))
        .await;
    }
    render::object(context, &check)?;
    check
        .require_agreement(table)
        .map_err(|error| match check.rows {
            // The index was compared, so all files are intact.
            Some(_) => error.with_hint(format!(
                "`tidegate optimize {table} --full` removes duplicate tombstones"
            )),
            None => error,
        })
}
