//! The ids and states of jobs, and the headers that concern them.

use serde_json::{Value, json};

use crate::v1::{JobActivity, JobRetry, JobState};

/// On a retry: the milliseconds since the first attempt. A job that was cancelled in that time is not submitted again.
pub const RETRY_HEADER: &str = "tidegate-retry-ms";

/// On `WatchBatch`: the watch continues while the batch's job waits for the end of an outage, instead of reporting it.
pub const WAIT_HEADER: &str = "tidegate-wait-through-outages";

/// The job id of a batch for which the cluster has recorded no job.
#[must_use]
pub fn batch_job_id(table: &str, batch_id: &str) -> String {
    format!("batch/{table}/{batch_id}")
}

/// The table and the batch id in a [`batch_job_id`].
#[must_use]
pub fn batch_of_job_id(job_id: &str) -> Option<(&str, &str)> {
    job_id.strip_prefix("batch/")?.split_once('/')
}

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

/// A job's activity as the command line and the console print it.
#[must_use]
pub fn activity_json(activity: &JobActivity) -> Value {
    let retry = |retry: &JobRetry| {
        json!({
            "repeated": if retry.is_restart { "job" } else { "task" },
            "node": retry.node,
            "code": retry.code,
            "message": retry.message,
        })
    };
    json!({
        "phase": activity.phase,
        "tasks": activity.tasks_count,
        "finished_tasks": activity.finished_tasks_count,
        "workers": activity.workers,
        "restarts": activity.restarts_count,
        "retried_tasks": activity.retried_tasks_count,
        "retries": Vec::from_iter(activity.retries.iter().map(retry)),
    })
}
