//! Handlers that show and operate pipelines. Node ids are strings, as JavaScript would round them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::http::Uri;
use axum::{Extension, Json};
use serde_json::{Value, json};
use tidegate_change::{Code, Error};
use tidegate_engine::access::Caller;

use super::failure::Reply;
use super::problems::{self, Problem};
use super::survey::Survey;
use super::{Acknowledgement, PipelineQuery, Site};
use crate::extension::{LagSample, PipelineTableView, PipelineView};

/// The partitions that a page lists.
const PARTITIONS_MAX: usize = 100;
/// The period of the lag chart above the list of tables.
const RECENT_LAG_MS: i64 = 10 * 60_000;

pub(super) async fn list(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
) -> Reply {
    let mut survey = Survey::take(&site, &caller).await?;
    survey.pipelines_error.take().map_or(Ok(()), Err)?;
    let problems = survey.read_problems(tables_of(&survey.pipelines)).await;
    let views = survey.pipelines.iter();
    Ok(Json(
        views
            .map(|view| summary(&survey, view, &problems))
            .collect(),
    ))
}

pub(super) async fn describe(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(PipelineQuery { pipeline: name }): Extension<PipelineQuery>,
) -> Reply {
    let mut survey = Survey::take(&site, &caller).await?;
    survey.pipelines_error.take().map_or(Ok(()), Err)?;
    let view = survey.pipelines.iter().find(|view| view.name == name);
    let view =
        view.ok_or_else(|| Error::new(Code::NotFound, format!("pipeline {name}: does not exist")))?;
    let problems = survey
        .read_problems(tables_of(std::slice::from_ref(view)))
        .await;
    let monitor = site.monitor()?;
    let file = monitor.definition(&name).await?;
    let is_mirror = ["postgres", "mysql"]
        .iter()
        .any(|kind| file["source"][kind].is_object());
    // As text, because the file can hold offsets that JavaScript would round.
    let definition = format!("{file:#}");
    let events = monitor.events(&name).await?;
    let meter = site.serving()?.embedded.storage_meter();
    let storage = meter.total(tables_of(std::slice::from_ref(view))).await;
    Ok(Json(json!({
        "storage": storage,
        "now_ms": survey.now_ms(),
        "pipeline": summary(&survey, view, &problems),
        "lag": largest_lag(monitor.lag_history(&name).into_values().flatten()),
        "partitions": partitions(&view.tables),
        "sources": is_mirror.then(|| sources(&survey, view)),
        "events": events,
        "definition": definition,
    })))
}

pub(super) async fn pause(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(query): Extension<PipelineQuery>,
) -> Reply {
    site.monitor()?
        .set_paused(&query.pipeline, true, caller.name())
        .await?;
    Ok(Json(json!({})))
}

pub(super) async fn resume(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(query): Extension<PipelineQuery>,
) -> Reply {
    site.monitor()?
        .set_paused(&query.pipeline, false, caller.name())
        .await?;
    Ok(Json(json!({})))
}

pub(super) async fn acknowledge(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<PipelineQuery>,
    Json(Acknowledgement { codes, .. }): Json<Acknowledgement>,
) -> Reply {
    let warnings = site.monitor()?.acknowledge(&query.pipeline, &codes).await?;
    Ok(Json(json!({"warnings": warnings})))
}

/// Runs the operation that the route names. The body has only its arguments, because the route was authorized.
pub(super) async fn operate(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(query): Extension<PipelineQuery>,
    uri: Uri,
    Json(arguments): Json<Value>,
) -> Reply {
    let kind = uri.path().rsplit('/').next().unwrap_or_default();
    let operation = serde_json::from_value(json!({kind: arguments}))
        .map_err(|e| Error::new(Code::InvalidArgument, "invalid request body").with_source(e))?;
    let work = site
        .monitor()?
        .operate(query.pipeline, operation, caller.name().to_owned());
    let serving = site.serving()?.clone();
    // In its own task, so that a closed tab or a timeout does not leave the pipeline paused.
    let task = tokio::spawn(async move { serving.threads.run(work).await });
    let outcome = task
        .await
        .map_err(|e| Error::internal("a pipeline operation panicked").with_source(e))?;
    Ok(Json(outcome?))
}

