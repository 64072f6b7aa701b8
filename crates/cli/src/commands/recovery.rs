//! `tidegate restore`, `tidegate recover`

use clap::Args;
use tidegate_change::{Code, Error, Result, TableVersion};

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

pub(crate) async fn recover(context: &Context) -> Result<()> {
    let report = context.writing_backend()?.recover_lake().await?;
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
