//! Messages between processes: `tidegate.internal.v1.RaftService`.

mod client;
mod refusal;
mod service;

use tidegate_change::{Code, Error, Result};
use tidegate_rpc::internal;

use super::Address;
use crate::format::Protocols;
use crate::metadata::NodeId;

pub use self::client::{Dialer, GrpcOptions, GrpcTransport};
pub use self::service::{PeerService, peer_service};

fn to_proto(address: Address) -> internal::Address {
    internal::Address {
        // Raft messages use only the active protocol, so it stands for the sender's range.
        cluster_id: format!("{}/{}", address.cluster, address.protocol),
        from_node_id: address.from.0,
        to_node_id: address.to.0,
    }
}

fn from_proto(address: Option<internal::Address>) -> Result<Address> {
    let Some(address) = address else {
        let message = "a peer message has no address";
        return Err(Error::new(Code::InvalidArgument, message));
    };
    let (cluster, protocol) = address
        .cluster_id
        .split_once('/')
        .unwrap_or((&address.cluster_id, "1"));
    let protocol = protocol.parse().unwrap_or_default();
    Protocols::OWN.check_peer(
        address.from_node_id,
        Protocols {
            min: protocol,
            max: protocol,
        },
    )?;
    Ok(Address {
        cluster: cluster.parse()?,
        from: NodeId(address.from_node_id),
        to: NodeId(address.to_node_id),
        protocol,
    })
}
