//! Handlers for table metadata. Reads use this node's copy of the state, so they also work without a quorum.

use std::sync::Arc;

use arrow::datatypes::FieldRef;
use axum::extract::State;
use axum::{Extension, Json};
use futures::StreamExt;
use serde_json::{Value, json};
use tidegate_apply::is_not_null;
use tidegate_change::stop::AcceptanceTerm;
use tidegate_change::types::sql_name;
use tidegate_change::{Error, Result, TableSpec, TableVersion};
use tidegate_delta::TableSnapshot;
use tidegate_engine::access::{Caller, Permission};
use tidegate_engine::lineage::Lineage;
use tidegate_engine::reader::resolved_spec;
use tidegate_engine::{HistoryLine, KeyRangeInfo, Reader, StopNotes, TableDescription};

use super::activity::{Commit, ExpectationTotals};
use super::failure::Reply;
use super::pipelines::{partitions, recent_lag};
use super::problems::{Condition, Problem, worst};
use super::survey::{StoredProblems, Survey};
use super::{Acknowledgement, Site, TableQuery};

const CONCURRENT_TABLES: usize = 8;
const HISTORY_PAGE: usize = 50;

pub(super) async fn list(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
) -> Reply {
    let embedded = &site.serving()?.embedded;
    site.activity.forget_dropped(&embedded.member().state());
    let (survey, reader) = (Survey::take(&site, &caller).await?, embedded.reader());
    let names = reader.names_after(None);
    let names = Vec::from_iter(names.filter(|name| caller.allows(Permission::Inspect(name))));
    let reads = Vec::from_iter(
        names
            .iter()
            .map(|name| summary_or_error(&site, &survey, &reader, name)),
    );
    let reads = futures::stream::iter(reads).buffered(CONCURRENT_TABLES);
    let meter = embedded.storage_meter();
    let (mut tables, storage) = futures::join!(reads.collect::<Vec<_>>(), meter.of_tables(&names));
    for (table, usage) in tables.iter_mut().zip(storage) {
        table["storage"] = json!(usage);
    }
    let lag = recent_lag(&site, &survey);
    Ok(Json(
        json!({"now_ms": survey.now_ms(), "tables": tables, "lag": lag}),
    ))
}

pub(super) async fn describe(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(TableQuery { table: name, .. }): Extension<TableQuery>,
) -> Reply {
    let embedded = &site.serving()?.embedded;
    let survey = Survey::take(&site, &caller).await?;
    let (mut table, commits) = summary(&site, &survey, &embedded.reader(), &name).await?;
    table["storage"] = json!(embedded.storage_meter().total([name.as_str()]).await);
    let snapshot = embedded.cluster().known_snapshot(&name).await?;
    let mut feeds = Vec::new();
    for (pipeline, target) in survey.feeds(&name) {
        feeds.push(json!({
            "name": pipeline.name,
            "lag": site.monitor()?.lag_history(&pipeline.name).remove(&name).unwrap_or_default(),
            "partitions": partitions(std::slice::from_ref(target)),
        }));
    }
    let recorded = Lineage::of(&snapshot)?;
    let lineage = match &recorded {
        Some(_) => embedded.upstream(&name, &caller).await?,
        None => Vec::new(),
    };
    let workers = embedded.options.workers.range_workers(&name);
    let ranges = KeyRangeInfo::list(&name, &snapshot, &workers, &caller)?;
    let spec = resolved_spec(&name, &snapshot)?.spec;
    let columns = columns(&spec, &snapshot)?;
    let rejects_retention_ms = spec.rejects_retention.ms();
    let spec = json!(spec);
    Ok(Json(json!({
        "now_ms": survey.now_ms(),
        "table": table,
        "can_write": caller.allows(Permission::Write(&name)),
        "recompute_reason": recorded.and_then(|lineage| lineage.refresh?.recompute_reason),
        "feeds": feeds,
        "lineage": lineage,
        "key_ranges": Vec::from_iter(ranges.iter().map(key_range)),
        "expectations": ExpectationTotals::of(&commits),
        "columns": columns,
        "rejects_retention_ms": rejects_retention_ms,
        // JavaScript would round the spec's large numbers.
        "spec_text": format!("{spec:#}"),
        "spec": spec,
    })))
}

/// The columns as SQL describes them. A NULL key is rejected, whatever the Delta schema allows.
fn columns(spec: &TableSpec, snapshot: &TableSnapshot) -> Result<Vec<Value>> {
    let schema = spec.sql_schema(snapshot.schema().arrow())?;
    let column = |field: &FieldRef| {
        let name = field.name();
        Ok(json!({
            "name": name,
            "type": sql_name(field.data_type())?,
            "nullable": field.is_nullable() && !is_not_null(spec, name) && !spec.keys.contains(name),
            "generated": spec.generation(name),
        }))
    };
    schema.fields().iter().map(column).collect()
}

