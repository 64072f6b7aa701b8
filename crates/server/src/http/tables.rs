//! Handlers for table metadata. They use this node's copy of the state, so they also work without a quorum.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use futures::StreamExt;
use serde_json::{Value, json};
use tidegate_change::{Error, Result, TableVersion};
use tidegate_cluster::metadata::TableStatus;

use super::failure::Reply;
use super::{Site, TableQuery};
use crate::access::{Caller, Permission};
use crate::description::{HistoryLine, TableDescription, resolved_spec};
use crate::reader::Reader;

const CONCURRENT_TABLES: usize = 8;
const HISTORY_PAGE: usize = 50;

pub(super) async fn list(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
) -> Reply {
    let embedded = &site.serving()?.embedded;
    site.activity.forget_dropped(&embedded.member().state());
    let reader = embedded.reader();
    let reads: Vec<_> = reader
        .names_after(None)
        .filter(|name| caller.allows(Permission::Inspect(name)))
        .map(|name| summary_or_error(&site, &reader, name))
        .collect();
    let tables: Vec<_> = futures::stream::iter(reads)
        .buffered(CONCURRENT_TABLES)
        .collect()
        .await;
    Ok(Json(
        json!({"now_ms": embedded.options.clock.now_ms(), "tables": tables}),
    ))
}

pub(super) async fn describe(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
) -> Reply {
    let embedded = &site.serving()?.embedded;
    let table = summary(&site, &embedded.reader(), &query.table).await?;
    let snapshot = embedded.coordinator.known_snapshot(&query.table).await?;
    let schema: Value = serde_json::from_str(&snapshot.metadata.schema_string)
        .map_err(|e| Error::corrupt("invalid table schema").with_source(e))?;
    Ok(Json(json!({
        "now_ms": embedded.options.clock.now_ms(),
        "table": table,
        "columns": schema["fields"],
        "spec": resolved_spec(&query.table, &snapshot)?.spec,
    })))
}

/// A page of versions, from the one before `version` downward.
pub(super) async fn history(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
) -> Reply {
    let log = site.serving()?.embedded.reader().log(&query.table)?;
    let entries = log
        .history_below(query.version.map(TableVersion), Some(HISTORY_PAGE))
        .await?;
    let lines = entries
        .into_iter()
        .map(HistoryLine::of)
        .collect::<Result<Vec<_>>>()?;
    Ok(Json(json!(lines)))
}

/// One unreadable table must not hide the others.
async fn summary_or_error(site: &Site, reader: &Reader, name: &str) -> Value {
    let failed = |error: Error| json!({"name": name, "state": "unreadable", "error": error.to_string(), "commits": []});
    summary(site, reader, name).await.unwrap_or_else(failed)
}

async fn summary(site: &Site, reader: &Reader, name: &str) -> Result<Value> {
    let embedded = &site.serving()?.embedded;
    let (id, table) = embedded.coordinator.known_table_named(name).await?;
    let snapshot = embedded.coordinator.known_snapshot(name).await?;
    let commits = site
        .activity
        .recent(&id, &reader.log(name)?, snapshot.version)
        .await?;
    let description =
        TableDescription::of(name, embedded.lake().shown(&table.location), &snapshot, 0)?;
    let (state, error) = match &table.status {
        TableStatus::Active => ("active", None),
        TableStatus::Quarantined { reason } => ("quarantined", Some(reason)),
        TableStatus::Dropping { .. } => ("dropping", None),
    };
    Ok(json!({
        "name": name,
        "state": state,
        "error": error,
        "location": description.location,
        "version": description.version,
        "rows": description.rows,
        "files": description.files,
        "bytes": description.bytes,
        "last_batch_ms": table.marks.iter().map(|mark| mark.time_ms).max(),
        "commits": commits,
    }))
}
