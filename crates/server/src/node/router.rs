//! The services of a node, with their limits.

use std::sync::Arc;

use arrow_flight::flight_service_server::FlightServiceServer;
use tidegate_change::Result;
use tidegate_cluster::metadata::replicated::transport::grpc::peer_service;
use tidegate_cluster::worker::grpc::{placement_service, work_flight};
use tidegate_rpc::peers::Peers;
use tidegate_rpc::v1::batch_service_server::BatchServiceServer;
use tidegate_rpc::v1::cluster_service_server::ClusterServiceServer;
use tidegate_rpc::v1::job_service_server::JobServiceServer;
use tidegate_rpc::v1::maintenance_service_server::MaintenanceServiceServer;
use tidegate_rpc::v1::table_service_server::TableServiceServer;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::Router;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthService;

use super::reflection::with_reflection;
use crate::access::{Gate, guard_grpc};
use crate::config::Config;
use crate::extension::Extensions;
use crate::flight::FlightEndpoint;
use crate::group::work::NodeWork;
use crate::group::{Outside, group_service};
use crate::health::Health;
use crate::services::{BatchApi, ClusterApi, JobApi, MaintenanceApi, TableApi};
use crate::serving::Serving;

/// Bytes of a stream that a caller may send ahead.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The largest HTTP/2 frame of an upload. With the default of 16 KiB, each frame costs a system call.
const FRAME_BYTES: u32 = 128 << 10;
/// Bytes of all streams of a connection that HTTP/2 lets a caller send ahead at most.
const CONNECTION_WINDOW_BYTES_MAX: u32 = i32::MAX.unsigned_abs();

/// Calls that may be given up before this node looks at them: after a pause of the process these are all
/// heartbeats of that time, and no attack.
const RESETS_MAX: usize = 1_024;

/// The services of a metadata node.
pub(super) fn metadata_routes(serving: &Serving, extensions: &Extensions) -> Routes {
    let limits = &serving.config.limits;
    let (message, flight) = (
        limits.message_bytes.as_length(),
        limits.flight_message_bytes.as_length(),
    );
    let batches =
        BatchServiceServer::new(BatchApi::new(serving.clone())).max_decoding_message_size(message);
    let tables =
        TableServiceServer::new(TableApi::new(serving.clone(), extensions.mirrors.clone()))
            .max_decoding_message_size(message);
    let maintenance = MaintenanceServiceServer::new(MaintenanceApi::new(serving.clone()))
        .max_decoding_message_size(message);
    let cluster = ClusterServiceServer::new(ClusterApi::new(serving.clone()))
        .max_decoding_message_size(message);
    let jobs =
        JobServiceServer::new(JobApi::new(serving.clone())).max_decoding_message_size(message);
    let flights = FlightServiceServer::new(FlightEndpoint::new(
        serving.clone(),
        extensions.flight_sql.clone(),
    ))
    .max_decoding_message_size(flight);
    let routes = extensions
        .services
        .clone()
        .routes()
        .add_service(batches)
        .add_service(tables)
        .add_service(maintenance)
        .add_service(cluster)
        .add_service(jobs)
        .add_service(flights);
    let Some(work) = &serving.work else {
        return routes;
    };
    let peers = &serving.peers;
    routes
        .add_service(peer_service(serving.embedded.member().inbox()))
        .add_service(group_service(
            serving.elsewhere.admission.clone(),
            serving.embedded.lake().clone(),
            peers.clone(),
            &serving.config,
        ))
        .add_service(placement_service(Arc::clone(&work.keeper), peers.clone()))
        .add_service(work.own.service())
        .add_service(work.own.exchange().service())
}

/// The services of a worker. Calls to any other service are redirected to a metadata node.
pub(super) fn worker_routes(outside: &Outside, work: &NodeWork, peers: &Peers) -> Routes {
    let worker = Arc::clone(&work.worker);
    let flights = work_flight(worker, work.handle(), outside.redirector(), peers.clone());
    outside
        .routes()
        .add_service(work.service())
        .add_service(work.exchange().service())
        .add_service(flights)
}

/// Adds health and reflection, and puts the gate in front of everything.
pub(super) fn router(
    config: &Config,
    routes: Routes,
    health: &Health,
    gate: Arc<Gate>,
) -> Result<Router> {
    let health = HealthServer::new(HealthService::from_health_reporter(health.reporter.clone()));
    let routes = with_reflection(routes.add_service(health))?.into_axum_router();
    let guarded = routes.layer(axum::middleware::from_fn_with_state(gate, guard_grpc));
    Ok(server(config).add_routes(guarded.into()))
}

fn server(config: &Config) -> Server {
    let limits = &config.limits;
    let headers = u32::try_from(limits.header_bytes.0).unwrap_or(u32::MAX);
    // Room for all streams: puts that wait for their turn may not take it from the one that they wait for.
    let connection_window = STREAM_WINDOW_BYTES.saturating_mul(limits.streams);
    Server::builder()
        .max_concurrent_streams(limits.streams)
        .http2_max_pending_accept_reset_streams(Some(RESETS_MAX))
        .http2_max_header_list_size(headers)
        .max_frame_size(FRAME_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(connection_window.min(CONNECTION_WINDOW_BYTES_MAX))
        .http2_keepalive_interval(Some(config.keep_alive.interval.duration()))
        .http2_keepalive_timeout(Some(config.keep_alive.timeout.duration()))
}
