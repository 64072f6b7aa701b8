//! The services of a node, with their limits.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arrow_flight::flight_service_server::FlightServiceServer;
use tidegate_change::clock::Clock;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::replicated::transport::grpc::peer_service;
use tidegate_cluster::worker::grpc::{placement_service, work_flight};
use tidegate_rpc::peers::Peers;
use tidegate_rpc::v1::batch_service_server::BatchServiceServer;
use tidegate_rpc::v1::cluster_service_server::ClusterServiceServer;
use tidegate_rpc::v1::maintenance_service_server::MaintenanceServiceServer;
use tidegate_rpc::v1::table_service_server::TableServiceServer;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::Router;
use tonic::transport::{Certificate, Identity, Server, ServerTlsConfig};
use tonic_health::server::HealthReporter;

use super::reflection::with_reflection;
use super::serving::Serving;
use crate::access::Caller;
use crate::config::{Config, Tls};
use crate::extension::Extensions;
use crate::flight::FlightEndpoint;
use crate::group::{Outside, group_service};
use crate::services::{BatchApi, ClusterApi, MaintenanceApi, TableApi};
use crate::work::NodeWork;

/// Bytes of a stream that a caller may send ahead.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Bytes of all streams of a connection that HTTP/2 lets a caller send ahead at most.
const CONNECTION_WINDOW_BYTES_MAX: u32 = i32::MAX.unsigned_abs();

/// Calls that may be given up before this node looks at them: after a pause of the process these are all
/// heartbeats of that time, and no attack.
const RESETS_MAX: usize = 1_024;

/// All services, and what says that they serve.
pub(super) fn router(
    serving: &Serving,
    extensions: &Extensions,
) -> Result<(Router, HealthReporter)> {
    let limits = &serving.config.limits;
    let (message, flight) = (
        limits.message_bytes.as_length(),
        limits.flight_message_bytes.as_length(),
    );
    let batches =
        BatchServiceServer::new(BatchApi::new(serving.clone())).max_decoding_message_size(message);
    let tables =
        TableServiceServer::new(TableApi::new(serving.clone())).max_decoding_message_size(message);
    let maintenance = MaintenanceServiceServer::new(MaintenanceApi::new(serving.clone()))
        .max_decoding_message_size(message);
    let cluster = ClusterServiceServer::new(ClusterApi::new(serving.clone()))
        .max_decoding_message_size(message);
    let flights = FlightServiceServer::new(FlightEndpoint::new(serving.clone()))
        .max_decoding_message_size(flight);
    let (reporter, health) = tonic_health::server::health_reporter();
    let routes = with_reflection(extensions.services.clone().routes())?
        .add_service(batches)
        .add_service(tables)
        .add_service(maintenance)
        .add_service(cluster)
        .add_service(flights)
        .add_service(health);
    let routes = routes
        .into_axum_router()
        .layer(axum::Extension(Caller::unrestricted()));
    let router = server(&serving.config)?.add_routes(routes.into());
    if !serving.config.is_clustered() {
        return Ok((router, reporter));
    }
    let peers = &serving.peers;
    let admission = serving.elsewhere.admission.clone();
    let log = peer_service(serving.embedded.member().inbox());
    let group = group_service(admission, serving.embedded.lake().clone(), peers.clone());
    let mut router = router
        .add_service(InterceptedService::new(log, peers.clone()))
        .add_service(InterceptedService::new(group, peers.clone()));
    if let Some(work) = &serving.work {
        let placement = placement_service(Arc::clone(&work.keeper), peers.clone());
        let work = work.own.service();
        router = router
            .add_service(InterceptedService::new(work, peers.clone()))
            .add_service(InterceptedService::new(placement, peers.clone()));
    }
    Ok((router, reporter))
}

/// Services of a node without the log: whoever calls another service is sent to a node that has it.
pub(super) fn outside_router(
    config: &Config,
    outside: &Outside,
    work: &NodeWork,
    peers: &Peers,
) -> Result<(Router, HealthReporter)> {
    let (reporter, health) = tonic_health::server::health_reporter();
    let worker = Arc::clone(&work.worker);
    let flights = work_flight(worker, work.handle(), outside.redirector(), peers.clone());
    let work = work.service();
    let router = server(config)?
        .add_routes(with_reflection(outside.routes())?)
        .add_service(InterceptedService::new(work, peers.clone()))
        .add_service(flights)
        .add_service(health);
    Ok((router, reporter))
}

