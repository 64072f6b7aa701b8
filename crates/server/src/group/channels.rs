//! Connections to other nodes, one each, opened when they are first used and again when they broke.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tidegate_change::Result;
use tidegate_cluster::metadata::replicated::transport::grpc::GrpcOptions;
use tonic::transport::Channel;

use crate::transport::PeerDialer;
use crate::transport::tls::NodeTls;

/// Connections to other nodes. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Channels {
    options: GrpcOptions,
    open: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl Channels {
    /// Connections with the identity of this node, where it has one.
    pub(crate) fn new(tls: NodeTls) -> Self {
        Self {
            options: GrpcOptions {
                dialer: Some(Arc::new(PeerDialer::new(tls))),
                ..GrpcOptions::default()
            },
            open: Arc::default(),
        }
    }

    /// The same settings for messages of the log.
    pub(crate) fn transport_options(&self) -> GrpcOptions {
        self.options.clone()
    }

    /// Makes the next call open a new connection, which presents the node's current certificate.
    pub(crate) fn forget(&self, endpoint: &str) {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.remove(endpoint);
    }

    /// The connection to an address.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for what is no address, or one without encryption where this node has certificates.
    pub(crate) fn to(&self, endpoint: &str) -> Result<Channel> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = open.get(endpoint) {
            return Ok(channel.clone());
        }
        let channel = self.options.connect(endpoint)?;
        open.insert(endpoint.to_owned(), channel.clone());
        Ok(channel)
    }
}
