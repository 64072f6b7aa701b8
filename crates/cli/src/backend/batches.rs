//! Requests and results of the backends' batch operations.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tidegate_change::{BatchResult, Result, TableVersion};
use tidegate_client::v1::{BatchState, BatchSummary};
use tidegate_client::{SubmitOptions, result_from, v1};

/// A batch to apply.
#[derive(Debug, Default)]
pub(crate) struct ApplyRequest {
    pub(crate) table: String,
    /// Paths or URLs; `-` is stdin.
    pub(crate) sources: Vec<String>,
    pub(crate) options: SubmitOptions,
    pub(crate) snapshot: Option<tidegate_change::Snapshot>,
    pub(crate) no_wait: bool,
    pub(crate) timeout: Option<Duration>,
}

/// A batch's result, or its state if it has none.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum BatchStatus {
    Done(Box<BatchResult>),
    Incomplete(BatchProgress),
}

impl BatchStatus {
    pub(super) fn running(table: &str, batch_id: &str, job_id: Option<String>) -> Self {
        Self::Incomplete(BatchProgress {
            job_id,
            ..BatchProgress::running(table, batch_id)
        })
    }

    pub(crate) fn of(mut batch: v1::Batch) -> Result<Self> {
        Ok(match batch.result.take() {
            Some(result) => Self::Done(Box::new(result_from(
                &batch.table,
                &batch.batch_id,
                result,
            )?)),
            None => Self::Incomplete(BatchProgress::of(&batch)),
        })
    }
}

/// The state of a batch without a result.
#[derive(Debug, Serialize)]
pub(crate) struct BatchProgress {
    table: String,
    batch_id: String,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    phase: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    waiting_for: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events_read: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
}

impl BatchProgress {
    fn running(table: &str, batch_id: &str) -> Self {
        Self {
            table: table.to_owned(),
            batch_id: batch_id.to_owned(),
            state: word(BatchState::Running),
            job_id: None,
            phase: None,
            waiting_for: None,
            events_read: None,
            code: None,
            message: None,
        }
    }

    fn of(batch: &v1::Batch) -> Self {
        let (progress, error) = (batch.progress.as_ref(), batch.error.as_ref());
        Self {
            state: word(batch.state()),
            job_id: Some(batch.job_id.clone()).filter(|id| !id.is_empty()),
            phase: progress.map(|progress| progress.phase.clone()),
            waiting_for: Some(batch.waiting_for.clone()).filter(|text| !text.is_empty()),
            events_read: progress.map(|progress| progress.events_read_count),
            code: error.map(|error| error.code.clone()),
            message: error.map(|error| error.message.clone()),
            ..Self::running(&batch.table, &batch.batch_id)
        }
    }
}

/// A batch in a list.
#[derive(Debug, Serialize)]
pub(crate) struct BatchLine {
    batch_id: String,
    state: &'static str,
    version: Option<TableVersion>,
    events: Option<u64>,
    inserted: Option<u64>,
    updated: Option<u64>,
    deleted: Option<u64>,
    quarantined: Option<u64>,
    watermark: Value,
    seconds: Option<f64>,
}

impl BatchLine {
    pub(super) fn new(batch_id: &str, state: BatchState, result: Option<&BatchResult>) -> Self {
        let counters = result.map(|result| &result.counters);
        Self {
            batch_id: batch_id.to_owned(),
            state: word(state),
            version: result.map(|result| result.version),
            events: counters.map(|counters| counters.events),
            inserted: counters.map(|counters| counters.inserted),
            updated: counters.map(|counters| counters.updated),
            deleted: counters.map(|counters| counters.deleted),
            quarantined: counters.map(|counters| counters.quarantined),
            watermark: result.map_or(Value::Null, |result| result.watermark.clone()),
            seconds: result.map(|result| result.seconds),
        }
    }

    pub(super) fn of(table: &str, batch: BatchSummary) -> Result<Self> {
        let state = batch.state();
        let result = batch
            .result
            .map(|result| result_from(table, &batch.batch_id, result))
            .transpose()?;
        Ok(Self::new(&batch.batch_id, state, result.as_ref()))
    }
}

fn word(state: BatchState) -> &'static str {
    match state {
        BatchState::Unspecified => "unknown",
        BatchState::Running => "running",
        BatchState::Succeeded => "succeeded",
        BatchState::Failed => "failed",
        BatchState::Cancelled => "cancelled",
    }
}
