//! `tidegate explain`

use clap::Args;
use serde_json::Value;
use tidegate_change::Result;

use crate::context::Context;
use crate::render;

/// Arguments of `explain`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// The key, such as '{"region": "eu", "id": 7}'. A single-column key may be a bare JSON value.
    #[arg(long, value_name = "JSON", allow_hyphen_values = true, value_parser = str::parse::<Value>)]
    key: Value,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let explanation = context
        .backend()
        .explain(&arguments.table, &arguments.key)
        .await?;
    render::object(context, &explanation)
}
