//! What nodes tell each other about their calls.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::metadata::{ClusterId, NodeId};

/// Rounds of calls in `cluster.node_timeout`. After so many, a silent link is broken, a report expires, and a verdict
/// takes effect.
pub const ROUNDS_PER_TIMEOUT: u32 = 3;

/// The state of one node's calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The reporting node.
    pub node: NodeId,
    /// Its advertised URL.
    pub endpoint: String,
    /// Whether it has the worker role.
    pub is_worker: bool,
    /// Its calls to the store.
    pub store: Probe,
    /// Its calls to other nodes. A link that is not listed is assumed to work.
    pub links: Vec<Link>,
    /// Its TLS certificate.
    pub certificate: Option<Certificate>,
}

/// The calls from the reporting node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// The called node.
    pub to: NodeId,
    /// The called URL.
    pub endpoint: String,
    /// Whether the calls succeed.
    pub probe: Probe,
    /// The fastest recent call, which load distorts the least.
    pub timing: Option<Timing>,
}

/// The outcome of repeated calls to a node or the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    /// Consecutive rounds in which no call succeeded.
    pub missed: u32,
    /// The last error since a call succeeded.
    pub error: Option<String>,
}

impl Probe {
    /// The last error, if calls have failed for `cluster.node_timeout`.
    #[must_use]
    pub fn failure(&self) -> Option<&str> {
        let error = self.error.as_deref().unwrap_or("no response");
        (self.missed >= ROUNDS_PER_TIMEOUT).then_some(error)
    }
}

/// The measurements of one call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The time until the response.
    pub round_trip: Duration,
    /// The called node's clock minus the caller's.
    pub skew_ms: i64,
}

/// What a node knows about its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// When it becomes valid, in milliseconds since the epoch.
    #[serde(default)]
    pub valid_from_ms: i64,
    /// When it expires, in milliseconds since the epoch.
    pub expires_ms: i64,
    /// Why other nodes would reject it.
    pub problem: Option<String>,
}

/// A request or its response. Both carry reports, so one working direction informs both nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LinkMessage {
    pub(super) cluster: Option<ClusterId>,
    /// None while a worker knows only the URLs of `cluster.peers`.
    pub(super) to: Option<NodeId>,
    pub(super) report: Report,
    /// To a metadata or compute node: the reports that the sender has just received from their authors.
    pub(super) relayed: Vec<Report>,
    /// To a worker: the nodes that it should keep calling.
    pub(super) peers: BTreeMap<NodeId, String>,
}
