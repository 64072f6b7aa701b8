//! One batch of a node, and how it stands.

use std::sync::Arc;

use tidegate_apply::job::Activity;
use tidegate_apply::{BatchObserver, BatchProgress};
use tidegate_change::{BatchId, BatchResult, Code, Digest, Error, Result, StopRemedy};
use tidegate_cluster::metadata::TableId;
use tidegate_cluster::{BatchRequest, Cancellation, JobRun};
use tokio::sync::watch;

/// How a batch stands.
#[derive(Clone, Debug)]
pub enum BatchStatus {
    /// It waits for its turn.
    Queued,
    /// It is executed.
    Running(BatchProgress),
    /// It is in the table.
    Succeeded(Arc<BatchResult>),
    /// Nothing of it is in the table, unless the code is `OUTCOME_UNKNOWN`; milliseconds since the epoch.
    Failed(Arc<Error>, i64),
    /// It was stopped; milliseconds since the epoch.
    Cancelled(i64),
}

impl BatchStatus {
    /// Whether it changes no more.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::Queued | Self::Running(_))
    }

    /// When it failed or was cancelled, milliseconds.
    pub fn failed_ms(&self) -> Option<i64> {
        match self {
            Self::Failed(_, ms) | Self::Cancelled(ms) => Some(*ms),
            _ => None,
        }
    }

    /// The status of a batch that ended.
    pub fn of(outcome: Result<BatchResult>, now_ms: i64) -> Self {
        match outcome {
            Ok(result) => Self::Succeeded(Arc::new(result)),
            Err(error) if error.code() == Code::Cancelled => Self::Cancelled(now_ms),
            Err(error) => Self::Failed(Arc::new(error), now_ms),
        }
    }
}

/// One batch that a node runs, or ran.
#[derive(Debug)]
pub struct BatchRecord {
    /// Name of the table.
    pub table: String,
    pub table_id: TableId,
    pub batch_id: BatchId,
    pub input_digest: Digest,
    pub cancellation: Cancellation,
    /// Set if it is a try of a job, whose status is in the replicated state.
    pub job: Option<JobRun>,
    /// Whether it is a SQL statement, whose errors are mostly those of its text.
    pub is_statement: bool,
    /// What it is doing, unless it reports that to a job.
    pub activity: Arc<Activity>,
    status: watch::Sender<BatchStatus>,
}

impl BatchRecord {
    pub fn of(request: &BatchRequest, table_id: TableId, job: Option<&JobRun>) -> Self {
        Self {
            table: request.table.clone(),
            table_id,
            batch_id: request.key.id.clone(),
            input_digest: request.key.input_digest,
            cancellation: request.cancellation.clone(),
            job: job.cloned(),
            is_statement: request.editor.is_some(),
            activity: Arc::default(),
            status: watch::Sender::new(BatchStatus::Queued),
        }
    }

    /// How it stands.
    pub fn status(&self) -> BatchStatus {
        self.status.borrow().clone()
    }

    /// How it stands, now and whenever that changes.
    pub fn watch(&self) -> watch::Receiver<BatchStatus> {
        self.status.subscribe()
    }

    /// Waits until it changes no more.
    pub async fn ended(&self) -> BatchStatus {
        let mut status = self.watch();
        // The sender lives as long as this value: the wait cannot fail.
        let _ = status.wait_for(BatchStatus::is_final).await;
        self.status()
    }

    /// Whether the content is that of this batch.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH`.
    pub(crate) fn check_content(&self, input_digest: Digest) -> Result<()> {
        if self.input_digest == input_digest {
            return Ok(());
        }
        let message = format!(
            "table {}: batch {} is running with different content (digest {})",
            self.table, self.batch_id, self.input_digest
        );
        Err(Error::new(Code::BatchContentMismatch, message)
            .with_hint(
                "use another batch id; with new_files, submit again when that batch has ended",
            )
            .with_remedy(StopRemedy::RETRY))
    }

    pub fn set(&self, status: BatchStatus) {
        self.status.send_replace(status);
    }
}

impl BatchObserver for BatchRecord {
    fn observe(&self, progress: BatchProgress) {
        self.status.send_if_modified(|status| match status {
            BatchStatus::Running(known) => {
                let progress = progress.after(known);
                std::mem::replace(known, progress) != progress
            }
            BatchStatus::Queued => {
                *status = BatchStatus::Running(progress);
                true
            }
            _ => false,
        });
    }
}

/// The error of a batch that is in the table, or may be soon: nobody may take it for one that left nothing.
pub fn unknown(error: Error) -> Error {
    if error.code() == Code::OutcomeUnknown && error.hint().is_some() {
        return error;
    }
    Error::new(Code::OutcomeUnknown, error.to_string())
        .with_hint("the batch may have committed or may still commit; retry it to get its result")
        .with_source(error)
}
