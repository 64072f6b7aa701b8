//! The jobs that a node is running. The `jobs` folder drives them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use tidegate_change::{Digest, Error};
use tidegate_cluster::JobRun;
use tidegate_cluster::metadata::{Job, JobNumber};
use tidegate_engine::batches::BatchRecord;
use tidegate_engine::input::SourceSet;
use tokio::sync::{Notify, watch};

/// The jobs that this node is running or has queued.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    pub(crate) by_number: Mutex<BTreeMap<JobNumber, Arc<Run>>>,
    /// Sources that a submission has listed, by job id, so that its first run need not list them again.
    pub(crate) listed: Mutex<BTreeMap<String, Listed>>,
    pub(crate) ended: Notify,
}

/// This node's part in a job.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) job: Arc<Job>,
    pub(crate) claim: JobRun,
    /// The size of a batch's sources.
    pub(crate) source_bytes: OnceLock<u64>,
    /// The batch, once its sources are hashed.
    pub(crate) record: Mutex<Option<Arc<BatchRecord>>>,
    /// The latest error after which the job had to continue, because its commit may be prepared.
    pub(crate) stalled: watch::Sender<Option<Arc<Error>>>,
    pub(crate) is_done: watch::Sender<bool>,
}

/// The sources of a request, with their digest once it is known.
#[derive(Debug)]
pub(crate) struct Listed {
    pub(crate) sources: SourceSet,
    pub(crate) digest: Option<Digest>,
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Run {
    pub(crate) async fn done(&self) {
        // The sender lives as long as this value, so the wait cannot fail.
        let _ = self.is_done.subscribe().wait_for(|is_done| *is_done).await;
    }
}

impl Runs {
    pub(crate) fn get(&self, number: JobNumber) -> Option<Arc<Run>> {
        locked(&self.by_number).get(&number).cloned()
    }

    /// Stops all runs. Their jobs stay unfinished.
    pub(crate) fn interrupt(&self) {
        locked(&self.by_number)
            .values()
            .for_each(|run| run.claim.cancellation.cancel());
    }
}
