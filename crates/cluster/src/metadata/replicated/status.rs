//! What a member knows of its group.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::TypeConfigExt;

use super::member::Member;
use super::types::{Peer, StoredMembership, Types};
use crate::metadata::{ClusterId, NodeId};

/// The group as one member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// The group, once the member belongs to one.
    pub cluster: Option<ClusterId>,
    /// The member that answers.
    pub node: NodeId,
    /// Who leads, as far as it knows.
    pub leader: Option<NodeId>,
    /// Its term.
    pub term: u64,
    /// Index of the newest entry that it has applied.
    pub applied_index: u64,
    /// Whether a change of its voters is half done: until it ends, old and new voters must agree on everything.
    pub is_changing: bool,
    /// All members, in order of their ids.
    pub members: Vec<MemberStatus>,
}

/// One member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its id.
    pub node: NodeId,
    /// How it is reached.
    pub peer: Peer,
    /// Whether it has a vote; a learner has none.
    pub is_voter: bool,
    /// Index of the newest entry that it is known to hold; only the leader knows.
    pub matched_index: Option<u64>,
    /// How long ago it was last heard of; only the leader knows, and nobody of one that never answered.
    pub silence: Option<Duration>,
}

impl GroupStatus {
    /// Whether the member that answers leads, as far as it knows.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leader == Some(self.node)
    }

    /// A member by its id.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The number of voters, whether they respond or not.
    #[must_use]
    pub fn voters_count(&self) -> usize {
        self.members.iter().filter(|member| member.is_voter).count()
    }

    /// How many more voters may fail without the loss of the quorum. Only the leader knows.
    #[must_use]
    pub fn failure_tolerance(&self, node_timeout: Duration) -> Option<usize> {
        let live = self.members.iter().filter(|member| {
            let responds = member.silence.is_some_and(|silence| silence < node_timeout);
            member.is_voter && (responds || member.node == self.node)
        });
        // Of several members at one endpoint, only one is still running.
        let live: BTreeSet<_> = live.map(|member| &member.peer.endpoint).collect();
        let quorum = self.voters_count() / 2 + 1;
        self.leads().then_some(live.len().saturating_sub(quorum))
    }

    /// The endpoints that several members have.
    #[must_use]
    pub fn shared_endpoints(&self) -> BTreeSet<String> {
        let mut seen = BTreeSet::new();
        let endpoints = self.members.iter().map(|member| &member.peer.endpoint);
        endpoints
            .filter(|endpoint| !seen.insert(*endpoint))
            .cloned()
            .collect()
    }

    /// Where the leader is reached, if it is known.
    #[must_use]
    pub fn leader_endpoint(&self) -> Option<&str> {
        let leader = self.member(self.leader?)?;
        Some(leader.peer.endpoint.as_str())
    }
}

/// Whether a membership is that between old voters and new ones.
pub(super) fn is_changing(membership: &StoredMembership) -> bool {
    membership.get_joint_config().len() > 1
}

impl Member {
    /// The group as this member sees it now.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let voters: Vec<_> = metrics.membership_config.voter_ids().collect();
        let replication = metrics.replication.as_ref();
        let heard = metrics.heartbeat.as_ref();
        let now = Types::now();
        let members = metrics.membership_config.nodes().map(|(node, peer)| {
            let matched = replication.and_then(|replication| replication.get(node).copied());
            let last = heard.and_then(|heard| heard.get(node).copied()).flatten();
            let silence = last.map(|last| now.saturating_duration_since(*last));
            MemberStatus {
                node: *node,
                peer: peer.clone(),
                is_voter: voters.contains(node),
                matched_index: matched.flatten().map(|matched| matched.index),
                silence,
            }
        });
        GroupStatus {
            cluster: self.cluster(),
            node: self.node(),
            leader: metrics.current_leader,
            term: metrics.current_term,
            applied_index: metrics.last_applied.map_or(0, |applied| applied.index),
            is_changing: is_changing(&metrics.membership_config),
            members: members.collect(),
        }
    }
}
