//! The membership of compute nodes.
//!
//! A compute node is a worker that also follows the Raft log, as a learner. Its place in the group follows its life as a
//! worker: the leader drops it after it has stopped or been silent for a while, and it asks to join again, under the same id,
//! whenever it no longer receives the log. That is safe because it has never voted.

use std::time::Duration;

use tidegate_change::{Code, Error};
use tidegate_cluster::metadata::replicated::{GroupStatus, MemberStatus};
use tidegate_cluster::metadata::{NodeId, Placement};

/// A node that has died is dropped after this many times `cluster.node_timeout`. One that only stalled would have to join again.
const SILENT_TIMEOUTS: u32 = 10;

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
