//! The releases that the nodes run, and the check before a later protocol is activated. Only the leader knows the workers'.

use std::collections::BTreeMap;
use std::time::Duration;

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::format::{PROTOCOL, Release};
use tidegate_cluster::metadata::NodeId;
use tidegate_engine::runtime::within;

use crate::group::release_at;
use crate::serving::Serving;

/// Every metadata node and live worker, with its release if it responded within the timeout.
pub(crate) async fn releases(
    serving: &Serving,
    timeout: Duration,
) -> BTreeMap<NodeId, Option<Release>> {
    let member = serving.embedded.member();
    let workers: Vec<NodeId> = member.state().placement.workers.keys().copied().collect();
    let reported = |node| {
        (
            node,
            serving
                .work
                .as_ref()
                .and_then(|work| work.keeper.release_of(node)),
        )
    };
    let mut releases: BTreeMap<_, _> = workers.into_iter().map(reported).collect();
    // A compute node counts as a worker, so one that is down prevents no upgrade.
    let members = member.status().members.into_iter();
    let calls = members
        .filter(|known| !known.peer.is_compute)
        .map(|peer| async move {
            let release = match serving.elsewhere.node(peer.node) {
                Ok(Some(channel)) => within(timeout, release_at(channel)).await.flatten(),
                _ => (peer.node == member.node()).then(Release::own),
            };
            (peer.node, release)
        });
    releases.extend(futures::future::join_all(calls).await);
    releases
}

/// Rejects an upgrade unless every node supports this build's protocol.
pub(crate) fn check_upgrade(releases: &BTreeMap<NodeId, Option<Release>>) -> Result<()> {
    let obstacle = |(node, release): (&NodeId, &Option<Release>)| match release {
        None => Some(format!("node {node} is unreachable")),
        Some(Release { version, protocol }) if *protocol < PROTOCOL => Some(format!(
            "node {node} runs {version}, which supports up to {protocol}"
        )),
        Some(_) => None,
    };
    let obstacles: Vec<String> = releases.iter().filter_map(obstacle).collect();
    if obstacles.is_empty() {
        return Ok(());
    }
    let message = format!(
        "cannot activate cluster protocol {PROTOCOL}: {}",
        obstacles.join("; ")
    );
    Err(Error::new(Code::InvalidArgument, message).with_hint("upgrade or remove these nodes first"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_or_unreachable_node_prevents_an_upgrade() {
        let older = Release {
            version: "0.3.9".into(),
            protocol: PROTOCOL - 1,
        };
        let mut releases = BTreeMap::from([(NodeId(1), Some(Release::own()))]);
        assert!(check_upgrade(&releases).is_ok());
        releases.extend([(NodeId(2), Some(older)), (NodeId(3), None)]);
        let message = check_upgrade(&releases).unwrap_err().to_string();
        assert!(
            message.contains("node 2 runs 0.3.9") && message.ends_with("node 3 is unreachable"),
            "{message}"
        );
    }
}
