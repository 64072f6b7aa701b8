//! `tidegate table seed`

use arrow::array::AsArray;
use clap::Args;
use tidegate_change::Result;

use crate::context::Context;
use crate::edition;

/// Arguments of `table seed`.
#[derive(Debug, Args)]
pub(crate) struct SeedArguments {
    /// Table name.
    table: String,
    /// The path or URL of a Delta table.
    #[arg(required_unless_present = "query")]
    location: Option<String>,
    /// A query instead, which can rename, filter or correct the rows.
    #[arg(long, value_name = "SQL", conflicts_with = "location")]
    query: Option<String>,
    /// The name of a further seed. A table takes each seed once, until it is truncated or restored to an earlier version.
    #[arg(long, default_value = "table-seed", hide_default_value = true)]
    name: String,
}

pub(crate) async fn run(context: &Context, arguments: &SeedArguments) -> Result<()> {
    // The statement would create a missing table, without keys.
    context.backend().sources(&arguments.table).await?;

    let quoted = |name: &str| format!("`{}`", name.replace('`', "``"));
    let table = Vec::from_iter(arguments.table.split('.').map(quoted)).join(".");
    let rows = match &arguments.location {
        Some(location) if location.contains('/') => {
            format!("SELECT * FROM delta.{}", quoted(location))
        }
        // Without a slash, it would be the name of a table.
        Some(directory) => format!("SELECT * FROM delta.{}", quoted(&format!("./{directory}"))),
        None => arguments.query.clone().unwrap_or_default(),
    };
    let name = quoted(&arguments.name);
    let statement = format!("CREATE FLOW {name} AS INSERT INTO ONCE {table} BY NAME\n{rows}");

    let mut result = edition::query(context, statement).await?;
    while let Some(batch) = result.next_batch().await? {
        let lines = batch.column(0).as_string::<i32>();
        lines.iter().flatten().for_each(|line| context.say(line));
    }
    Ok(())
}
