//! A node as its extensions see it.

use std::sync::Arc;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::Consensus;
use tidegate_cluster::links::Verdict;
use tidegate_cluster::metadata::replicated::GroupStatus;
use tidegate_cluster::metadata::{Entry, NodeId, Outcome, Presence, SetPresence};
use tidegate_engine::privacy::Eraser;
use tidegate_engine::spool::{Spool, Staging};
use tidegate_engine::{HostNode, Reader, TableEngine};
use tonic::transport::Channel;

use crate::config::{Config, Sources};
use crate::serving::Serving;

/// A handle to a running metadata or compute node.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    pub(crate) serving: Serving,
}

impl NodeHandle {
    /// The node's tables.
    #[must_use]
    pub fn embedded(&self) -> &Arc<TableEngine> {
        &self.serving.embedded
    }

    /// The eraser of the node's tables.
    #[must_use]
    pub fn eraser(&self) -> &Eraser {
        &self.serving.eraser
    }

    /// Whether the node runs inside an embedded command, and so may read whatever its user can.
    #[must_use]
    pub fn is_hosted(&self) -> bool {
        self.serving.is_hosted
    }

    /// The node's configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.serving.config
    }

    /// The URL that the node advertises.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.serving.endpoint
    }

    /// The node's id.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.embedded().member().node().0
    }

    /// The metadata group as this node sees it. This can be stale, so it is no substitute for fencing.
    #[must_use]
    pub fn group(&self) -> GroupStatus {
        self.embedded().member().status()
    }

    /// The connection to another member of the group.
    ///
    /// # Errors
    /// `UNAVAILABLE` if it is no longer a member.
    pub fn channel_to(&self, node: NodeId) -> Result<Channel> {
        self.serving.elsewhere.channels.to(&self.endpoint_of(node)?)
    }

    /// A connection of its own to another member, which closes when it is dropped.
    ///
    /// # Errors
    /// As [`Self::channel_to`].
    pub fn connect_to(&self, node: NodeId) -> Result<Channel> {
        let options = self.serving.elsewhere.channels.transport_options();
        options.connect(&self.endpoint_of(node)?)
    }

    fn endpoint_of(&self, node: NodeId) -> Result<String> {
        let status = self.embedded().member().status();
        let endpoint = status.member(node).map(|known| known.peer.endpoint.clone());
        endpoint.ok_or_else(|| {
            Error::new(
                Code::Unavailable,
                format!("node {node} has left the cluster"),
            )
        })
    }

    /// Keeps a drain of this node waiting while the result is held.
    #[must_use]
    pub fn delay_drain(&self) -> Option<Arc<()>> {
        Some(self.serving.work.as_ref()?.own.worker.count_as_job())
    }

    /// Whether the node has begun to shut down.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.serving.is_stopping()
    }

    /// Whether a coordinator has lost the store or the leader, while another has both.
    #[must_use]
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        let work = self.serving.work.as_ref();
        work.is_some_and(|work| work.own.record.holds(Verdict::TakeOver(node)))
    }

    /// Tells the cluster whether this node takes pipelines. Returns false if it is not a member yet.
    ///
    /// # Errors
    /// `NOT_LEADER` without a quorum.
    pub async fn announce(&self, presence: Presence) -> Result<bool> {
        let member = self.embedded().member();
        let node = member.node();
        let entry = Entry::SetPresence(SetPresence { node, presence });
        Ok(member.propose(entry).await?.outcome == Outcome::Done)
    }

    /// A reader that sees every commit acknowledged by any node before this call.
    ///
    /// # Errors
    /// `NOT_LEADER` without a quorum.
    pub async fn reader(&self) -> Result<Reader> {
        self.embedded().current_reader().await
    }

    /// Waits until the node begins to shut down.
    pub async fn stopped(&self) {
        self.serving.stopped().await;
    }

    /// Runs work on the node's work threads. It completes even if this future is dropped, and shutdown drains it.
    ///
    /// # Errors
    /// The error of the work, or `INTERNAL` if it panics.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        self.serving.threads.run(work).await
    }
}

impl HostNode for NodeHandle {
    fn embedded(&self) -> &Arc<TableEngine> {
        &self.serving.embedded
    }

    fn is_hosted(&self) -> bool {
        self.serving.is_hosted
    }

    fn sources(&self) -> &Sources {
        &self.serving.config.sources
    }

    fn spool(&self) -> &Spool {
        &self.serving.spool
    }

    fn staging(&self) -> Option<&Arc<Staging>> {
        self.serving.staging.as_ref()
    }
}
