//! Tells the leader whether this node can run pipelines.

use std::time::Duration;

use tidegate_cluster::format::Feature;
use tidegate_cluster::metadata::{Absence, Presence};
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::{Host, sleep};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Ends the absence of this node's previous process, then reports outages of the lake until the cluster's protocol
/// lets the leader decide from link reports.
pub(super) async fn announce(node: NodeHandle, host: Host) {
    if !node.config().is_clustered() {
        return;
    }
    while !tell(&node, Presence::Started).await {
        sleep(CHECK_INTERVAL).await;
    }
    while !Feature::LINK_REPORTS.is_in(node.embedded().member().protocol()) {
        sleep(CHECK_INTERVAL).await;
        let absence = host
            .sink
            .local_state()
            .absent
            .get(&host.sink.node_id())
            .copied();
        let presence = match (absence, node.reaches_lake().await) {
            (None, false) => Presence::Absent(Absence::NoLake),
            (Some(Absence::NoLake), true) => Presence::LakeFound,
            _ => continue,
        };
        tell(&node, presence).await;
    }
}

/// Returns whether the cluster recorded it.
pub(super) async fn tell(node: &NodeHandle, presence: Presence) -> bool {
    node.announce(presence).await.unwrap_or_else(|error| {
        tracing::debug!(%error, ?presence, "failed to announce the node's availability");
        false
    })
}
