//! The errors for a pipeline whose versions are not ready.

use std::time::Duration;

use tidegate_change::{Code, Error};

use crate::v1;

impl v1::PipelineVersions {
    /// The error for versions that are not ready, after `waited` if the caller has waited for them.
    #[must_use]
    pub fn error(&self, pipeline: &str, waited: Option<Duration>) -> Error {
        let (code, problem) = match waited {
            Some(time) => (
                Code::TimedOut,
                format!("did not reach the source's position within {time:?}"),
            ),
            None => (Code::Unavailable, "has no consistent versions".to_owned()),
        };
        Error::new(
            code,
            format!("pipeline {pipeline}: {problem}, because {}", self.reason()),
        )
        .with_hint(format!(
            "`tidegate pipeline status {pipeline}` shows each table's lag and error"
        ))
    }
}
