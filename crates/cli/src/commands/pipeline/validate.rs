//! `tidegate pipeline validate` and `tidegate pipeline discover`

use clap::Args;
use serde::Serialize;
use serde_json::json;
use tidegate_change::{Code, Error, Result};
use tidegate_client::v1;
use tidegate_pipeline::{Failure, PipelineSpec};
use tidegate_query::output::OutputFormat;

use super::hosting::file_for_node;
use super::{Input, local_host, output, running};
use crate::context::Context;
use crate::render;

#[derive(Debug, Args)]
pub(crate) struct Validate {
    #[command(flatten)]
    input: Input,
    /// Log in to Kafka, and decode its latest records. This is the default with OAuth, MSK IAM or Glue's schema registry.
    #[arg(long, conflicts_with = "sources")]
    connect: bool,
    /// Check only the file, without connecting to its source.
    #[arg(long, conflicts_with_all = ["sources", "connect"])]
    offline: bool,
}

#[derive(Serialize)]
struct PlanLine {
    table: String,
    action: String,
    rows: Option<u64>,
    bytes: Option<u64>,
    reason: String,
}

impl From<v1::PipelinePlanStep> for PlanLine {
    fn from(step: v1::PipelinePlanStep) -> Self {
        Self {
            table: step.table,
            action: step.action,
            rows: step.rows_count,
            bytes: step.size_bytes,
            reason: step.reason,
        }
    }
}

async fn inspect_source(
    context: &Context,
    text: &str,
    sources: &[String],
) -> Result<v1::DiscoverPipelineResponse> {
    if let Some(client) = context.node()? {
        return client
            .plan_pipeline(
                &file_for_node(context, text)?,
                &running::absolute(context, sources),
            )
            .await;
    }
    let spec = PipelineSpec::from_yaml(text)?.with_sources(sources)?;
    tidegate_pipeline::discover_with_plan(&local_host(context).await?, &spec).await
}

pub(super) async fn discover(context: &Context, input: &Input) -> Result<()> {
    let found = inspect_source(context, &input.file.read()?, &input.sources).await?;
    output::routes(context, found.routes)
}

async fn sample_source(context: &Context, text: &str) -> Result<v1::DiscoverPipelineResponse> {
    if let Some(client) = context.node()? {
        return client.sample_pipeline(&file_for_node(context, text)?).await;
    }
    let spec = PipelineSpec::from_yaml(text)?;
    tidegate_pipeline::sample_with_plan(&local_host(context).await?, &spec).await
}

pub(super) async fn validate(context: &Context, arguments: &Validate) -> Result<()> {
    let input = &arguments.input;
    let text = input.file.read()?;
    let spec = PipelineSpec::from_yaml(&text)?;
    let mut result = json!({"name": spec.name(), "valid": true});
    let reads_all = !input.sources.is_empty() || spec.reads_database();
    if arguments.offline || !(reads_all || arguments.connect || spec.source.uses_tokens()) {
        return render::object(context, &result);
    }

    let found = if reads_all {
        Box::pin(inspect_source(context, &text, &input.sources)).await?
    } else {
        Box::pin(sample_source(context, &text)).await?
    };
    if found.routes.is_empty() && !reads_all {
        context.say("connected to the source, which has no recent records to decode");
        return render::object(context, &result);
    }
    let plan = Vec::from_iter(found.plan.into_iter().map(PlanLine::from));
    let shows_plan = context.format == OutputFormat::Table && !plan.is_empty();
    if shows_plan {
        render::objects(
            context,
            &plan,
            &["table", "action", "rows", "bytes", "reason"],
        )?;
    }
    if let Some(error) = found.routes.iter().find_map(|route| route.error.clone()) {
        if !shows_plan {
            output::routes(context, found.routes)?;
        }
        return Err((&Failure::from(error)).into());
    }
    let has_target = found.routes.iter().any(|route| route.table.is_some());
    if !has_target && !reads_all {
        context.say("no entry in `tables` matches the latest records");
    } else if !has_target {
        return Err(Error::new(
            Code::InvalidSpec,
            "no entry in `tables` matches a table of the source",
        )
        .with_hint("`tidegate pipeline discover` lists the source's tables"));
    }
    if matches!(context.format, OutputFormat::Json | OutputFormat::JsonLines) {
        result["plan"] = json!(plan);
    } else if plan.is_empty() && has_target {
        context.say("the tables already match the file");
    }
    render::object(context, &result)
}