fn sources(survey: &Survey<'_>, view: &PipelineView) -> Vec<Value> {
    let rows = view.source_tables.iter().map(|source| {
        let mut row = json!(source);
        row["has_page"] = survey.has_page(&source.table).into();
        row
    });
    rows.collect()
}

/// The largest recent lag of the tables that the caller may see, oldest first.
pub(super) fn recent_lag(site: &Site, survey: &Survey<'_>) -> Vec<LagSample> {
    let Some(monitor) = &site.pipelines else {
        return Vec::new();
    };
    let start_ms = survey.now_ms() - RECENT_LAG_MS;
    let tables = survey
        .pipelines
        .iter()
        .flat_map(|view| monitor.lag_history(&view.name));
    let samples = tables
        .filter(|(table, _)| survey.has_page(table))
        .flat_map(|(_, samples)| samples);
    largest_lag(samples.filter(|sample| sample.time_ms >= start_ms))
}

/// The partitions that are furthest behind. Offsets are text, because JavaScript would round them.
pub(super) fn partitions(tables: &[PipelineTableView]) -> Value {
    let mut all = Vec::new();
    for table in tables {
        all.extend(
            table
                .partitions
                .iter()
                .map(|partition| (&table.table, partition)),
        );
    }
    all.sort_by_key(|(_, partition)| std::cmp::Reverse(partition.lag));
    let rows = all.iter().take(PARTITIONS_MAX).map(|(table, partition)| {
        json!({
            "table": table,
            "topic": partition.topic,
            "partition": partition.partition,
            "next_offset": partition.next_offset.to_string(),
            "end_offset": partition.end_offset.to_string(),
            "lag": partition.lag,
        })
    });
    json!({"count": all.len(), "rows": rows.collect::<Vec<_>>()})
}

fn tables_of(pipelines: &[PipelineView]) -> BTreeSet<&str> {
    let tables = pipelines.iter().flat_map(|view| &view.tables);
    tables.map(|table| table.table.as_str()).collect()
}

fn summary(
    survey: &Survey<'_>,
    view: &PipelineView,
    found: &BTreeMap<&str, Vec<Problem>>,
) -> Value {
    let tables = view.tables.iter().map(|table| {
        let problems = found
            .get(table.table.as_str())
            .map_or(&[][..], Vec::as_slice);
        json!({
            "table": table.table,
            "has_page": survey.has_page(&table.table),
            "can_read": survey.can_read(&table.table),
            "state": problems::worst(problems),
            "problems": problems,
            "lag_events": table.lag_events,
            "lag_seconds": table.lag_seconds,
            "copied_rows": table.copied_rows,
            "pending": table.pending,
            "error": table.error,
            "source_state": table.state,
            "equal_ms": table.equal_ms,
            "verified_ms": table.verified_ms,
            "differences": table.differences,
            "verify_failed": table.verify_failed,
            "verify_reason": table.verify_reason,
            "verify_bytes_per_day": table.verify_bytes_per_day,
        })
    });
    json!({
        "name": view.name,
        "source": view.source,
        "state": view.state,
        "is_foreground": view.is_foreground,
        "owner": view.owner.map(|id| id.to_string()),
        "error": view.error,
        "retains_wal": view.retains_wal,
        "retained_wal_bytes": view.retained_wal_bytes,
        "safe_wal_bytes": view.safe_wal_bytes,
        "not_followed": view.source_tables.iter().filter(|source| source.state == "not_followed").count(),
        "problems": problems::of_pipeline(view),
        "tables": tables.collect::<Vec<_>>(),
    })
}

/// The largest lag of any table at each time, oldest first.
fn largest_lag(samples: impl Iterator<Item = LagSample>) -> Vec<LagSample> {
    let mut largest = BTreeMap::<i64, LagSample>::new();
    for sample in samples {
        let (seconds, events) = (sample.lag_seconds, sample.lag_events);
        let known = largest.entry(sample.time_ms).or_insert(sample);
        known.lag_seconds = known
            .lag_seconds
            .into_iter()
            .chain(seconds)
            .reduce(f64::max);
        known.lag_events = known.lag_events.max(events);
    }
    largest.into_values().collect()
}
