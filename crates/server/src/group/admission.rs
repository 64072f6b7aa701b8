//! Who belongs to the cluster: the leader's side of joining, moving and leaving.

mod succession;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::replicated::{GroupStatus, Member, Peer};
use tidegate_cluster::metadata::{ClusterId, NodeId};
use tidegate_engine::runtime::pause;

/// How long a removal waits for the remaining voters to respond, and how often it checks.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_POLL: Duration = Duration::from_millis(50);
/// How long a new node may take to catch up with the log, before it is asked to come again.
const CATCH_UP: Duration = Duration::from_secs(15);

/// Changes of the members, one at a time. Clones are one and the same.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    member: Arc<Member>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// A node that asks to be taken in.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    /// The cluster that it belongs to already.
    pub(super) cluster: Option<ClusterId>,
    pub(super) endpoint: String,
    pub(super) is_compute: bool,
}

impl Admission {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self {
            member,
            turn: Arc::default(),
        }
    }

    /// The member that this node is.
    pub(crate) fn member(&self) -> &Arc<Member> {
        &self.member
    }

    /// Takes in a node that asks, or notes where it is reached now.
    ///
    /// # Errors
    /// `NOT_LEADER`; `INVALID_ARGUMENT` for a node of another cluster; `FENCED` for one that was removed;
    /// `TIMED_OUT` when it does not catch up; what the log says.
    pub(super) async fn admit(&self, candidate: Candidate) -> Result<ClusterId> {
        let cluster = self.require_cluster()?;
        if let Some(other) = candidate.cluster.filter(|other| *other != cluster) {
            let message = format!(
                "node {} at {} belongs to cluster {other}, this is cluster {cluster}",
                candidate.node, candidate.endpoint
            );
            return Err(Error::new(Code::InvalidArgument, message)
                .with_hint("a node joins with a new, empty data directory"));
        }
        if candidate.is_compute {
            self.add_compute(candidate.node, candidate.endpoint).await?;
        } else {
            self.add(candidate.node, &candidate.endpoint).await?;
        }
        Ok(cluster)
    }

    /// Makes a compute node a learner, in place of any earlier one at its endpoint.
    async fn add_compute(&self, node: NodeId, endpoint: String) -> Result<()> {
        let _turn = self.turn.lock().await;
        self.require_leader()?;
        let status = self.member.status();
        let peer = Peer {
            endpoint,
            is_compute: true,
        };
        for earlier in &status.members {
            if earlier.peer == peer && earlier.node != node {
                self.member.remove(earlier.node).await?;
            }
        }

        match status.member(node) {
            Some(known) if !known.peer.is_compute => Err(super::compute::changed_kind(false)),
            Some(known) if known.peer == peer => Ok(()),
            Some(_) => self.member.move_member(node, peer).await,
            None => {
                tracing::info!(%node, endpoint = peer.endpoint, "adding a compute node");
                self.member.add_learner(node, peer).await
            }
        }
    }

    /// Makes a node a voter, or notes where it is reached.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub(crate) async fn add(&self, node: NodeId, endpoint: &str) -> Result<()> {
        let mut waited = Duration::ZERO;
        while let Some(predecessor) = self.try_add(node, endpoint).await? {
            if waited >= CATCH_UP {
                let message =
                    format!("node {node} has not yet replaced voter {predecessor} at {endpoint}");
                return Err(Error::new(Code::TimedOut, message).with_hint(
                    "it does so when that voter has been silent for cluster.node_timeout",
                ));
            }
            pause(HEARTBEAT_POLL).await;
            waited += HEARTBEAT_POLL;
        }
        Ok(())
    }

    /// Returns the voter that has the same endpoint, if the node remains a learner until it replaces that voter.
    async fn try_add(&self, node: NodeId, endpoint: &str) -> Result<Option<NodeId>> {
        let _turn = self.turn.lock().await;
        let peer = Peer::at(endpoint);
        let status = self.member.status();
        self.require_leader()?;
        match status.member(node) {
            Some(known) if known.peer.is_compute => return Err(super::compute::changed_kind(true)),
            Some(known) if known.peer != peer => {
                tracing::info!(%node, endpoint, "updating a node's endpoint");
                self.member.move_member(node, peer).await?;
            }
            Some(_) => {}
            None => {
                tracing::info!(%node, endpoint, "adding a node");
                self.member.add_learner(node, peer).await?;
            }
        }
        let status = self.member.status();
        if status.member(node).is_some_and(|known| known.is_voter) {
            return Ok(None);
        }
        let predecessor = status
            .members
            .iter()
            .find(|member| member.is_voter && member.peer.endpoint == endpoint);
        if let Some(predecessor) = predecessor {
            return Ok(Some(predecessor.node));
        }
        self.member.promote(node, CATCH_UP).await?;
        Ok(None)
    }

    /// Replaces the members that `select` returns, if any. No other change comes between the selection and its effect.
    async fn replace(
        &self,
        successor: NodeId,
        select: &(dyn Fn(&GroupStatus) -> BTreeSet<NodeId> + Sync),
    ) -> Result<()> {
        let _turn = self.turn.lock().await;
        self.require_leader()?;
        let predecessors = select(&self.member.status());
        if predecessors.is_empty() {
            return Ok(());
        }
        self.member
            .replace(predecessors.clone(), successor, CATCH_UP)
            .await?;
        for node in predecessors {
            tracing::warn!(%node, %successor, "replaced a metadata node, because another node answers at its endpoint");
        }
        Ok(())
    }

    /// Removes a node. Only a compute node may join again under the same id.
    ///
    /// # Errors
    /// `NOT_LEADER`, `NOT_FOUND`, `INVALID_ARGUMENT` for the last voter or a loss of quorum, what the log says.
    pub(crate) async fn remove(&self, node: NodeId) -> Result<()> {
        let _turn = self.turn.lock().await;
        self.require_leader()?;
        // The node may have been replaced just before an operator's script removes it.
        if self
            .member
            .with_state(|state| state.replaced.contains(&node))
        {
            return Ok(());
        }
        if !self
            .member
            .with_state(|state| state.compute.contains(&node))
        {
            self.require_quorum_without(node).await?;
        }
        tracing::info!(%node, "removing a node");
        self.member.remove(node).await
    }

    /// Rejects a removal unless a majority of the remaining voters responds to a heartbeat from now on.
    async fn require_quorum_without(&self, node: NodeId) -> Result<()> {
        let mut waited = Duration::ZERO;
        loop {
            self.require_leader()?;
            let status = self.member.status();
            let remaining = status
                .members
                .iter()
                .filter(|member| member.is_voter && member.node != node);
            let (live, silent): (Vec<_>, Vec<_>) = remaining.partition(|member| {
                member.node == status.node || member.silence.is_some_and(|silence| silence < waited)
            });
            if silent.is_empty() || live.len() > silent.len() {
                return Ok(());
            }
            if waited >= HEARTBEAT_TIMEOUT {
                let ids: Vec<_> = silent
                    .iter()
                    .map(|member| member.node.to_string())
                    .collect();
                let message = format!(
                    "removing node {node} would lose quorum: only {} of the {} remaining voters responded",
                    live.len(),
                    live.len() + silent.len()
                );
                return Err(
                    Error::new(Code::InvalidArgument, message).with_hint(format!(
                        "first restart or remove the unreachable nodes: {}",
                        ids.join(", ")
                    )),
                );
            }
            pause(HEARTBEAT_POLL).await;
            waited += HEARTBEAT_POLL;
        }
    }

    fn require_leader(&self) -> Result<()> {
        match self.member.status().leads() {
            true => Ok(()),
            false => Err(Error::new(
                Code::NotLeader,
                "this node does not lead the cluster",
            )),
        }
    }

    fn require_cluster(&self) -> Result<ClusterId> {
        self.member
            .cluster()
            .ok_or_else(|| Error::new(Code::Unavailable, "this node belongs to no cluster yet"))
    }
}
