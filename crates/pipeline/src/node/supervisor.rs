//! Runs the pipelines that are assigned to this node, and hands over those that no longer are.
//!
//! In a move, the owner finishes its batch and releases the pipeline; only then does the new node claim it.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::Result;
use tidegate_cluster::metadata::{Absence, PipelineChange, Presence};
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::{Host, sleep};

use super::job::Job;
use super::presence;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// How long a node that shuts down waits for the cluster, which may be shutting down too.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

struct Supervisor {
    node: NodeHandle,
    host: Host,
    jobs: BTreeMap<String, Job>,
}

pub(super) async fn supervise(node: NodeHandle, host: Host) -> Result<()> {
    let mut supervisor = Supervisor {
        node: node.clone(),
        host,
        jobs: BTreeMap::new(),
    };
    let reconciling = async {
        loop {
            supervisor.reconcile().await;
            sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        () = node.stopped() => {}
        () = reconciling => {}
    }
    supervisor.shut_down().await;
    Ok(())
}

impl Supervisor {
    async fn reconcile(&mut self) {
        for (name, change) in self.adjust_jobs() {
            // The next round derives it again if it is still needed.
            if let Err(error) = self.host.sink.change(&name, change).await {
                tracing::debug!(pipeline = name, %error, "failed to update the pipeline");
            }
        }
    }

    /// Starts and stops jobs. Returns the changes that the cluster should record.
    fn adjust_jobs(&mut self) -> Vec<(String, PipelineChange)> {
        let (state, own) = (self.host.sink.local_state(), self.host.sink.node_id());
        let mut changes = Vec::new();
        self.jobs.retain(|name, job| {
            let record = state.pipelines.get(name).map(AsRef::as_ref);
            if !record.is_some_and(|record| job.is_current(record, own)) {
                job.stop(self.host.elapsed());
            }
            !job.has_ended(self.host.elapsed())
        });
        for (name, record) in &state.pipelines {
            let is_assigned = record.assigned == Some(own);
            let change = match self.jobs.get_mut(name) {
                _ if record.definition.is_none() => None,
                Some(job) => job.report(&self.host, record),
                None if is_assigned && record.owner.is_none_or(|owner| owner == own) => {
                    let job = Job::start(&self.node, &self.host, name, record);
                    self.jobs.insert(name.clone(), job);
                    None
                }
                None => {
                    let has_moved = record.assigned.is_some() && record.owner == Some(own);
                    has_moved.then_some(PipelineChange::Release(own))
                }
            };
            changes.extend(change.map(|change| (name.clone(), change)));
        }
        changes
    }

    /// Releases each pipeline after its batch, so that it moves without waiting for the node timeout.
    async fn shut_down(mut self) {
        let (host, now) = (&self.host, self.host.elapsed());
        self.jobs.values_mut().for_each(|job| job.stop(now));
        if self.jobs.is_empty() || !self.node.config().is_clustered() {
            return;
        }
        let stopping = presence::tell(&self.node, Presence::Absent(Absence::Stopping));
        if briefly(stopping).await != Some(true) {
            return;
        }
        let release = |(name, job): (String, Job)| async move {
            job.finish().await;
            let change = PipelineChange::Release(host.sink.node_id());
            if let Some(Err(error)) = briefly(host.sink.change(&name, change)).await {
                tracing::debug!(pipeline = name, %error, "failed to release the pipeline");
            }
        };
        futures::future::join_all(self.jobs.into_iter().map(release)).await;
    }
}

async fn briefly<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        outcome = work => Some(outcome),
        () = sleep(FAREWELL_TIMEOUT) => None,
    }
}
