//! Enforces the rules on HTTP requests.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tidegate_change::Result;
use tidegate_engine::access::{Caller, Permission};

use crate::access::{ANONYMOUS, CATALOG_PREFIX, Gate, Rule, cross_site, http_rule};
use crate::http::iceberg::CatalogFailure;
use crate::http::{Failure, PipelineQuery, TableQuery};

/// The middleware in front of every HTTP route.
pub(crate) async fn guard_http(
    State(gate): State<Arc<Gate>>,
    request: Request,
    next: Next,
) -> Response {
    let is_catalog = request.uri().path().starts_with(CATALOG_PREFIX);
    match guarded(&gate, request, next).await {
        Ok(response) => response,
        Err(failure) if is_catalog => CatalogFailure::from(failure).into_response(),
        Err(failure) => failure.into_response(),
    }
}

async fn guarded(gate: &Arc<Gate>, request: Request, next: Next) -> Result<Response, Failure> {
    let rule = http_rule(request.uri().path());
    if matches!(rule, Some(Rule::Public)) {
        return Ok(next.run(request).await);
    }
    let (mut parts, body) = request.into_parts();
    let caller = gate
        .authenticate(&mut parts)
        .await
        .map_err(Failure::unauthenticated)?;
    let _slot = gate.begin_call(&caller, &parts)?;
    match rule {
        Some(Rule::Authenticated) => {}
        Some(Rule::Change) => check_site(&caller, &parts, "")?,
        Some(Rule::Requires(permission)) => caller.require(permission)?,
        Some(Rule::Named(permission)) => {
            let query = TableQuery::parse(&parts.uri)?;
            authorize(&caller, &parts, permission(&query.table), &query.table)?;
            parts.extensions.insert(query);
        }
        Some(Rule::Pipeline(permission)) => {
            let query = PipelineQuery::parse(&parts.uri)?;
            authorize(&caller, &parts, permission, &query.pipeline)?;
            parts.extensions.insert(query);
        }
        _ => gate.deny_by_default(&caller)?,
    }
    let response = next.run(Request::from_parts(parts, body)).await;
    caller.finish(Failure::grpc_code_of(&response));
    Ok(response)
}

fn authorize(
    caller: &Caller,
    request: &Parts,
    permission: Permission<'_>,
    object: &str,
) -> Result<()> {
    if permission.is_audited() {
        check_site(caller, request, object)?;
    }
    caller.require_on(permission, object)
}

fn check_site(caller: &Caller, request: &Parts, object: &str) -> Result<()> {
    cross_site::check(&request.headers, caller.name() == ANONYMOUS)
        .map_err(|error| caller.deny(object, error))
}
