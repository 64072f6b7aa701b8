//! Tells the leader whether this node can run pipelines.

use std::time::Duration;

use tidegate_cluster::metadata::Presence;
use tidegate_server::extension::NodeHandle;
use tidegate_stream::host::sleep;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Ends the absence of this node's previous process.
pub(super) async fn announce(node: NodeHandle) {
    if !node.config().is_clustered() {
        return;
    }
    while !tell(&node, Presence::Started).await {
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns whether the cluster recorded it.
pub(super) async fn tell(node: &NodeHandle, presence: Presence) -> bool {
    node.announce(presence).await.unwrap_or_else(|error| {
        tracing::debug!(%error, ?presence, "failed to announce the node's availability");
        false
    })
}
