//! `tidegate pipeline seek`

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use tidegate_change::Result;
use tidegate_client::v1;
use tidegate_pipeline::PipelineSpec;
use tidegate_server::access::Caller;

use super::{File, local_host};
use crate::context::Context;
use crate::render;

#[derive(Debug, Args)]
pub(crate) struct Seek {
    /// Name of a pipeline that is stored in the cluster.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    name: Option<String>,
    /// Pipeline file, for a pipeline that is not stored; - reads stdin.
    #[arg(short = 'f', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The next record to apply: earliest, latest, an offset, or a time such as 2025-01-31T00:00:00Z.
    #[arg(long, value_name = "POSITION")]
    to: String,
    /// Move only this table.
    #[arg(long)]
    table: Option<String>,
    /// Move only in this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Move only in this partition.
    #[arg(long, value_name = "NUMBER")]
    partition: Option<i32>,
    /// Show the moves without making them.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct MoveLine {
    table: Option<String>,
    topic: String,
    partition: i32,
    from: Option<i64>,
    to: Option<i64>,
    skipped: Option<i64>,
    repeated: Option<i64>,
}

pub(super) async fn run(context: &Context, seek: Seek) -> Result<()> {
    let spec = seek.file.map(|path| File { path }.read()).transpose()?;
    let name = match &spec {
        Some(text) => PipelineSpec::from_yaml(text)?.name().to_owned(),
        None => seek.name.unwrap_or_default(),
    };
    let request = v1::SeekPipelineRequest {
        name,
        spec,
        to: seek.to,
        table: seek.table,
        topic: seek.topic,
        partition: seek.partition,
        dry_run: seek.dry_run,
    };
    let moves = send(context, &request).await?;
    let line = |step: v1::PipelineMove| {
        let both = step.to_offset.zip(step.from_offset);
        let distance = both.map(|(to, from)| to - from);
        MoveLine {
            table: step.table,
            topic: step.topic,
            partition: step.partition,
            from: step.from_offset,
            to: step.to_offset,
            skipped: distance.map(|distance| distance.max(0)),
            repeated: distance.map(|distance| (-distance).max(0)),
        }
    };
    let lines: Vec<_> = moves.into_iter().map(line).collect();
    let columns = [
        "table",
        "topic",
        "partition",
        "from",
        "to",
        "skipped",
        "repeated",
    ];
    render::objects(context, &lines, &columns)?;
    if request.dry_run {
        context.say("dry run: nothing was moved");
    }
    Ok(())
}

pub(super) async fn send(
    context: &Context,
    request: &v1::SeekPipelineRequest,
) -> Result<Vec<v1::PipelineMove>> {
    if let Some(client) = context.node()? {
        let spec = request
            .spec
            .as_deref()
            .map(|text| super::hosting::file_for_node(context, text));
        let request = v1::SeekPipelineRequest {
            spec: spec.transpose()?,
            ..request.clone()
        };
        return client.seek_pipeline(&request).await;
    }
    let (host, caller) = (local_host(context).await?, Caller::unrestricted());
    Box::pin(tidegate_pipeline::seek(&host, request, Some(caller.name()))).await
}
