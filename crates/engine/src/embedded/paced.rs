//! Asks paced pipelines to commit without their wait, on whichever node they run.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use futures::future::BoxFuture;
use tidegate_change::Result;
use tidegate_cluster::Consensus;
use tidegate_cluster::metadata::{ChangePipeline, CommitRequests, Entry, PipelineChange};

use super::TableEngine;

/// The paced pipelines that this process runs. A record also names this node if an earlier process ran the pipeline.
#[derive(Debug, Default)]
pub(crate) struct PacedRuns(Mutex<BTreeMap<String, Weak<()>>>);

impl PacedRuns {
    fn current(&self) -> MutexGuard<'_, BTreeMap<String, Weak<()>>> {
        let mut runs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        runs.retain(|_, run| run.strong_count() > 0);
        runs
    }
}

impl TableEngine {
    /// Records that this process runs a paced pipeline, for as long as `run` exists.
    pub fn note_paced_run(&self, pipeline: &str, run: &Arc<()>) {
        let mut runs = self.paced_runs.current();
        runs.insert(pipeline.to_owned(), Arc::downgrade(run));
    }

    /// The requests to a pipeline; none unless it is paced and running.
    pub fn commit_requests(&self, pipeline: &str) -> Option<CommitRequests> {
        let (owner, requests) = self.member().with_state(|state| {
            let record = state.pipelines.get(pipeline)?;
            record.owner.zip(record.commit_requests)
        })?;
        let is_running =
            owner != self.member().node() || self.paced_runs.current().contains_key(pipeline);
        is_running.then_some(requests)
    }

    /// Whether something waits for a paced pipeline's next commit.
    pub fn is_commit_requested(&self, pipeline: &str) -> bool {
        self.commit_requests(pipeline)
            .is_some_and(|requests| requests.is_open(requests.made))
    }

    /// Ends the wait of a paced pipeline, unless that was already requested. Callers repeat it while they wait.
    ///
    /// # Errors
    /// A Raft error.
    pub async fn end_paced_wait(&self, pipeline: &str) -> Result<()> {
        if !self.is_commit_requested(pipeline) {
            self.request_commit(pipeline).await?;
        }
        Ok(())
    }

    /// Asks a pipeline to commit what it has read. Returns the request's number, if the pipeline is paced and running.
    pub(crate) fn request_commit<'a>(
        &'a self,
        pipeline: &'a str,
    ) -> BoxFuture<'a, Result<Option<u64>>> {
        Box::pin(async move {
            if self.commit_requests(pipeline).is_none() {
                return Ok(None);
            }
            let entry = Entry::Pipeline(ChangePipeline {
                name: pipeline.to_owned(),
                change: PipelineChange::RequestCommit,
            });
            // The request is refused only if the pipeline was dropped.
            self.member().propose(entry).await?;
            self.cluster().state().await?;
            Ok(self.commit_requests(pipeline).map(|requests| requests.made))
        })
    }
}
