//! `tidegate config …`

use clap::{Args, Subcommand};
use serde::Serialize;
use tidegate_change::{Error, Result};
use tidegate_client::Client;

use super::serve::{self, NodeOptions};
use crate::context::{CLOCK_VARIABLE, Context};
use crate::render;

/// What can be asked about the configuration.
#[derive(Debug, Subcommand)]
pub(crate) enum Noun {
    /// Show the effective configuration: defaults, overridden by the file, the environment and flags.
    Show(Arguments),
    /// Check a node's configuration.
    Validate(Arguments),
}

/// Arguments of both.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeOptions,
}

/// The configuration in effect.
#[derive(Debug, Serialize)]
struct Effective {
    endpoint: Option<String>,
    local: String,
    lake: String,
    output: &'static str,
    wait_lock: bool,
    memory: u64,
    memory_limit: u64,
    clock: Option<String>,
    node: serde_json::Value,
}

pub(crate) fn run(context: &Context, noun: Noun) -> Result<()> {
    match noun {
        Noun::Show(arguments) => show(context, arguments),
        Noun::Validate(arguments) => {
            let config = serve::load(context, arguments.node)?;
            if let Some(notice) = serve::check_variables(&config)? {
                context.say(&notice);
            }
            serve::warn(&config.warnings());
            context.say("the configuration is valid");
            Ok(())
        }
    }
}

fn show(context: &Context, arguments: Arguments) -> Result<()> {
    let local =
        std::path::absolute(&context.local).map_err(|e| Error::io(context.local.display(), e))?;
    let node = serve::load(context, arguments.node)?;
    let own = || local.join("lake").display().to_string();
    let lake = node.lake.clone().unwrap_or_else(own);
    let memory = context.memory.plan();
    let effective = Effective {
        endpoint: context.cluster().map(Client::address),
        local: local.display().to_string(),
        lake,
        output: context.format.word(),
        wait_lock: context.wait_lock,
        memory: memory.batch,
        memory_limit: memory.limit,
        clock: std::env::var(CLOCK_VARIABLE).ok(),
        node: serde_json::to_value(node)
            .map_err(|e| Error::internal("failed to serialize the configuration").with_source(e))?,
    };
    render::object(context, &effective)
}
