//! Enforces the rules on HTTP requests.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use super::gate::Gate;
use super::rules::{Rule, http_rule};
use crate::http::{Failure, TableQuery};

/// The middleware in front of every HTTP route.
pub(crate) async fn guard_http(
    State(gate): State<Arc<Gate>>,
    request: Request,
    next: Next,
) -> Result<Response, Failure> {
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
        Some(Rule::Requires(permission)) => caller.require(permission)?,
        Some(Rule::Named(permission)) => {
            let query = TableQuery::parse(&parts.uri)?;
            caller.require(permission(&query.table))?;
            parts.extensions.insert(query);
        }
        _ => gate.deny_by_default(&caller)?,
    }
    Ok(next.run(Request::from_parts(parts, body)).await)
}