/// Says that everything serves.
pub(super) async fn set_serving(reporter: &HealthReporter) {
    let whole = tonic_health::ServingStatus::Serving;
    reporter.set_service_status("", whole).await;
    reporter.set_serving::<BatchServiceServer<BatchApi>>().await;
    reporter.set_serving::<TableServiceServer<TableApi>>().await;
    reporter
        .set_serving::<MaintenanceServiceServer<MaintenanceApi>>()
        .await;
    reporter
        .set_serving::<ClusterServiceServer<ClusterApi>>()
        .await;
    reporter
        .set_serving::<FlightServiceServer<FlightEndpoint>>()
        .await;
}

/// Says that nothing serves, not yet or no more.
pub(super) async fn set_not_serving(reporter: &HealthReporter) {
    reporter
        .set_not_serving::<BatchServiceServer<BatchApi>>()
        .await;
    reporter
        .set_not_serving::<TableServiceServer<TableApi>>()
        .await;
    reporter
        .set_not_serving::<MaintenanceServiceServer<MaintenanceApi>>()
        .await;
    reporter
        .set_not_serving::<ClusterServiceServer<ClusterApi>>()
        .await;
    reporter
        .set_not_serving::<FlightServiceServer<FlightEndpoint>>()
        .await;
    let whole = tonic_health::ServingStatus::NotServing;
    reporter.set_service_status("", whole).await;
}

fn server(config: &Config) -> Result<Server> {
    let limits = &config.limits;
    let headers = u32::try_from(limits.header_bytes.0).unwrap_or(u32::MAX);
    // Room for all streams: puts that wait for their turn may not take it from the one that they wait for.
    let connection_window = STREAM_WINDOW_BYTES.saturating_mul(limits.streams);
    let server = Server::builder()
        .max_concurrent_streams(limits.streams)
        .http2_max_pending_accept_reset_streams(Some(RESETS_MAX))
        .http2_max_header_list_size(headers)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(connection_window.min(CONNECTION_WINDOW_BYTES_MAX))
        .http2_keepalive_interval(Some(config.keep_alive.interval.duration()))
        .http2_keepalive_timeout(Some(config.keep_alive.timeout.duration()));
    match tls_of(&config.tls, config.keep_alive.timeout.duration())? {
        None => Ok(server),
        Some(tls) => server.tls_config(tls).map_err(|e| {
            let message = "tls: the certificate or the key cannot be used";
            Error::new(Code::InvalidArgument, message).with_source(e)
        }),
    }
}

/// Who is taken for a node of the cluster.
pub(super) fn peers_of(tls: &Tls, clock: &Arc<dyn Clock>) -> Result<Peers> {
    match &tls.peer_authority {
        Some(authority) => Peers::signed_by(&read(authority)?, Arc::clone(clock))
            .map_err(|e| e.context("tls.peer_authority")),
        None => Ok(Peers::anybody()),
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(|e| Error::io(format!("tls file {}", path.display()), e))
}

fn tls_of(tls: &Tls, patience: Duration) -> Result<Option<ServerTlsConfig>> {
    let (Some(certificate), Some(key)) = (&tls.certificate, &tls.key) else {
        return Ok(None);
    };
    let identity = Identity::from_pem(read(certificate)?, read(key)?);
    let config = ServerTlsConfig::new().identity(identity).timeout(patience);
    // The handshake lets in clients and nodes; which of them may call a service is asked there.
    let mut authorities = Vec::new();
    for path in [&tls.client_authority, &tls.peer_authority]
        .into_iter()
        .flatten()
    {
        authorities.extend(read(path)?);
        authorities.push(b'\n');
    }
    if authorities.is_empty() {
        return Ok(Some(config));
    }
    let config = config.client_ca_root(Certificate::from_pem(authorities));
    Ok(Some(
        config.client_auth_optional(tls.client_authority.is_none()),
    ))
}
