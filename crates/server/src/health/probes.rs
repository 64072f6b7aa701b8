//! The background checks behind readiness. Each runs until its task is aborted.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::links::LinkRecord;
use tidegate_engine::runtime::{pause, within};
use tidegate_engine::{Lake, TableEngine};
use tidegate_rpc::status::causes_of;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::Health;

const QUORUM_INTERVAL: Duration = Duration::from_millis(400);
/// Longer than an election, so that a failover does not take every node out of service.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(2_500);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
const LAKE_INTERVAL: Duration = Duration::from_secs(5);
const LAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a linearizable read succeeds in time, which takes a leader that a majority confirms.
pub(crate) async fn has_quorum(embedded: &TableEngine, timeout: Duration) -> bool {
    matches!(
        within(timeout, embedded.cluster().state()).await,
        Some(Ok(_))
    )
}

pub(crate) async fn watch_quorum(health: Arc<Health>, embedded: Arc<TableEngine>) -> Result<()> {
    loop {
        let found = has_quorum(&embedded, QUORUM_TIMEOUT).await;
        health
            .update(|readiness| readiness.has_quorum = found)
            .await;
        pause(QUORUM_INTERVAL).await;
    }
}

/// A worker has no metadata log, so it asks whether any metadata node is ready. It has joined once a leader has
/// accepted one of its heartbeats, which it sends only after its lake is confirmed.
pub(crate) async fn watch_peers(
    health: Arc<Health>,
    peers: Vec<Channel>,
    record: Arc<LinkRecord>,
) -> Result<()> {
    loop {
        let checks: FuturesUnordered<_> = peers.iter().cloned().map(is_serving).collect();
        let found = within(PEER_TIMEOUT, checks.any(std::future::ready)).await == Some(true);
        health
            .update(|readiness| {
                readiness.has_quorum = found;
                readiness.has_joined = record.was_accepted();
            })
            .await;
        pause(QUORUM_INTERVAL).await;
    }
}

async fn is_serving(peer: Channel) -> bool {
    let response = HealthClient::new(peer)
        .check(HealthCheckRequest::default())
        .await;
    response.is_ok_and(|response| response.get_ref().status() == ServingStatus::Serving)
}

/// A local lake is created with its first table, so its absence is a failure only if `has_tables`.
pub(crate) async fn watch_lake(
    health: Arc<Health>,
    lake: Lake,
    has_tables: impl Fn() -> bool,
) -> Result<()> {
    let mut reached = true;
    loop {
        let checked = within(LAKE_TIMEOUT, lake.check(has_tables())).await;
        let checked = checked.unwrap_or_else(|| {
            Err(Error::new(
                Code::TimedOut,
                "the store did not respond in time",
            ))
        });
        if reached && let Err(error) = &checked {
            tracing::warn!(%error, causes = ?causes_of(error), "the lake is unreachable");
        }
        reached = checked.is_ok();
        health
            .update(|readiness| readiness.reaches_lake = reached)
            .await;
        pause(LAKE_INTERVAL).await;
    }
}
