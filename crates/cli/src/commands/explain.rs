//! `tidegate explain`

use clap::Args;
use tidegate_change::Result;

use crate::commands::keys::{OnAmbiguity, WrittenKey, parse_keys};
use crate::context::Context;
use crate::render;

/// Arguments of `explain`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Table name.
    table: String,
    /// The key, such as '{"region": "eu", "id": 7}'. A single-column key may be a bare value.
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    key: String,
}

pub(crate) async fn run(context: &Context, arguments: &Arguments) -> Result<()> {
    let written = WrittenKey::arguments(std::slice::from_ref(&arguments.key));
    let keys = parse_keys(context, &arguments.table, &written, OnAmbiguity::TakeStored).await?;
    let explanation = context
        .backend()
        .explain(&arguments.table, &keys[0])
        .await?;
    render::object(context, &explanation)
}
