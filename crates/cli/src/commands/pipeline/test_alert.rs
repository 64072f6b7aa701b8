//! `tidegate pipeline test-alert`

use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tidegate_change::{Result, WarningCode};
use tidegate_pipeline::PipelineSpec;

use super::{File, history, list, remove_warnings};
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
    if let Err(error) = Box::pin(end_warning(context, &spec)).await {
        context.say(&format!(
            "warning: failed to update the pipeline's status: {error}"
        ));
    }
    render::object(context, &json!({"name": spec.name(), "state": "accepted"}))
}

/// Removes the pipeline's warning about failed deliveries, unless a file named another webhook or format.
async fn end_warning(context: &Context, tested: &PipelineSpec) -> Result<()> {
    let name = tested.name();
    let code = WarningCode::NotifyFailed.as_str();
    let has_warning = list(context).await?.iter().any(|pipeline| {
        pipeline.name == name && pipeline.warnings.iter().any(|warning| warning.code == code)
    });
    if !has_warning {
        return Ok(());
    }
    let saved = PipelineSpec::from_yaml(&history::definition(context, name).await?)?;
    if let (Some(used), Some(accepted)) = (&saved.notify, &tested.notify)
        && used.url == accepted.url
        && used.format == accepted.format
    {
        remove_warnings(context, name, &[code.to_owned()]).await?;
    }
    Ok(())
}
