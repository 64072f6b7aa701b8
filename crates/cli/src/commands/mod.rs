//! One file a noun: its arguments and what it does with them.

pub(crate) mod apply;
pub(crate) mod batch;
pub(crate) mod changes;
pub(crate) mod cluster;
mod compare;
pub(crate) mod completions;
pub(crate) mod config;
mod connect;
pub(crate) mod demo;
pub(crate) mod explain;
pub(crate) mod export;
pub(crate) mod get;
pub(crate) mod init;
pub(crate) mod job;
mod keys;
pub(crate) mod maintenance;
#[cfg(feature = "full")]
pub(crate) mod pipeline;
pub(crate) mod privacy;
pub(crate) mod read;
pub(crate) mod recovery;
pub(crate) mod reference;
pub(crate) mod rejects;
mod scratch;
pub(crate) mod seed;
pub(crate) mod serve;
mod sources;
#[cfg(feature = "full")]
pub(crate) mod sql;
pub(crate) mod table;
pub(crate) mod token;
#[cfg(feature = "full")]
pub(crate) mod upgrade;
pub(crate) mod warnings;

use std::ffi::OsString;

use clap::CommandFactory;
use tidegate_change::{Code, Error, Result, spelling};
use tidegate_client::flight::Ticket;
use tidegate_query::Rows;
use tidegate_query::output::row_writer;

use crate::arguments::Cli;
use crate::context::Context;

/// Reserved command names.
const LATER: [&str; 1] = ["query"];

/// Refuses a command that this build does not have.
pub(crate) fn later(words: &[OsString]) -> Result<()> {
    let word = words
        .first()
        .map(|word| word.to_string_lossy().into_owned())
        .unwrap_or_default();
    if LATER.contains(&word.as_str()) {
        let message = format!("command {word} is not supported");
        return Err(Error::new(Code::Unsupported, message)
            .with_hint("`tidegate --help` lists the commands"));
    }
    let error = Error::new(Code::InvalidArgument, format!("unknown command {word:?}"));
    let command = Cli::command();
    let known = command
        .get_subcommands()
        .filter(|known| !known.is_hide_set());
    Err(
        match spelling::nearest(&word, known.map(clap::Command::get_name)) {
            Some(known) => error.with_hint(format!("did you mean `{known}`?")),
            None => error.with_hint("`tidegate --help` lists the commands"),
        },
    )
}

/// Prints rows in the form of `--output`.
pub(crate) async fn print(context: &Context, mut rows: Rows) -> Result<()> {
    let mut writer = row_writer(context.format, rows.schema(), context.output())?;
    while let Some(batch) = rows.next_batch().await? {
        writer.write(&batch)?;
    }
    let escaped = writer.take_escaped_cells();
    writer.finish()?;
    context.report_escaped(escaped);
    Ok(())
}

/// Prints the rows of a ticket.
pub(crate) async fn print_ticket(context: &Context, ticket: Ticket) -> Result<()> {
    print(context, context.backend().rows(ticket).await?.rows).await
}
