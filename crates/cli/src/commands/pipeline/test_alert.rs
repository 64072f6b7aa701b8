//! `tidegate pipeline test-alert`

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tidegate_change::Result;
use tidegate_pipeline::PipelineSpec;

use super::{File, history};
use crate::context::Context;
use crate::render;

#[derive(Debug, Args)]
pub(crate) struct TestAlert {
    /// Pipeline name.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    name: Option<String>,
    /// Pipeline file to use instead of a name; - reads stdin.
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
}

pub(super) async fn run(context: &Context, arguments: TestAlert) -> Result<()> {
    let text = match arguments.file {
        Some(path) => File { path }.read()?,
        None => history::definition(context, &arguments.name.unwrap_or_default()).await?,
    };
    let spec = PipelineSpec::from_yaml(&text)?;
    // The process that runs pipelines may have other secrets and another network than this one.
    match context.node()? {
        Some(client) => client.send_test_alert(&text).await?,
        None => tidegate_pipeline::send_test_alert(&spec).await?,
    }
    context.say("the webhook accepted the test alert; check that the message has appeared");
    render::object(context, &json!({"name": spec.name(), "state": "accepted"}))
}
