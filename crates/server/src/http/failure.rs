//! Errors as HTTP responses.

use axum::http::StatusCode;
use axum::http::header::WWW_AUTHENTICATE;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Kind};
use tidegate_rpc::status::{causes_of, status_of};

/// The result of an API handler.
pub(super) type Reply = Result<Json<Value>, Failure>;

#[derive(Debug)]
pub(crate) struct Failure {
    status: StatusCode,
    error: Error,
}

impl Failure {
    /// A failure to identify the caller.
    pub(crate) fn unauthenticated(error: Error) -> Self {
        match error.code() {
            Code::PermissionDenied => Self {
                status: StatusCode::UNAUTHORIZED,
                error,
            },
            _ => error.into(),
        }
    }

    /// The response, with a JSON body of the caller's choice.
    pub(super) fn respond(self, body: impl FnOnce(StatusCode, &Error) -> Value) -> Response {
        let Self { status, error } = self;
        let challenge =
            (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        let code = Extension(status_of(&error).code());
        (status, challenge, code, Json(body(status, &error))).into_response()
    }

    /// The gRPC status that corresponds to a response, for the audit log.
    pub(crate) fn grpc_code_of(response: &Response) -> tonic::Code {
        match response.extensions().get::<tonic::Code>() {
            Some(code) => *code,
            None if response.status().is_success() => tonic::Code::Ok,
            // axum rejected the method or the body.
            None => tonic::Code::InvalidArgument,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let status = match (error.code(), error.kind()) {
            (Code::PermissionDenied, _) => StatusCode::FORBIDDEN,
            (Code::NotFound | Code::TableNotFound, _) => StatusCode::NOT_FOUND,
            (Code::ResourceExhausted, _) => StatusCode::TOO_MANY_REQUESTS,
            (_, Kind::Invalid | Kind::Unsupported) => StatusCode::BAD_REQUEST,
            (_, Kind::Unavailable | Kind::Conflict | Kind::Fenced) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            (_, Kind::Corrupt | Kind::Internal) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self { status, error }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        self.respond(|_, error| {
            json!({
                "code": error.code().as_str(),
                "message": error.to_string(),
                "hint": error.hint(),
                "remedy": error.remedy(),
                "causes": causes_of(error),
            })
        })
    }
}
