//! `tidegate restore`, `tidegate recover`

use clap::Args;
use tidegate_change::{Code, Error, Result, TableVersion};
use tidegate_server::OwnerChoice;

use crate::context::Context;
use crate::render;

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArguments {
    /// Table name.
    table: String,
    /// The version to return to, as listed by `table history`.
    #[arg(long, value_name = "N")]
    version: u64,
}

pub(crate) async fn restore(context: &Context, arguments: RestoreArguments) -> Result<()> {
    let version = TableVersion(arguments.version);
    let was_v3 = Box::pin(super::warnings::may_be_iceberg_v3(
        context,
        &arguments.table,
    ))
    .await;
    let restored = context
        .writing_backend()?
        .restore(&arguments.table, version)
        .await?;
    if restored.spec_changed {
        context.say(&format!("the spec was also restored to version {version}; repeat any `table alter` that you still need"));
    }
    if restored.spec_changed && was_v3 {
        Box::pin(super::warnings::report_replaced_iceberg(
            context,
            &arguments.table,
        ))
        .await;
    }
    render::object(context, &restored)
}

/// Arguments of `recover`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RecoverArguments {
    /// The lake replaces the one from which it was moved or restored: continue its replication slots, Kafka groups and
    /// catalog entries.
    #[arg(long, conflicts_with = "as_copy")]
    take_over: bool,
    /// The lake is a copy: leave those of the original alone. Mirrors get their own slots, and copy their tables again.
    #[arg(long)]
    as_copy: bool,
}

pub(crate) async fn recover(context: &Context, arguments: RecoverArguments) -> Result<()> {
    let choice = OwnerChoice::from_flags(arguments.take_over, arguments.as_copy)?;
    let report = context.writing_backend()?.recover_lake(choice).await?;
    render::objects(
        context,
        &report,
        &["location", "status", "table", "version", "error"],
    )?;
    match report.iter().filter(|table| table.has_failed()).count() {
        0 => Ok(()),
        failed => Err(Error::new(
            Code::InvalidLocation,
            format!("failed to recover {failed} of {} tables", report.len()),
        )
        .with_hint("fix the listed errors and run `tidegate recover` again")),
    }
}
