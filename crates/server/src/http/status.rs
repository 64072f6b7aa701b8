//! Handlers for readiness, metrics, the session and nodes. Node ids are strings, as JavaScript would round them.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::json;
use tidegate_engine::access::{Caller, Permission};
use tonic::metadata::MetadataMap;

use super::Site;
use super::failure::{Failure, Reply};
use super::scrape::scrape;
use crate::services::ClusterApi;

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The number of voters, for the Helm chart's hook, which has no credentials.
const VOTERS_HEADER: &str = "tidegate-voters";

pub(super) async fn ready(State(site): State<Arc<Site>>) -> Response {
    let problems = site.health.readiness().await.problems();
    if !problems.is_empty() {
        return (StatusCode::SERVICE_UNAVAILABLE, problems.join("\n") + "\n").into_response();
    }
    let mut response = "ok\n".into_response();
    if let Some(serving) = &site.serving {
        let voters = serving.embedded.member().status().voters_count();
        response.headers_mut().insert(VOTERS_HEADER, voters.into());
    }
    response
}

pub(super) async fn metrics(State(site): State<Arc<Site>>) -> Result<Response, Failure> {
    let text = scrape(
        &site.health,
        site.serving.as_ref(),
        site.pipelines.as_deref(),
    )
    .await?;
    Ok(([(CONTENT_TYPE, OPEN_METRICS)], text).into_response())
}

pub(super) async fn session(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
) -> Reply {
    let problems = site.health.readiness().await.problems();
    Ok(Json(json!({
        "name": caller.name(),
        "authenticates": site.serving()?.config.access_mode() == crate::config::AccessMode::Granted,
        "can_monitor": caller.allows(Permission::Monitor),
        "can_operate": caller.allows(Permission::Operate),
        "is_admin": caller.allows(Permission::Admin),
        "version": env!("CARGO_PKG_VERSION"),
        "problems": problems,
    })))
}

pub(super) async fn nodes(State(site): State<Arc<Site>>) -> Reply {
    let status = ClusterApi::new(site.serving()?.clone())
        .checked_status(&MetadataMap::new())
        .await;
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "id": node.node_id.to_string(),
            "endpoint": node.endpoint,
            "roles": node.roles,
            "state": node.state,
            "version": node.program_version,
            "jobs": node.jobs_count,
            "fault": node.fault,
            "is_leader": status.leader_node_id == Some(node.node_id),
        })
    });
    let warnings = status.warnings.iter().map(|warning| {
        json!({
            "code": warning.code,
            "endpoint": warning.endpoint,
            "message": warning.message,
            "hint": warning.hint,
        })
    });
    Ok(Json(json!({
        "cluster_id": status.cluster_id,
        "term": status.term,
        "applied_index": status.applied_index,
        "problems": status.problems,
        "failure_tolerance": status.failure_tolerance,
        "warnings": warnings.collect::<Vec<_>>(),
        "nodes": nodes.collect::<Vec<_>>(),
    })))
}
