//! The states of jobs, and the header of a retry.

use crate::v1::JobState;

/// On a retry: the milliseconds since the first attempt. A job that was cancelled in that time is not submitted again.
pub const RETRY_HEADER: &str = "tidegate-retry-ms";

/// A state as the command line and the console name it.
#[must_use]
pub fn state_word(state: JobState) -> &'static str {
    match state {
        JobState::Unspecified => "unknown",
        JobState::Queued => "queued",
        JobState::Running => "running",
        JobState::Succeeded => "succeeded",
        JobState::Failed => "failed",
        JobState::Cancelled => "cancelled",
    }
}
