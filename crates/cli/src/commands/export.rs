//! `tidegate export`

use clap::Args;
use tidegate_change::{Result, TableVersion};
use tidegate_client::flight::{ReadTicket, Ticket};

use super::read::signed_version;
use crate::context::Context;
use crate::render;

/// Arguments of `export`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// A directory, or an s3://, gs:// or az:// URL. It must be empty or hold an earlier export, which is replaced.
    location: String,
    /// The version to export; defaults to the latest.
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    version: Option<String>,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<()> {
    let (backend, table) = (context.backend(), &arguments.table);
    let version = match &arguments.version {
        Some(text) => signed_version("--version", text)?,
        None => backend.describe_table(table).await?.version.0.cast_signed(),
    };
    let ticket = ReadTicket {
        table: table.clone(),
        version: Some(version),
        order: true,
        ..ReadTicket::default()
    };
    let rows = backend.rows(Ticket::Read(ticket)).await?.rows;
    let (source, options) = (
        (table.as_str(), TableVersion(version.unsigned_abs())),
        context.open_options(),
    );
    let exported = Box::pin(tidegate_server::export(
        source,
        rows,
        &arguments.location,
        &options,
    ));
    render::object(context, &exported.await?)
}
