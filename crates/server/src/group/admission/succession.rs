//! Replaces a voter whose endpoint now belongs to another node, as after the loss of its disk.
//!
//! The new node has a new id and waits as a learner, so it never votes for its predecessor and never raises the size of
//! the quorum. A cluster in which both already vote is repaired in the same way.

use std::collections::BTreeSet;
use std::time::Duration;

use tidegate_change::Result;
use tidegate_cluster::metadata::NodeId;
use tidegate_cluster::metadata::replicated::{GroupStatus, MemberStatus};
use tidegate_engine::runtime::{pause, within};

use super::Admission;
use crate::config::Cluster;
use crate::group::Channels;
use crate::group::service::identify;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for a new connection on a slow network.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings that decide a replacement.
#[derive(Clone, Copy, Debug)]
struct Succession {
    node_timeout: Duration,
    /// The length of `cluster.peers`.
    peers_count: usize,
}

impl Admission {
    /// Replaces voters whenever this node leads, until the task is aborted.
    pub(crate) async fn replace_lost_voters(
        self,
        channels: Channels,
        settings: Cluster,
    ) -> Result<()> {
        let succession = Succession {
            node_timeout: settings.node_timeout.duration(),
            peers_count: settings.peers.len(),
        };
        let member = self.member();
        let mut led_term = None;
        let mut led_for = Duration::ZERO;
        loop {
            pause(POLL_INTERVAL).await;
            let status = member.status();
            if !status.leads() {
                continue;
            }
            if led_term.replace(status.term) == Some(status.term) {
                led_for += POLL_INTERVAL;
            } else {
                led_for = Duration::ZERO;
            }
            for endpoint in status.shared_endpoints() {
                if let Err(error) = succession
                    .repair(&self, &channels, &endpoint, led_for)
                    .await
                {
                    tracing::warn!(%endpoint, %error, "failed to replace a voter");
                }
            }
        }
    }
}

impl Succession {
    async fn repair(
        self,
        admission: &Admission,
        channels: &Channels,
        endpoint: &str,
        led_for: Duration,
    ) -> Result<()> {
        let channel = channels.to(endpoint)?;
        let Some(Ok((answer, _))) = within(IDENTIFY_TIMEOUT, Box::pin(identify(channel))).await
        else {
            // Nobody has taken the endpoint over yet.
            return Ok(());
        };
        if answer.is_compute {
            return Ok(());
        }
        let select =
            |status: &GroupStatus| self.predecessors(status, endpoint, answer.node, led_for);
        admission.replace(answer.node, &select).await
    }

    /// The members that `successor`, which answers at `endpoint`, replaces now.
    fn predecessors(
        self,
        status: &GroupStatus,
        endpoint: &str,
        successor: NodeId,
        led_for: Duration,
    ) -> BTreeSet<NodeId> {
        let (answering, others): (Vec<&MemberStatus>, Vec<&MemberStatus>) = status
            .members
            .iter()
            .filter(|member| member.peer.endpoint == endpoint)
            .partition(|member| member.node == successor);
        let are_silent = others.iter().all(|member| {
            member.node != status.node && member.silence.unwrap_or(led_for) >= self.node_timeout
        });
        // A voter that has moved to the address of a stopped voter is no surplus: the other may return elsewhere.
        let lost_votes = others.iter().filter(|member| member.is_voter).count();
        let is_surplus = lost_votes == 0 || status.voters_count() - lost_votes >= self.peers_count;
        if are_silent
            && answering
                .iter()
                .any(|member| !member.is_voter || is_surplus)
        {
            others.iter().map(|member| member.node).collect()
        } else {
            BTreeSet::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use tidegate_cluster::metadata::replicated::Peer;

    use super::*;

    fn voter(node: u64, endpoint: &str, silent_seconds: Option<u64>) -> MemberStatus {
        MemberStatus {
            node: NodeId(node),
            peer: Peer::at(endpoint),
            is_voter: true,
            matched_index: None,
            silence: silent_seconds.map(Duration::from_secs),
        }
    }

    fn learner(node: u64, endpoint: &str, silent_seconds: Option<u64>) -> MemberStatus {
        MemberStatus {
            is_voter: false,
            ..voter(node, endpoint, silent_seconds)
        }
    }

    /// The ids that node 4 replaces if it answers at `c`. Node 1 leads.
    fn replaced(members: &[MemberStatus], led_seconds: u64) -> Vec<u64> {
        let status = GroupStatus {
            cluster: None,
            node: NodeId(1),
            leader: Some(NodeId(1)),
            term: 1,
            applied_index: 0,
            is_changing: false,
            members: members.to_vec(),
        };
        let succession = Succession {
            node_timeout: Duration::from_secs(3),
            peers_count: 3,
        };
        let nodes =
            succession.predecessors(&status, "c", NodeId(4), Duration::from_secs(led_seconds));
        nodes.iter().map(|node| node.0).collect()
    }

    #[test]
    fn only_a_silent_member_at_the_same_endpoint_is_replaced() {
        for (old, new, led_seconds, expected) in [
            (
                voter(3, "c", Some(3)),
                learner(4, "c", Some(0)),
                0,
                vec![3_u64],
            ),
            (voter(3, "c", Some(2)), learner(4, "c", Some(0)), 9, vec![]),
            (voter(3, "c", None), learner(4, "c", Some(0)), 2, vec![]),
            (voter(3, "c", None), learner(4, "c", Some(0)), 3, vec![3]),
            (voter(3, "c", Some(9)), voter(4, "c", Some(0)), 9, vec![3]),
            (learner(3, "c", Some(9)), voter(4, "c", Some(0)), 9, vec![3]),
            (voter(3, "d", Some(9)), learner(4, "c", Some(0)), 9, vec![]),
            (voter(3, "c", Some(9)), learner(5, "c", Some(9)), 9, vec![]),
        ] {
            let members = [voter(1, "a", None), voter(2, "b", Some(0)), old, new];
            assert_eq!(replaced(&members, led_seconds), expected, "{members:?}");
        }
    }

    #[test]
    fn neither_the_leader_nor_a_voter_that_is_changing_its_address_is_replaced() {
        assert!(replaced(&[voter(1, "c", None), learner(4, "c", Some(0))], 9).is_empty());
        let moved = [
            voter(1, "a", None),
            voter(3, "c", Some(9)),
            voter(4, "c", Some(0)),
        ];
        assert!(replaced(&moved, 9).is_empty());
    }
}
