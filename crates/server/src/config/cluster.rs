//! The section `cluster`: with whom a node forms a group, and how patient it is.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_apply::RangeTarget;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::remote::{BYTES_PER_WORKER_DEFAULT, TASK_TIMEOUT_DEFAULT};

use super::{Config, NodeRole, invalid};
use crate::config::{Bytes, Span};

/// Heartbeats that fit into the silence before an election: fewer, and one that is late is taken for a death.
const HEARTBEATS_MIN: u64 = 6;

/// The cluster that a node belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    /// URLs of all metadata nodes; the same list on every node.
    pub peers: Vec<String>,
    /// Interval between the leader's heartbeats.
    pub heartbeat: Span,
    /// Election timeout, randomized up to a third higher. At least six heartbeats.
    pub election: Span,
    /// Time before an unreachable node's work is taken over. At least twice the election timeout.
    pub node_timeout: Span,
    /// A batch, a compaction or an export uses one worker for each such amount of input.
    pub bytes_per_worker: Bytes,
    /// Least target number of keys in a key range. The target grows with the table.
    pub keys_per_range: u64,
    /// Time before a task that has not finished is repeated on another worker.
    pub task_timeout: Span,
    /// Whether a task that exceeds `cluster.task_timeout` fails if there is no other worker. Otherwise it logs a warning and continues.
    pub end_overdue_tasks: bool,
    /// How long a job waits for workers or for the store before it fails, also on a single node. With 0s it does not start again.
    pub job_wait_timeout: Span,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            heartbeat: Span::from_ms(100),
            election: Span::from_ms(900),
            node_timeout: Span::from_ms(3_000),
            bytes_per_worker: Bytes(BYTES_PER_WORKER_DEFAULT),
            keys_per_range: RangeTarget::KEYS_PER_RANGE,
            end_overdue_tasks: false,
            task_timeout: Span::from_ms(TASK_TIMEOUT_DEFAULT.as_secs() * 1_000),
            job_wait_timeout: Span::from_ms(3_600_000),
        }
    }
}

impl Config {
    /// Whether the node has a role.
    #[must_use]
    pub fn has_role(&self, role: NodeRole) -> bool {
        self.roles.contains(&role)
    }

    /// Whether the node coordinates without a vote.
    #[must_use]
    pub fn is_compute(&self) -> bool {
        self.has_role(NodeRole::Coordinator) && !self.has_role(NodeRole::Meta)
    }

