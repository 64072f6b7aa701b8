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

/// The longest message or hint in a cell. A longer one would widen every line of the table.
const CELL_CHARS_MAX: usize = 60;

#[derive(Serialize)]
struct EventLine {
    time: Option<String>,
    kind: String,
    table: Option<String>,
    by: Option<String>,
    node: Value,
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
    #[serde(flatten)]
    others: serde_json::Map<String, Value>,
}

pub(super) async fn events(context: &Context, name: &str) -> Result<()> {
    let events = match context.cluster() {
        Some(client) => client.list_pipeline_events(name).await?,
        None => tidegate_pipeline::local_events(&context.local, name)?,
    };
    let nodes = render::NodeNames::of(context).await;
    let line = |event: v1::PipelineEvent| EventLine {
        time: event.occurred_at.as_ref().map(timestamp_ms).map(time_text),
        kind: event.kind,
        table: event.table,
        by: event.by,
        node: nodes.name(event.node_id),
        code: event.code,
        message: nodes.in_text(&event.message),
        hint: event.hint,
    };
    let mut lines: Vec<_> = events.into_iter().map(line).collect();
    let mut notes = Vec::new();
    if context.format == OutputFormat::Table {
        for line in &mut lines {
            for cell in std::iter::once(&mut line.message).chain(&mut line.hint) {
                shorten(cell, &mut notes);
            }
        }
    }
    let columns = [
        "time", "kind", "table", "by", "node", "code", "message", "hint",
    ];
    render::objects(context, &lines, &columns)?;
    let mut output = context.output();
    for (index, note) in notes.iter().enumerate() {
        writeln!(output, "[{}] {note}", index + 1).map_err(|e| Error::io("output", e))?;
    }
    output.flush().map_err(|e| Error::io("output", e))
}

/// Moves a long text to the notes below the table, and leaves its start and the note's number.
fn shorten(cell: &mut String, notes: &mut Vec<String>) {
    let first_line = cell.lines().next().unwrap_or_default();
    let start: String = first_line.chars().take(CELL_CHARS_MAX).collect();
    if start == *cell {
        return;
    }
    let index = notes
        .iter()
        .position(|note| note == cell)
        .unwrap_or(notes.len());
    if index == notes.len() {
        notes.push(cell.clone());
    }
    *cell = format!("{start}… [{}]", index + 1);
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
