//! The membership of compute nodes.
//!
//! A compute node is a worker that also follows the Raft log, as a learner. Its place in the group follows its life as a
//! worker: the leader drops it after it has stopped or been silent for a while, and it asks to join again, under the same id,
//! whenever it no longer receives the log. That is safe because it has never voted.
//!
//! An older leader would give it a vote. Until the cluster's protocol has compute nodes, it therefore runs as a plain worker.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tidegate_change::{Code, Error};
use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::replicated::{GroupStatus, MemberStatus};
use tidegate_cluster::metadata::{NodeId, Placement};
use tidegate_engine::runtime::{pause, within};

use super::channels::Channels;
use super::service::identify;

/// A node that has died is dropped after this many times `cluster.node_timeout`. One that only stalled would have to join again.
const SILENT_TIMEOUTS: u32 = 10;
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const PROTOCOL_POLL: Duration = Duration::from_secs(1);

/// Whether the active protocol has compute nodes. None if no peer knows. One that says no may just be behind.
pub(crate) async fn is_admitted(channels: &Channels, peers: &[String]) -> Option<bool> {
    let ask = |peer: &String| {
        let channel = channels.to(peer);
        async move {
            let (answer, _) = within(PEER_TIMEOUT, identify(channel.ok()?)).await?.ok()?;
            answer
                .protocol
                .map(|active| Feature::COMPUTE_NODES.is_in(active))
        }
    };
    let mut answers: FuturesUnordered<_> = peers.iter().map(ask).collect();
    let mut is_admitted = None;
    while is_admitted != Some(true)
        && let Some(answer) = answers.next().await
    {
        is_admitted = is_admitted.max(answer);
    }
    is_admitted
}

/// Pauses, and then asks until a peer knows whether the active protocol has compute nodes.
pub(crate) async fn known_admission(channels: &Channels, peers: &[String]) -> bool {
    loop {
        pause(PROTOCOL_POLL).await;
        if let Some(is_admitted) = is_admitted(channels, peers).await {
            return is_admitted;
        }
    }
}

/// The refusal of a compute node that was restarted as a metadata node, or the reverse. The first would gain a vote by mistake.
pub(crate) fn changed_kind(was_compute: bool) -> Error {
    let [stored, wanted] = if was_compute {
        ["compute", "metadata"]
    } else {
        ["metadata", "compute"]
    };
    let message = format!(
        "the data directory belongs to a {stored} node, which cannot become a {wanted} node"
    );
    Error::new(Code::InvalidArgument, message).with_hint(
        "restore its roles, or run `tidegate cluster remove` and start it with an empty data directory",
    )
}

/// The compute nodes that a leader drops from its group.
pub(super) fn departed(
    status: &GroupStatus,
    placement: &Placement,
    leads_for: Duration,
    node_timeout: Duration,
) -> Vec<NodeId> {
    let has_departed = |member: &&MemberStatus| {
        // A node that has never answered may just have been added, and its heartbeats show that it lives.
        let is_new = member.silence.is_none() && placement.workers.contains_key(&member.node);
        let has_stopped = !placement.workers.contains_key(&member.node)
            && !placement.dead.contains_key(&member.node);
        let timeouts = if has_stopped && member.silence.is_some() {
            1
        } else {
            SILENT_TIMEOUTS
        };
        member.peer.is_compute
            && !is_new
            && member.silence.unwrap_or(leads_for) >= node_timeout * timeouts
    };
    let members = status.members.iter().filter(has_departed);
    members.map(|member| member.node).collect()
}
