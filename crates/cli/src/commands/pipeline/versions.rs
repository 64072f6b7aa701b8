//! `tidegate pipeline versions`

use std::time::Duration;

use clap::Args;
use serde::Serialize;
use tidegate_change::Result;
use tidegate_client::{timestamp_ms, v1};
use tidegate_pipeline::{local_versions, wait_for_local};

use super::output::time_text;
use crate::commands::apply::span;
use crate::context::Context;
use crate::render;

const TIMEOUT: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Args)]
pub(crate) struct Versions {
    /// Pipeline name.
    name: String,
    /// Wait until a mirror has every transaction that its database has committed so far.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, such as 30s or 1h. The default is 10m.
    #[arg(long, value_name = "DURATION", requires = "wait", value_parser = span)]
    timeout: Option<Duration>,
}

#[derive(Serialize)]
struct Line<'a> {
    table: &'a str,
    version: i64,
    exact: bool,
    position: Option<i64>,
    position_text: Option<&'a str>,
    completed_at: Option<&'a str>,
    location: &'a str,
}

async fn read(context: &Context, arguments: &Versions) -> Result<v1::PipelineVersions> {
    let (name, timeout) = (&arguments.name, arguments.timeout.unwrap_or(TIMEOUT));
    let reader = || context.reader();
    match (context.cluster(), arguments.wait) {
        (Some(client), true) => client.wait_for_pipeline(name, timeout).await,
        (Some(client), false) => client.get_pipeline_versions(name, None).await,
        (None, true) => wait_for_local(&context.local, name, reader, timeout).await,
        (None, false) => local_versions(&context.local, name, reader, None),
    }
}

pub(super) async fn run(context: &Context, arguments: Versions) -> Result<()> {
    let (name, versions) = (&arguments.name, read(context, &arguments).await?);
    if !versions.ready {
        return Err(versions.error(name, None));
    }
    if let Some(reason) = &versions.reason {
        context.say(&format!(
            "pipeline {name}: later versions are not available, because {reason}"
        ));
    }
    let time = versions
        .completed_at
        .as_ref()
        .map(timestamp_ms)
        .map(time_text);
    let lines = versions.tables.iter().map(|own| Line {
        table: &own.table,
        version: own.version,
        exact: own.exact,
        position: versions.position,
        position_text: versions.position_text.as_deref(),
        completed_at: time.as_deref(),
        location: &own.location,
    });
    let columns = [
        "table",
        "version",
        "exact",
        "position",
        "position_text",
        "completed_at",
        "location",
    ];
    render::objects(context, &Vec::from_iter(lines), &columns)
}
