//! Enforces the rules on gRPC and Flight calls.

use std::error::Error as _;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::{BodyExt, LengthLimitError};
use tidegate_change::{Code, Error, Result};
use tidegate_engine::access::Caller;
use tidegate_engine::monitoring::metrics;
use tidegate_rpc::status::{status_of, status_with_code};
use tonic::Status;

use super::gate::Gate;
use super::quota::Slot;
use super::rules::{Rule, first_field, grpc_rule};
use crate::config::Bytes;

/// The compression flag and the length that precede a message.
const PREFIX_BYTES: usize = 5;

/// The middleware in front of every gRPC service.
pub(crate) async fn guard_grpc(
    State(gate): State<Arc<Gate>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut parts, body) = request.into_parts();
    let rule = parts.uri.path().strip_prefix('/').and_then(grpc_rule);
    if matches!(rule, Some(Rule::Peer)) {
        if let Err(error) = gate.require_peer(&parts) {
            return status_of(&error).into_http();
        }
        // Only a peer may name the client for which it calls, and the handler needs this log to admit that client.
        parts.extensions.insert(Arc::clone(&gate.audit));
    }
    if matches!(rule, Some(Rule::Public | Rule::Peer)) {
        return next.run(Request::from_parts(parts, body)).await;
    }
    // Only known methods become metric labels.
    let method = parts
        .uri
        .path()
        .rsplit('/')
        .next()
        .filter(|_| rule.is_some());
    let mut call = Call {
        method: method.unwrap_or("unknown").to_owned(),
        caller: None,
        slot: None,
        has_ended: false,
    };
    let response = match call.admit(&gate, rule, &mut parts, body).await {
        Ok(body) => next.run(Request::from_parts(parts, body)).await,
        Err(status) => status.into_http(),
    };
    call.observe(response.headers());
    if call.has_ended {
        return response;
    }
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            if let Some(trailers) = frame.trailers_ref() {
                call.observe(trailers);
            }
            frame
        }))
    })
}

/// A call, from its headers to the end of its response stream.
struct Call {
    method: String,
    caller: Option<Caller>,
    slot: Option<Slot>,
    has_ended: bool,
}

impl Call {
    /// Returns the body for the handler.
    async fn admit(
        &mut self,
        gate: &Gate,
        rule: Option<Rule>,
        request: &mut Parts,
        body: Body,
    ) -> Result<Body, Status> {
        let failed = |error| status_of(&error);
        let caller = gate
            .authenticate(request)
            .await
            .map_err(|error| match error.code() {
                Code::PermissionDenied => status_with_code(tonic::Code::Unauthenticated, &error),
                _ => status_of(&error),
            })?;
        let caller = &*self.caller.insert(caller);
        self.slot = gate.begin_call(caller, request).map_err(failed)?;
        let limit = gate.message_bytes;
        let allowed = match rule {
            Some(Rule::Named(permission)) => {
                let check = |message: &[u8]| {
                    let name: String = first_field(message)?;
                    caller.require_on(permission(&name), &name)
                };
                return inspect(body, limit, check).await;
            }
            Some(Rule::Node(permission)) => {
                let check = |message: &[u8]| {
                    caller.require_on(permission, &first_field::<u64>(message)?.to_string())
                };
                return inspect(body, limit, check).await;
            }
            Some(Rule::Custom(check)) => {
                return inspect(body, limit, |message| check(caller, message)).await;
            }
            Some(Rule::Requires(permission)) => caller.require(permission),
            Some(Rule::Upload) => match &mut self.slot {
                Some(slot) => slot.begin_upload().await,
                None => Ok(()),
            },
            Some(Rule::Authenticated) => Ok(()),
            Some(Rule::Public | Rule::Peer | Rule::Change | Rule::Pipeline(_)) | None => {
                gate.deny_by_default(caller)
            }
        };
        allowed.map(|()| body).map_err(failed)
    }

    fn observe(&mut self, headers: &HeaderMap) {
        if let Some(status) = headers.get(Status::GRPC_STATUS) {
            self.end(tonic::Code::from_bytes(status.as_bytes()));
        }
    }

    fn end(&mut self, code: tonic::Code) {
        if std::mem::replace(&mut self.has_ended, true) {
            return;
        }
        self.slot = None;
        metrics().count_rpc(&self.method, &format!("{code:?}"));
        if let Some(caller) = &self.caller {
            caller.finish(code);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.end(
            match self.caller.as_ref().is_some_and(Caller::is_detached) {
                true => tonic::Code::Ok,
                false => tonic::Code::Cancelled,
            },
        );
    }
}

/// Buffers a unary request and checks its message. The handler gets exactly the bytes that were checked.
async fn inspect(
    body: Body,
    limit: Bytes,
    check: impl FnOnce(&[u8]) -> Result<()>,
) -> Result<Body, Status> {
    let buffered = axum::body::to_bytes(body, limit.as_length().saturating_add(PREFIX_BYTES)).await;
    let bytes = buffered.map_err(|error| {
        if !error
            .source()
            .is_some_and(|cause| cause.is::<LengthLimitError>())
        {
            return Status::from_error(error.into_inner());
        }
        let message = format!("the request is larger than limits.message_bytes ({limit})");
        status_with_code(
            tonic::Code::OutOfRange,
            &Error::new(Code::InvalidArgument, message),
        )
    })?;
    only_message(&bytes)
        .and_then(check)
        .map_err(|error| status_of(&error))?;
    Ok(Body::from(bytes))
}

fn only_message(body: &[u8]) -> Result<&[u8]> {
    match body.split_first_chunk::<PREFIX_BYTES>() {
        Some(([0, length @ ..], message))
            if u32::try_from(message.len()) == Ok(u32::from_be_bytes(*length)) =>
        {
            Ok(message)
        }
        Some(([1, ..], _)) => Err(Error::new(
            Code::Unsupported,
            "compressed requests are not supported",
        )),
        _ => Err(Error::new(
            Code::InvalidArgument,
            "expected exactly one request message",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unary_request_holds_exactly_one_message() {
        let one = [0, 0, 0, 0, 1, 7];
        assert_eq!(only_message(&one).unwrap(), [7]);
        for body in [&[][..], &one[..5], &one.repeat(2), &[1, 0, 0, 0, 1, 7]] {
            assert!(only_message(body).is_err(), "{body:?}");
        }
    }
}