    /// Whether the node is one of a cluster of several.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        !self.cluster.peers.is_empty()
    }

    pub(super) fn check_roles(&self) -> Result<()> {
        if self.roles.is_empty() {
            return Err(invalid("roles", "expected at least one role"));
        }
        let [meta, coordinator, worker] = NodeRole::ALL.map(|role| self.has_role(role));
        if (meta && !coordinator) || !(meta || worker) {
            let message = "roles: meta needs coordinator, and coordinator needs meta or worker";
            return Err(Error::new(Code::Unsupported, message).with_hint(
                "use meta,coordinator for a metadata node, and coordinator,worker for a compute node",
            ));
        }
        if !meta && !self.is_clustered() {
            return Err(invalid(
                "roles",
                "a node without the role meta requires cluster.peers",
            ));
        }
        Ok(())
    }

    pub(super) fn check_cluster(&self) -> Result<()> {
        let cluster = &self.cluster;
        let is_address = |peer: &String| {
            let rest = peer
                .strip_prefix("http://")
                .or_else(|| peer.strip_prefix("https://"));
            rest.is_some_and(|rest| rest.contains(':') && !rest.contains('/'))
        };
        if let Some(wrong) = cluster.peers.iter().find(|peer| !is_address(peer)) {
            return Err(invalid(
                "cluster.peers",
                &format!("expected http://host:port, found {wrong:?}"),
            ));
        }
        if cluster.heartbeat.ms() == 0
            || cluster.election.ms() < HEARTBEATS_MIN * cluster.heartbeat.ms()
        {
            let why = "must be at least six times cluster.heartbeat, which must be positive";
            return Err(invalid("cluster.election", why));
        }
        if cluster.node_timeout.ms() < 2 * cluster.election.ms() {
            return Err(invalid(
                "cluster.node_timeout",
                "must be at least twice cluster.election",
            ));
        }
        if cluster.task_timeout.ms() == 0 {
            return Err(invalid("cluster.task_timeout", "must be positive"));
        }
        if cluster.keys_per_range == 0 {
            return Err(invalid("cluster.keys_per_range", "must be positive"));
        }
        if !self.is_clustered() {
            return Ok(());
        }
        self.check_encryption()?;
        if self.lake.is_none() {
            return Err(invalid(
                "lake",
                "is required in a cluster, and must be shared by all nodes",
            ));
        }
        if self.advertise.is_none() && self.listen.ip().is_unspecified() {
            return Err(invalid(
                "advertise",
                "is required when listening on a wildcard address",
            ));
        }
        Ok(())
    }

    /// Nodes call each other with encryption where they have certificates, and only then.
    fn check_encryption(&self) -> Result<()> {
        let scheme = match self.is_encrypted() {
            true => "https://",
            false => "http://",
        };
        let is_other = |endpoint: &&String| !endpoint.starts_with(scheme);
        if let Some(wrong) = self.cluster.peers.iter().find(is_other) {
            let why =
                format!("expected {scheme}host:port to match the tls settings, found {wrong:?}");
            return Err(invalid("cluster.peers", &why));
        }
        if let Some(wrong) = self.advertise.iter().find(is_other) {
            let why =
                format!("expected {scheme}host:port to match the tls settings, found {wrong:?}");
            return Err(invalid("advertise", &why));
        }
        if self.is_encrypted() && self.tls.peer_ca.is_none() {
            let why = "is required in a cluster with TLS, to verify the other nodes";
            return Err(invalid("tls.peer_ca", why));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(change: impl FnOnce(&mut Config)) -> Result<()> {
        let mut config = Config {
            lake: Some("/lake".into()),
            ..Config::default()
        };
        config.cluster.peers = vec!["http://127.0.0.1:7421".into(), "http://[::1]:7422".into()];
        change(&mut config);
        config.validate()
    }

    fn encrypt(config: &mut Config, scheme: &str, authority: Option<&str>) {
        config.tls.certificate = Some("a".into());
        config.tls.key = Some("b".into());
        config.tls.peer_ca = authority.map(Into::into);
        config.cluster.peers = vec![format!("{scheme}://127.0.0.1:7421")];
    }

    #[test]
    fn a_node_of_a_cluster_is_valid_with_and_without_the_log() {
        config(|_| {}).unwrap();
        config(|config| encrypt(config, "https", Some("c"))).unwrap();
        config(|config| config.roles = vec![NodeRole::Worker]).unwrap();
        config(|config| config.roles = vec![NodeRole::Coordinator, NodeRole::Meta]).unwrap();
        config(|config| config.roles = vec![NodeRole::Coordinator, NodeRole::Worker]).unwrap();
    }

    #[test]
    fn what_cannot_work_is_refused() {
        let refused: [fn(&mut Config); 12] = [
            |config| config.cluster.keys_per_range = 0,
            |config| config.cluster.peers = vec!["https://127.0.0.1:7421".into()],
            |config| encrypt(config, "http", Some("c")),
            |config| encrypt(config, "https", None),
            |config| {
                encrypt(config, "https", Some("c"));
                config.advertise = Some("http://host:7421".into());
            },
            |config| config.lake = None,
            |config| config.cluster.peers = vec!["127.0.0.1:7421".into()],
            |config| config.cluster.peers = vec!["http://host".into()],
            |config| config.cluster.election = Span::from_ms(200),
            |config| config.cluster.node_timeout = Span::from_ms(1_700),
            |config| config.cluster.heartbeat = Span::from_ms(0),
            |config| {
                config.listen = "0.0.0.0:7420".parse().unwrap();
                config.insecure_dev = true;
            },
        ];
        for (n, change) in refused.into_iter().enumerate() {
            let error = config(change).unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument, "{n}");
        }
        let apart = config(|config| config.roles = vec![NodeRole::Meta]);
        assert_eq!(apart.unwrap_err().code(), Code::Unsupported);
        let alone = config(|config| {
            config.roles = vec![NodeRole::Worker];
            config.cluster.peers.clear();
        });
        assert_eq!(alone.unwrap_err().code(), Code::InvalidArgument);
    }
}
