//! The pipelines, flows and materialized views that read a table or its source, and so have copies of its rows.

use serde::Serialize;
use serde_json::Value;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::{PIPELINE_PREFIX, PipelineRecord, State, TableId};

use crate::embedded::Embedded;

/// The property that holds the query of a materialized view.
const VIEW_DEFINITION: &str = "view.definition";

/// A table that is filled from the erased one, or from the same source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Consumer {
    pub table: String,
    /// The pipeline or flow; none for a materialized view, which reads only the latest version.
    pub pipeline: Option<String>,
    /// The first version that it has not read, if it reads the feed.
    pub next_version: Option<u64>,
    /// Whether it needs a version that the erasure deletes.
    pub is_behind: bool,
    #[serde(skip)]
    pub is_running: bool,
}

/// The readers of a table's feed. Those that have not come to version `needed` are behind.
pub(super) fn of_feed(state: &State, source: &TableId, needed: u64) -> Vec<Consumer> {
    let (suffix, mut found) = (format!(":delta/{source}"), Vec::new());
    for table in state.tables.values() {
        for (position, next) in &table.offsets {
            let Some(pipeline) = position
                .strip_prefix(PIPELINE_PREFIX)
                .and_then(|own| own.strip_suffix(&suffix))
            else {
                continue;
            };
            // The table of a dropped pipeline still has its copies.
            let record = state.pipelines.get(pipeline);
            let next = record
                .and_then(|own| passed(own, &table.name, source))
                .unwrap_or(0)
                .max(u64::try_from(*next).unwrap_or(0));
            found.push(Consumer {
                table: table.name.clone(),
                pipeline: Some(pipeline.to_owned()),
                next_version: Some(next),
                is_behind: record.is_some() && next < needed,
                is_running: record.is_some_and(|own| own.definition.is_some() && !own.is_paused),
            });
        }
    }
    found.sort_by(|a, b| a.table.cmp(&b.table));
    found
}

/// The other tables that a table's pipelines fill from its sources, such as a mirror's history table.
fn of_same_source(state: &State, table: &str) -> Vec<Consumer> {
    let mut found = Vec::new();
    for (pipeline, record) in &state.pipelines {
        let sources_of = |table: &str| progress(record, table)?["sources"].as_array().cloned();
        let Some(sources) = sources_of(table) else {
            continue;
        };
        for other in state.tables.values().filter(|other| other.name != table) {
            let theirs = sources_of(&other.name).unwrap_or_default();
            if theirs.iter().any(|source| sources.contains(source)) {
                found.push(Consumer {
                    table: other.name.clone(),
                    pipeline: Some(pipeline.clone()),
                    next_version: None,
                    is_behind: false,
                    is_running: false,
                });
            }
        }
    }
    found
}

/// What a pipeline's checkpoint records about a table.
fn progress(record: &PipelineRecord, table: &str) -> Option<Value> {
    let part = record.parts.saved().get(&format!("table/{table}"))?;
    part.parse::<Value>()
        .ok()?
        .get_mut("progress")
        .map(Value::take)
}

/// A pipeline passes versions without changes in its checkpoint, and commits nothing to the table.
fn passed(record: &PipelineRecord, table: &str, source: &TableId) -> Option<u64> {
    let feed = &progress(record, table)?["feed"];
    feed[1].as_u64().filter(|_| feed[0] == source.0.as_str())
}

pub(super) fn require_current(table: &str, consumers: &[Consumer]) -> Result<()> {
    let names = Vec::from_iter(
        consumers
            .iter()
            .filter(|own| own.is_behind)
            .filter_map(|own| own.pipeline.as_deref()),
    );
    if names.is_empty() {
        return Ok(());
    }
    let message = format!(
        "table {table}: the rows are deleted, but their files remain until these pipelines or flows have read that: {}",
        names.join(", ")
    );
    Err(Error::new(Code::ConsumerBehind, message)
        .with_hint("run them and repeat the erasure; with --force they must reload their tables"))
}

/// Whether a view's definition has the last part of a table's name as a word.
fn names_table(definition: &str, table: &str) -> bool {
    let text = definition.replace("\\n", " ");
    let name = table.rsplit('.').next().unwrap_or(table);
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != '-')
        .any(|word| word.eq_ignore_ascii_case(name))
}

impl Embedded {
    pub(super) async fn consumers(&self, table: &str, needed: u64) -> Result<Vec<Consumer>> {
        let ((id, _), reader) = (
            self.coordinator.table_named(table).await?,
            self.current_reader().await?,
        );
        let state = self.member().state();
        let mut found = of_feed(&state, &id, needed);
        found.extend(of_same_source(&state, table));
        let may_be_view = state
            .tables
            .values()
            .filter(|own| own.offsets.is_empty() && own.head.is_some() && own.name != table);
        for name in Vec::from_iter(may_be_view.map(|own| own.name.clone())) {
            let properties = match reader.resolved(&name).await {
                Ok(resolved) => resolved.spec.properties,
                Err(error) => {
                    tracing::warn!(table = name, %error, "failed to check whether a table is a view of an erased one");
                    continue;
                }
            };
            if properties
                .get(VIEW_DEFINITION)
                .is_some_and(|own| names_table(own, table))
            {
                found.push(Consumer {
                    table: name,
                    pipeline: None,
                    next_version: None,
                    is_behind: false,
                    is_running: false,
                });
            }
        }
        Ok(found)
    }
}
