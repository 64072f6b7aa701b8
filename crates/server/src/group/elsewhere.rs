//! Calls that another node answers better: it runs the batch, or it leads.

use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::NodeId;
use tonic::Request;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use super::admission::Admission;
use super::channels::Channels;
use super::service::identify;

/// Header of a call that a node passes on: whoever gets it answers itself, so that no call goes in circles.
const FORWARDED: &str = "tidegate-forwarded";

/// Whether another node passed the call on.
pub(crate) fn is_forwarded(metadata: &MetadataMap) -> bool {
    metadata.contains_key(FORWARDED)
}

/// The way to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Elsewhere {
    pub(crate) admission: Admission,
    pub(crate) channels: Channels,
}

impl Elsewhere {
    /// The connection to a node, where it is known and another than this.
    pub(crate) fn node(&self, node: NodeId) -> Result<Option<Channel>> {
        let status = self.admission.member().status();
        match status.member(node) {
            Some(known) if node != status.node && !known.peer.endpoint.is_empty() => {
                self.channels.to(&known.peer.endpoint).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// The connection to the leader, where it is known and another than this node.
    pub(crate) fn leader(&self) -> Result<Option<Channel>> {
        match self.admission.member().status().leader {
            Some(leader) => self.node(leader),
            None => Ok(None),
        }
    }

    /// Refuses an address where another than the node answers: a voter there would have a say, and the log.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, or why nobody answers.
    pub(crate) async fn require_at(&self, node: NodeId, endpoint: &str) -> Result<()> {
        if self.admission.member().state().removed.contains(&node) {
            // It is refused whoever answers.
            return Ok(());
        }
        let (answer, _) = identify(self.channels.to(endpoint)?).await?;
        if answer.is_compute {
            let message = format!("endpoint {endpoint}: is a compute node, which never votes");
            return Err(Error::new(Code::InvalidArgument, message));
        }
        if answer.node == node {
            return Ok(());
        }
        let message = format!("endpoint {endpoint}: belongs to node {}", answer.node);
        Err(Error::new(Code::InvalidArgument, message))
    }

    /// A call as it is passed on, with what the caller still waits.
    pub(crate) fn passed_on<T>(metadata: &MetadataMap, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(limit) = crate::transport::deadline::remaining(metadata) {
            request.set_timeout(limit);
        }
        let mark = tonic::metadata::MetadataValue::from_static("1");
        request.metadata_mut().insert(FORWARDED, mark);
        request
    }
}
