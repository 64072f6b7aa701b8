//! The cluster's members.

use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tidegate_rpc::v1;
use tidegate_rpc::v1::cluster_service_client::ClusterServiceClient;

use crate::client::Client;
use crate::pause::{pause, within};
use crate::repeat::Repeat;

/// How long a node may take to say what it knows.
const STATUS_PATIENCE: Duration = Duration::from_secs(10);

/// The pause between two polls of a drained node, and how many in a row must find it idle.
const IDLE_POLL_PAUSE: Duration = Duration::from_millis(500);
const IDLE_REPORTS: u32 = 3;

impl Client {
    /// The cluster as the first ready node sees it. If none is ready, the first response says why.
    ///
    /// # Errors
    /// `UNAVAILABLE`, `TIMED_OUT`.
    pub async fn cluster_status(&self) -> Result<v1::GetClusterStatusResponse> {
        let first = self.node_status().await?;
        if first.problems.is_empty() {
            return Ok(first);
        }
        let unready = self.address();
        for address in self.options.addresses() {
            if address == unready {
                continue;
            }
            self.connection.redirect(&self.options, &address)?;
            if let Ok(status) = self.node_status().await
                && status.problems.is_empty()
            {
                return Ok(status);
            }
        }
        self.connection.redirect(&self.options, &unready)?;
        Ok(first)
    }

    /// A paused node accepts calls and answers none, so this has a deadline even if the caller has none.
    async fn node_status(&self) -> Result<v1::GetClusterStatusResponse> {
        let answer = self.call(Repeat::Always, |channel| async move {
            let mut service = ClusterServiceClient::new(channel);
            let mut request = self.request(v1::GetClusterStatusRequest {});
            if self.options.deadline.is_none() {
                request.set_timeout(STATUS_PATIENCE);
            }
            service.get_cluster_status(request).await
        });
        Ok(answer.await?.into_inner())
    }

    /// Adds a metadata node.
    ///
    /// # Errors
    /// Why it cannot join.
    pub async fn add_node(&self, node_id: u64, endpoint: &str) -> Result<()> {
        let answer = self.call(Repeat::WhenNotDone, |channel| async move {
            let mut service = ClusterServiceClient::new(channel);
            let message = v1::AddNodeRequest {
                node_id,
                endpoint: endpoint.to_owned(),
            };
            service.add_node(self.request(message)).await
        });
        answer.await.map(drop)
    }

    /// Removes a metadata node for ever.
    ///
    /// # Errors
    /// Why it cannot be removed.
    pub async fn remove_node(&self, node_id: u64) -> Result<()> {
        let answer = self.call(Repeat::WhenNotDone, |channel| async move {
            let mut service = ClusterServiceClient::new(channel);
            let request = self.request(v1::RemoveNodeRequest { node_id });
            service.remove_node(request).await
        });
        answer.await.map(drop)
    }

    /// Activates the latest cluster protocol, after which no node can go back to an older release.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a node is unreachable or runs an older release.
    pub async fn upgrade_cluster(&self) -> Result<v1::UpgradeClusterResponse> {
        let answer = self.call(Repeat::Always, |channel| async move {
            let request = self.request(v1::UpgradeClusterRequest {});
            ClusterServiceClient::new(channel)
                .upgrade_cluster(request)
                .await
        });
        Ok(answer.await?.into_inner())
    }

    /// Takes all work from a worker.
    ///
    /// # Errors
    /// Why it cannot be drained.
    pub async fn drain_node(&self, node_id: u64) -> Result<()> {
        let answer = self.call(Repeat::Always, |channel| async move {
            let mut service = ClusterServiceClient::new(channel);
            let request = self.request(v1::DrainNodeRequest { node_id });
            service.drain_node(request).await
        });
        answer.await.map(drop)
    }

    /// Waits until a drained node has no jobs and no tasks, or has stopped.
    ///
    /// # Errors
    /// `TIMED_OUT` if it is still busy after the timeout.
    pub async fn wait_until_idle(&self, node_id: u64, timeout: Option<Duration>) -> Result<()> {
        let idle = async {
            // A worker's count comes with its heartbeats, so one report may be older than its last task.
            let mut idle_reports = 0;
            while idle_reports < IDLE_REPORTS {
                pause(IDLE_POLL_PAUSE).await;
                let status = self.cluster_status().await?;
                let node = status.nodes.iter().find(|node| node.node_id == node_id);
                let is_idle = node.is_none_or(|node| node.jobs_count == Some(0));
                idle_reports = if is_idle { idle_reports + 1 } else { 0 };
            }
            Ok(())
        };
        within(timeout, idle).await.unwrap_or_else(|| {
            let message = format!("node {node_id} still has jobs or tasks");
            Err(Error::new(Code::TimedOut, message)
                .with_hint("the node stays drained; repeat the command to keep waiting"))
        })
    }
}
