//! `tidegate rejects`

use clap::Args;
use tidegate_change::Result;
use tidegate_client::flight::{RejectsTicket, Ticket};

use crate::commands;
use crate::context::Context;

/// Arguments of `rejects`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    pub(crate) table: String,
    /// Maximum number of rows.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<u64>,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let ticket = RejectsTicket {
        table: arguments.table.clone(),
        limit: arguments.limit,
    };
    commands::print_ticket(context, Ticket::Rejects(ticket)).await
}
