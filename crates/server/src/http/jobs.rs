//! Handlers that list and cancel jobs. Node ids are strings, as JavaScript would round them.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::{Extension, Json};
use serde::Deserialize;
use serde_json::{Value, json};
use tidegate_cluster::metadata::Job;
use tidegate_engine::access::{Caller, Permission};
use tidegate_rpc::job::activity_json;
use tidegate_rpc::time::timestamp_ms;
use tonic::metadata::MetadataMap;

use super::Site;
use super::failure::Reply;
use crate::jobs::status;
use crate::serving::Serving;

/// The jobs that a page lists.
const JOBS_MAX: usize = 200;

#[derive(Deserialize)]
pub(super) struct ListQuery {
    table: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct JobQuery {
    job: String,
}

pub(super) async fn list(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ListQuery>,
) -> Reply {
    let serving = site.serving()?;
    let is_listed = |job: &&Arc<Job>| {
        let table = &job.request.table_name;
        job.is_listed()
            && query.table.as_ref().is_none_or(|only| only == table)
            && caller.allows(Permission::Inspect(table))
    };
    let jobs: Vec<_> = serving.embedded.member().with_state(|state| {
        state
            .jobs
            .all()
            .filter(is_listed)
            .take(JOBS_MAX)
            .cloned()
            .collect()
    });
    let views = futures::future::join_all(jobs.iter().map(|job| view(serving, &caller, job))).await;
    Ok(Json(json!({"jobs": views})))
}

pub(super) async fn cancel(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<JobQuery>,
) -> Reply {
    let serving = site.serving()?;
    let job = status::named(serving, &query.job).await?;
    caller.require(Permission::Maintain(&job.request.table_name))?;
    let job = status::cancel(serving, &job).await?;
    Ok(Json(view(serving, &caller, &job).await))
}

async fn view(serving: &Serving, caller: &Caller, job: &Job) -> Value {
    let mut summary = serving
        .embedded
        .member()
        .with_state(|state| status::summary(state, job));
    status::add_progress(serving, job, &mut summary, &MetadataMap::new()).await;
    json!({
        "job_id": summary.job_id,
        "table": summary.table,
        "kind": summary.kind,
        "statement": job.statement_keywords(),
        "state": tidegate_rpc::job::state_word(summary.state()),
        "batch_id": Some(&summary.batch_id).filter(|id| !id.is_empty()),
        "node_id": summary.node_id.map(|id| id.to_string()),
        "takeovers": job.takeovers,
        "submitted_ms": job.request.submitted_ms,
        "finished_ms": job.end.as_ref().map(|(_, ms)| ms),
        "waiting_for": Some(&summary.waiting_for).filter(|text| !text.is_empty()),
        "deadline_ms": summary.deadline.as_ref().map(timestamp_ms),
        "activity": summary.activity.as_ref().map(activity_json),
        "progress": summary.progress.as_ref().map(|progress| json!({
            "phase": progress.phase,
            "events_read": progress.events_read_count,
            "bytes_read": progress.source_bytes_read,
            "bytes_total": progress.source_bytes_total,
            "buckets_merged": progress.buckets_merged_count,
            "buckets_total": progress.buckets_total,
        })),
        "error": summary.error.as_ref().map(|error| json!({"code": error.code, "message": error.message, "hint": error.hint})),
        "can_cancel": job.end.is_none() && caller.allows(Permission::Maintain(&summary.table)),
    })
}
