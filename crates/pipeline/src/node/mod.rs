//! Pipelines on a cluster: the gRPC service, and the task that runs stored pipelines on the leader.

mod messages;
mod service;
mod supervisor;

use std::sync::Arc;

use tidegate_rpc::v1::pipeline_service_server::PipelineServiceServer;
use tidegate_server::extension::{Extensions, NodeHandle};

use crate::host::Host;
use service::PipelineApi;

/// Adds pipelines to a node.
pub fn install(node: &NodeHandle, host: Host, extensions: &mut Extensions) {
    let api = Arc::new(PipelineApi {
        node: node.clone(),
        host: host.clone(),
    });
    extensions
        .services
        .add_service(PipelineServiceServer::from_arc(Arc::clone(&api)));
    extensions.pipelines = Some(api);
    extensions
        .tasks
        .push(Box::pin(supervisor::supervise(node.clone(), host)));
}
