//! Confirms that a node shares its lake with the cluster, before it opens any table.
//!
//! The node writes a probe file with a random name and asks its peers whether they see it. Unlike a path or a
//! permanent marker, this also detects a missing mount and a copy of the lake. A peer that is already
//! confirmed decides; when the whole cluster starts, a majority does.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tidegate_change::{Code, Error, Random, Result};
use tidegate_cluster::format::{PROTOCOL_MIN, Protocols, check_active};
use tidegate_cluster::metadata::NodeId;
use tidegate_cluster::metadata::replicated::GroupStatus;
use tidegate_engine::Lake;
use tidegate_engine::runtime::{pause, within};
use tidegate_rpc::internal::group_service_client::GroupServiceClient;
use tidegate_rpc::internal::{IdentifyRequest, IdentifyResponse};

use super::channels::Channels;

const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The check of one node.
#[derive(Clone, Debug)]
pub(crate) struct LakeCheck {
    lake: Lake,
    channels: Channels,
    endpoint: String,
    peers: Vec<String>,
    /// Warnings that were already logged.
    warned: BTreeSet<String>,
}

impl LakeCheck {
    pub(crate) fn new(
        lake: Lake,
        channels: Channels,
        endpoint: String,
        peers: Vec<String>,
    ) -> Self {
        Self {
            lake,
            channels,
            endpoint,
            peers,
            warned: BTreeSet::new(),
        }
    }

    /// Waits until the lake is confirmed. On a metadata node the steward runs the check.
    pub(crate) async fn wait(mut self, has_steward: bool, random: &dyn Random) -> Result<()> {
        while !self.lake.is_confirmed() && (has_steward || !self.run(None, random).await?) {
            pause(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Asks the peers once and returns whether the lake is confirmed. A worker has no `group`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the cluster has another lake, or has an older protocol and this node is new.
    /// `UNSUPPORTED` if it has a later one.
    pub(super) async fn run(
        &mut self,
        group: Option<&GroupStatus>,
        random: &dyn Random,
    ) -> Result<bool> {
        if self.lake.is_confirmed() {
            return Ok(true);
        }
        let (top, probe) = (self.lake.top(), random.next_u64().max(1));
        if let Err(error) = top.write(&probe_path(probe), Vec::new()).await {
            self.warn(format!(
                "failed to write to the lake {} ({})",
                self.lake.shown_root(),
                error.code()
            ));
            return Ok(false);
        }
        let confirmed = self.poll(group, probe).await;
        self.lake.set_confirmed(matches!(confirmed, Ok(true)));
        if let Err(error) = top.delete(&probe_path(probe)).await {
            tracing::warn!(%error, "failed to delete a probe file");
        }
        confirmed
    }

    async fn poll(&mut self, group: Option<&GroupStatus>, probe: u64) -> Result<bool> {
        let members = group.map_or(&[][..], |group| &group.members);
        let mut endpoints = BTreeSet::from_iter(self.peers.clone());
        endpoints.extend(members.iter().map(|member| member.peer.endpoint.clone()));
        endpoints.retain(|endpoint| !endpoint.is_empty() && *endpoint != self.endpoint);
        let voters: BTreeSet<_> = members
            .iter()
            .filter(|member| member.is_voter)
            .map(|member| member.node)
            .collect();
        let mut agreeing: BTreeSet<_> = group.map(|group| group.node).into_iter().collect();
        let has_majority =
            |agreeing: &BTreeSet<NodeId>| 2 * agreeing.intersection(&voters).count() > voters.len();
        let configured = endpoints.len() + 1;
        let cluster = group
            .and_then(|group| group.cluster)
            .map(|id| id.to_string());
        let mut calls = FuturesUnordered::new();
        for endpoint in endpoints {
            calls.push(ask(self.channels.clone(), endpoint, probe));
        }
        while !has_majority(&agreeing)
            && let Some(response) = calls.next().await
        {
            let Some((endpoint, peer)) = response else {
                continue;
            };
            // The steward reports nodes of other clusters.
            if cluster
                .as_ref()
                .is_some_and(|own| !peer.cluster_id.is_empty() && *own != peer.cluster_id)
            {
                continue;
            }
            // A node that was down during `cluster upgrade` learns of it only here.
            check_active(peer.protocol_min)?;
            let theirs = Protocols {
                min: peer.protocol_min,
                max: peer.protocol,
            };
            match (
                Protocols::OWN.check_peer(&endpoint, theirs),
                peer.sees_probe,
                peer.is_lake_confirmed,
            ) {
                (Err(error), ..) if cluster.is_none() => return Err(error),
                (Err(error), ..) => self.warn(error.to_string()),
                (Ok(()), ..) if theirs.min < PROTOCOL_MIN && !peer.cluster_id.is_empty() => {
                    self.warn(format!(
                        "node {endpoint} runs cluster protocol {}, but this release needs {PROTOCOL_MIN}; \
                         run `tidegate cluster upgrade` on that node, or stop every node of the earlier release",
                        theirs.min
                    ));
                }
                (Ok(()), true, true) => return Ok(true),
                (Ok(()), true, false) => {
                    agreeing.insert(NodeId(peer.node_id));
                }
                (Ok(()), false, true) => return Err(self.other_lake(&endpoint)),
                (Ok(()), false, false) => self.warn(self.other_lake(&endpoint).to_string()),
            }
        }
        let is_new = group.is_some() && voters.is_empty();
        Ok(has_majority(&agreeing) || (is_new && 2 * agreeing.len() > configured))
    }

    fn other_lake(&self, endpoint: &str) -> Error {
        let message = format!(
            "lake {}: node {endpoint} uses a different lake",
            self.lake.shown_root()
        );
        Error::new(Code::InvalidArgument, message)
            .with_hint("all nodes must share one lake; check --lake, and that the lake is mounted")
    }

    fn warn(&mut self, reason: String) {
        if !self.warned.contains(&reason) {
            tracing::warn!(reason, "waiting to join the cluster");
            self.warned.insert(reason);
        }
    }
}

/// Whether a peer's probe file is in this node's lake.
pub(super) async fn sees_probe(lake: &Lake, probe: u64) -> Result<bool> {
    Ok(lake
        .top()
        .read_if_there(&probe_path(probe))
        .await?
        .is_some())
}

fn probe_path(probe: u64) -> String {
    format!(".tidegate-probe-{probe:016x}")
}

/// A peer's response; None if it is unreachable.
async fn ask(
    channels: Channels,
    endpoint: String,
    lake_probe: u64,
) -> Option<(String, IdentifyResponse)> {
    let mut client = GroupServiceClient::new(channels.to(&endpoint).ok()?);
    let response = within(
        PEER_TIMEOUT,
        client.identify(IdentifyRequest { lake_probe }),
    )
    .await?
    .ok()?;
    Some((endpoint, response.into_inner()))
}