/// The key and the node id are text, because JavaScript would round large numbers.
fn key_range(range: &KeyRangeInfo) -> Value {
    let mut shown = json!(range);
    if !range.last_key.is_null() {
        shown["last_key"] = json!(range.last_key.to_string());
    }
    shown["owner"] = json!(range.owner.map(|node| node.to_string()));
    shown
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

pub(super) async fn acknowledge(
    State(site): State<Arc<Site>>,
    Extension(query): Extension<TableQuery>,
    Json(Acknowledgement { codes, accepts }): Json<Acknowledgement>,
) -> Reply {
    let serving = site.serving()?;
    let embedded = Arc::clone(&serving.embedded);
    let work = async move {
        let notes = StopNotes::new(&embedded, &query.table);
        let term = if accepts {
            AcceptanceTerm::Pending
        } else {
            AcceptanceTerm::Nothing
        };
        notes.acknowledge(&codes, term).await
    };
    let done = serving.threads.run(work).await?;
    Ok(Json(
        json!({"warnings": done.warnings, "accepted_codes": done.accepted_codes}),
    ))
}

/// Runs `REFRESH MATERIALIZED VIEW` with the caller's roles, which must also cover the view's inputs.
pub(super) async fn refresh(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Extension(query): Extension<TableQuery>,
) -> Reply {
    // In its own task, so that a closed tab or the request's timeout does not cancel it.
    let task = tokio::spawn(async move { site.queries()?.refresh(&caller, &query.table).await });
    let outcome = task
        .await
        .map_err(|e| Error::internal("a refresh panicked").with_source(e))?;
    Ok(Json(json!({"message": outcome?})))
}

/// One unreadable table must not hide the others.
async fn summary_or_error(site: &Site, survey: &Survey<'_>, reader: &Reader, name: &str) -> Value {
    match summary(site, survey, reader, name).await {
        Ok((table, _)) => table,
        Err(error) => status(
            survey,
            name,
            StoredProblems::unread(Problem::of_error(Condition::Unreadable, &error)),
        ),
    }
}

async fn summary(
    site: &Site,
    survey: &Survey<'_>,
    reader: &Reader,
    name: &str,
) -> Result<(Value, Vec<Commit>)> {
    let embedded = &site.serving()?.embedded;
    let (id, table) = embedded.cluster().known_table_named(name).await?;
    let snapshot = embedded.cluster().known_snapshot(name).await?;
    let log = reader.log(name)?;
    let commits = site.activity.recent(&id, &log, snapshot.version).await?;
    let rejects = site.activity.rejects(&id, &log, &snapshot).await?;
    let description =
        TableDescription::of(name, embedded.lake().shown(&table.location), &snapshot, 0)?;
    let stored = StoredProblems::new(&description.warnings, description.stop_record);
    let mut summary = status(survey, name, stored);
    for (field, value) in [
        ("location", json!(description.location)),
        ("version", json!(description.version)),
        ("rows", json!(description.rows)),
        ("files", json!(description.files)),
        ("bytes", json!(description.bytes)),
        (
            "last_batch_ms",
            json!(table.marks.iter().map(|mark| mark.time_ms).max()),
        ),
        ("rejects", json!(rejects)),
        ("commits", json!(commits)),
    ] {
        summary[field] = value;
    }
    Ok((summary, commits))
}

/// What is known about a table even if it cannot be read.
fn status(survey: &Survey<'_>, name: &str, stored: StoredProblems) -> Value {
    let problems = survey.problems(name, stored);
    let pipelines = survey.feeds(name).into_iter().map(
        |(pipeline, target)| json!({"name": pipeline.name, "lag_seconds": target.lag_seconds}),
    );
    // `state` and `error` describe the table itself; `condition` includes its pipelines and warnings.
    let (state, error) = match worst(&problems) {
        own @ (Condition::Quarantined | Condition::Unreadable) => {
            let cause = problems.iter().find(|problem| problem.state == own);
            (own, cause.map(|problem| &problem.message))
        }
        Condition::Dropping => (Condition::Dropping, None),
        _ => (Condition::Active, None),
    };
    json!({
        "name": name,
        "can_read": survey.can_read(name),
        "state": state,
        "error": error,
        "condition": worst(&problems).min(survey.resting_condition(name)),
        "view": survey.view(name),
        "problems": problems,
        "pipelines": pipelines.collect::<Vec<_>>(),
        "commits": [],
    })
}
