//! This node's part in a durable job.

use std::sync::{Arc, OnceLock};

use tidegate_change::Error;
use tidegate_cluster::JobRun;
use tidegate_cluster::metadata::Job;
use tokio::sync::watch;

use super::BatchRecord;

/// A job that this node runs or has queued.
#[derive(Debug)]
pub struct Run {
    pub job: Arc<Job>,
    pub claim: JobRun,
    /// The size of a batch's sources.
    pub source_bytes: OnceLock<u64>,
    /// The batch of the current try, once its sources are hashed.
    pub batch: watch::Sender<Option<Arc<BatchRecord>>>,
    /// The latest error after which the job had to continue, because its commit may be prepared.
    pub stalled: watch::Sender<Option<Arc<Error>>>,
    pub(super) is_done: watch::Sender<bool>,
}

impl Run {
    pub(super) fn new(job: Arc<Job>, claim: JobRun) -> Self {
        Self {
            job,
            claim,
            source_bytes: OnceLock::new(),
            batch: watch::Sender::default(),
            stalled: watch::Sender::default(),
            is_done: watch::Sender::default(),
        }
    }

    /// Waits until this node has stopped working on the job.
    pub async fn done(&self) {
        // The sender lives as long as this value, so the wait cannot fail.
        let _ = self.is_done.subscribe().wait_for(|is_done| *is_done).await;
    }
}
