//! Pipelines on a cluster.
//!
//! The leader's `placer` assigns each stored pipeline to a coordinator, whose `supervisor` starts a `job` for it.
//! `suitability` finds the compute nodes that can run it, and `presence` tells the leader when a node should get none. `service` and `diagnostics` are the gRPC API, and `monitor`
//! serves metrics and the console, with the `samples` of past lag and the `setup` of mirrors. `mirrors` serves reads that
//! wait for a database.

mod diagnostics;
mod job;
mod mirrors;
mod monitor;
mod operations;
mod placer;
mod presence;
mod samples;
mod service;
mod setup;
mod suitability;
mod supervisor;

use std::sync::Arc;

use tidegate_change::Result;
use tidegate_rpc::internal::suitability_service_server::SuitabilityServiceServer;
use tidegate_rpc::v1::diagnostics_service_server::DiagnosticsServiceServer;
use tidegate_rpc::v1::pipeline_service_server::PipelineServiceServer;
use tidegate_server::extension::{Extensions, NodeHandle};
use tidegate_stream::host::Host;

use diagnostics::DiagnosticsApi;
use monitor::Monitor;
use service::PipelineApi;

use crate::saved::retention::RetentionProbe;

/// Adds pipelines to a node.
pub fn install(node: &NodeHandle, host: Host, extensions: &mut Extensions) {
    let diagnostics = DiagnosticsApi::new(host.clone());
    let api = PipelineApi {
        diagnostics: diagnostics.clone(),
        retention: RetentionProbe::new(host.clone()),
        node: node.clone(),
        host: host.clone(),
    };
    extensions
        .services
        .add_service(DiagnosticsServiceServer::new(diagnostics))
        .add_service(PipelineServiceServer::new(api));
    if node.config().is_compute() {
        let checks = suitability::SuitabilityApi(host.clone());
        extensions
            .services
            .add_service(SuitabilityServiceServer::new(checks));
    }
    let monitor = Arc::new(Monitor::new(host.clone()));
    let sampling = Arc::clone(&monitor).sample();
    extensions.pipelines = Some(monitor);
    extensions.mirrors = Some(Arc::new(mirrors::NodeMirrors::new(host.clone())));
    let placing = placer::place(node.clone(), host.clone());
    let announcing = presence::announce(node.clone());
    let tasks = &mut extensions.tasks;
    tasks.push(Box::pin(until_stopped(node.clone(), sampling)));
    tasks.push(Box::pin(until_stopped(node.clone(), placing)));
    tasks.push(Box::pin(until_stopped(node.clone(), announcing)));
    tasks.push(Box::pin(supervisor::supervise(node.clone(), host)));
}

async fn until_stopped(node: NodeHandle, task: impl Future<Output = ()>) -> Result<()> {
    tokio::select! {
        () = node.stopped() => Ok(()),
        () = task => Ok(()),
    }
}
