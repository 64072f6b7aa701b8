//! Errors as HTTP responses.

use axum::Json;
use axum::http::StatusCode;
use axum::http::header::WWW_AUTHENTICATE;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use tidegate_change::{Code, Error, Kind};
use tidegate_rpc::status::causes_of;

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
        let Self { status, error } = self;
        let challenge =
            (status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        let body = json!({
            "code": error.code().as_str(),
            "message": error.to_string(),
            "hint": error.hint(),
            "causes": causes_of(&error),
        });
        (status, challenge, Json(body)).into_response()
    }
}
