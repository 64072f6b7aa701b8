//! `tidegate rejects`

use clap::Args;
use tidegate_change::{Code, Error, Result};
use tidegate_client::flight::{RejectsTicket, Ticket};

use crate::backend::BatchStatus;
use crate::context::Context;
use crate::{commands, render};

/// Arguments of `rejects`. `replay` is not a subcommand, so that a table of that name can still be listed.
#[derive(Debug, Args)]
#[command(
    override_usage = "tidegate rejects [OPTIONS] <TABLE>\n       tidegate rejects replay [OPTIONS] <TABLE>"
)]
pub(crate) struct Arguments {
    /// Table name. Its events are printed with reason and position. With `replay` before it, applies the quarantined events under the current spec, once.
    table: String,
    #[arg(hide = true, value_name = "TABLE", conflicts_with = "limit")]
    replayed: Option<String>,
    /// Maximum number of rows.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// With `replay`: report the result without committing it.
    #[arg(long, requires = "replayed")]
    dry_run: bool,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    match &arguments.replayed {
        None => {
            let ticket = RejectsTicket {
                table: arguments.table.clone(),
                limit: arguments.limit,
            };
            commands::print_ticket(context, Ticket::Rejects(ticket)).await
        }
        Some(table) if arguments.table == "replay" => {
            replay(context, table, arguments.dry_run).await
        }
        Some(_) => Err(Error::new(
            Code::InvalidArgument,
            "expected `rejects TABLE` or `rejects replay TABLE`",
        )),
    }
}

async fn replay(context: &Context, table: &str, dry_run: bool) -> Result<()> {
    let Some(result) = context
        .writing_backend()?
        .replay_rejects(table, dry_run)
        .await?
    else {
        context
            .say("nothing to replay; malformed and expired events must be resent from the source");
        return render::object(context, &serde_json::json!({"table": table, "events": 0}));
    };
    if dry_run {
        context.say("dry run: nothing is applied");
    }
    commands::batch::report(context, &BatchStatus::Done(Box::new(result)), dry_run)
}
