//! `tidegate optimize`, `tidegate vacuum`, `tidegate verify`

use clap::Args;
use tidegate_change::Result;

use crate::context::Context;
use crate::render;

/// Arguments of `optimize`.
#[derive(Debug, Args)]
pub(crate) struct OptimizeArguments {
    /// The table.
    table: String,
    /// Rewrite all files, also those that are large and without dead rows.
    #[arg(long)]
    full: bool,
}

/// Arguments of `vacuum`.
#[derive(Debug, Args)]
pub(crate) struct VacuumArguments {
    /// The table.
    table: String,
    /// Say what would go, and delete nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Arguments of `verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArguments {
    /// The table.
    table: String,
    /// Compare the key index with all rows too, which reads the keys of the whole table.
    #[arg(long)]
    index: bool,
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
        context.say("there is more: run it again");
    }
    render::object(context, &report)
}

pub(crate) async fn verify(context: &Context, arguments: VerifyArguments) -> Result<()> {
    let table = &arguments.table;
    let check = context.backend().verify(table, arguments.index).await?;
    render::object(context, &check)?;
    check.require_agreement(table)
}
