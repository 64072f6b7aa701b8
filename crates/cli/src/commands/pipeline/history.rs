//! `tidegate pipeline events` and `tidegate pipeline show`

use std::io::Write;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::{Error, Result};
use tidegate_client::{timestamp_ms, v1};
use tidegate_query::output::OutputFormat;

use super::output::time_text;
use crate::context::Context;
use crate::render;

#[derive(Serialize)]
struct EventLine {
    time: Option<String>,
    kind: String,
    table: Option<String>,
    by: Option<String>,
    node: Option<u64>,
    code: Option<String>,
    message: String,
    hint: Option<String>,
}

/// A pipeline file, with its sections in their usual order.
#[derive(Serialize, Deserialize)]
struct Sections {
    name: Value,
    source: Value,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    trigger: Value,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    verify: Value,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    defaults: Value,
    tables: Value,
}

pub(super) async fn events(context: &Context, name: &str) -> Result<()> {
    let events = match context.cluster() {
        Some(client) => client.list_pipeline_events(name).await?,
        None => tidegate_pipeline::local_events(&context.local, name)?,
    };
    let line = |event: v1::PipelineEvent| EventLine {
        time: event.occurred_at.as_ref().map(timestamp_ms).map(time_text),
        kind: event.kind,
        table: event.table,
        by: event.by,
        node: event.node_id,
        code: event.code,
        message: event.message,
        hint: event.hint,
    };
    let lines: Vec<_> = events.into_iter().map(line).collect();
    let columns = [
        "time", "kind", "table", "by", "node", "code", "message", "hint",
    ];
    render::objects(context, &lines, &columns)
}

/// The pipeline's file as JSON, without secrets.
pub(super) async fn definition(context: &Context, name: &str) -> Result<String> {
    match context.cluster() {
        Some(client) => client.get_pipeline_definition(name).await,
        None => Ok(tidegate_pipeline::local_definition(&context.local, name)?.to_string()),
    }
}

pub(super) async fn show(context: &Context, name: &str) -> Result<()> {
    let json = definition(context, name).await?;
    let file: Sections = serde_json::from_str(&json)
        .map_err(|e| Error::corrupt("invalid stored pipeline file").with_source(e))?;
    if context.format != OutputFormat::Table {
        return render::object(context, &file);
    }
    let mut output = context.output();
    output
        .write_all(render::yaml::to_string(&file)?.as_bytes())
        .and_then(|()| output.flush())
        .map_err(|e| Error::io("output", e))
}
