//! `tidegate table hide`

use clap::Args;
use tidegate_change::{Code, Error, Result};
use tidegate_client::v1;

use super::erase::submit;
use crate::commands::job::Detach;
use crate::context::Context;

/// Arguments of `table hide`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// Mask a column, such as email=hash or phone=null. Repeatable.
    #[arg(long, value_name = "COLUMN=MASK", value_parser = parse_mask)]
    mask: Vec<(String, String)>,
    /// Remove a column, and ignore it from now on. Repeatable.
    #[arg(long, value_name = "COLUMN")]
    exclude: Vec<String>,
    /// The key of the hashes, as env:NAME or file:PATH, if the table has none yet.
    #[arg(long, value_name = "SECRET")]
    mask_secret: Option<String>,
    /// Hide no column, but delete the earlier versions and rejected records of a table whose source has hidden one.
    #[arg(long, conflicts_with_all = ["mask", "exclude"])]
    derived: bool,
    /// Show the versions that would be lost, who has not read them, and the bytes to rewrite.
    #[arg(long, conflicts_with = "no_wait")]
    dry_run: bool,
    /// Delete versions that a pipeline or flow has not read. It must then reload its table.
    #[arg(long)]
    force: bool,
    /// Succeed although the receipt lists values that remain.
    #[arg(long)]
    allow_remains: bool,
    #[command(flatten)]
    detach: Detach,
}

fn parse_mask(text: &str) -> std::result::Result<(String, String), &'static str> {
    match text.rsplit_once('=') {
        Some((column, mask @ ("hash" | "null"))) => Ok((column.to_owned(), mask.to_owned())),
        _ => Err("expected COLUMN=hash or COLUMN=null"),
    }
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let table = &arguments.table;
    if arguments.mask.is_empty() && arguments.exclude.is_empty() && !arguments.derived {
        let description = context.backend().describe_table(table).await?;
        if !description.spec.spec.guards_rejects() {
            let message = format!("table {table} has no hidden columns");
            return Err(Error::new(Code::InvalidArgument, message)
                .with_hint("use --mask, --exclude or --derived"));
        }
    }
    let erasure = v1::Erasure {
        force: arguments.force,
        ..v1::Erasure::default()
    };
    let job = v1::ErasureJob {
        hide: Some(v1::HideColumns {
            masks: arguments.mask.into_iter().collect(),
            excluded: arguments.exclude,
            mask_secret: arguments.mask_secret.unwrap_or_default(),
        }),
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
