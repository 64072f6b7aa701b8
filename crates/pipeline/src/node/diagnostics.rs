//! `DiagnosticsService`

use std::collections::VecDeque;
use std::future::{Ready, ready};
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::{Code, Error, Result};
use tidegate_rpc::status::{is_truncated, status_of, status_with_id};
use tidegate_rpc::v1;
use tidegate_rpc::v1::diagnostics_service_server::DiagnosticsService;
use tidegate_server::grpc_methods;
use tidegate_stream::host::Host;
use tonic::{Request, Response, Status};

use crate::commands::notify::send_test_alert;
use crate::spec::PipelineSpec;

/// A client fetches its error at once, so this only has to cover concurrent calls.
const KEPT_ERRORS_MAX: usize = 16;

type Reply<T> = Result<Response<T>, Status>;

/// Clones share the kept errors.
#[derive(Clone)]
pub(super) struct DiagnosticsApi {
    host: Host,
    /// The latest truncated errors with their ids, latest first.
    errors: Arc<Mutex<VecDeque<(String, v1::BatchError)>>>,
}

impl DiagnosticsApi {
    pub(super) fn new(host: Host) -> Self {
        Self {
            host,
            errors: Arc::default(),
        }
    }

    /// Responds to a call whose error may be too long for a status, as one with a database's set-up SQL is.
    pub(super) fn reply<T>(&self, result: Result<T>) -> Reply<T> {
        result
            .map(Response::new)
            .map_err(|error| self.keep_if_truncated(&error))
    }

    fn keep_if_truncated(&self, error: &Error) -> Status {
        if !is_truncated(error) {
            return status_of(error);
        }
        let id = format!("{:016x}", self.host.sink.options().random.next_u64());
        let status = status_with_id(error, &id);
        let whole = tidegate_rpc::batch::error_message(error);
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        errors.push_front((id, whole));
        errors.truncate(KEPT_ERRORS_MAX);
        status
    }

    fn get_error(&self, request: Request<v1::GetErrorRequest>) -> Ready<Reply<v1::BatchError>> {
        let errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let found = errors
            .iter()
            .find(|(id, _)| *id == request.get_ref().error_id);
        ready(match found {
            Some((_, error)) => Ok(Response::new(error.clone())),
            None => Err(status_of(&Error::new(
                Code::NotFound,
                "this node has no error with that id",
            ))),
        })
    }

    async fn send_test_alert(
        &self,
        request: Request<v1::SendTestAlertRequest>,
    ) -> Reply<v1::SendTestAlertResponse> {
        let spec =
            PipelineSpec::from_yaml(&request.get_ref().spec).map_err(|error| status_of(&error))?;
        self.reply(
            send_test_alert(&spec)
                .await
                .map(|()| v1::SendTestAlertResponse {}),
        )
    }
}

impl DiagnosticsService for DiagnosticsApi {
    grpc_methods! {
        DiagnosticsApi:
        fn send_test_alert(v1::SendTestAlertRequest) -> v1::SendTestAlertResponse;
        fn get_error(v1::GetErrorRequest) -> v1::BatchError;
    }
}
