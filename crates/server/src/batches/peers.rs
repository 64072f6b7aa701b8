//! The status of a batch that only the node that accepted it knows: queued, failed or cancelled.

use std::time::Duration;

use tidegate_change::Result;
use tidegate_engine::runtime::within;
use tidegate_rpc::v1;
use tidegate_rpc::v1::batch_service_client::BatchServiceClient;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use crate::group::{Elsewhere, is_forwarded};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the other metadata nodes about a batch. A retry that is running or succeeded outranks a failure.
pub(crate) async fn status_on_peers(
    elsewhere: &Elsewhere,
    asked: v1::GetBatchRequest,
    metadata: &MetadataMap,
) -> Result<Option<(v1::Batch, Channel)>> {
    if is_forwarded(metadata) {
        return Ok(None);
    }
    let mut calls = Vec::new();
    for member in elsewhere.admission.member().status().members {
        let Some(channel) = elsewhere.node(member.node)? else {
            continue;
        };
        let request = Elsewhere::passed_on(metadata, asked.clone());
        calls.push(async move {
            let mut client = BatchServiceClient::new(channel.clone());
            let response = within(PEER_TIMEOUT, client.get_batch(request))
                .await?
                .ok()?;
            Some((response.into_inner().batch?, channel))
        });
    }
    let found = futures::future::join_all(calls).await.into_iter().flatten();
    Ok(found.min_by_key(|(batch, _)| {
        matches!(
            batch.state(),
            v1::BatchState::Failed | v1::BatchState::Cancelled
        )
    }))
}

/// Cancels a batch on the other metadata nodes, and waits for those that respond. Their status is read afterwards.
pub(crate) async fn cancel_on_peers(
    elsewhere: &Elsewhere,
    asked: &v1::CancelBatchRequest,
    metadata: &MetadataMap,
    timeout: Duration,
) -> Result<()> {
    if is_forwarded(metadata) {
        return Ok(());
    }
    let mut calls = Vec::new();
    for member in elsewhere.admission.member().status().members {
        if let Some(channel) = elsewhere.node(member.node)? {
            let request = Elsewhere::passed_on(metadata, asked.clone());
            calls.push(async move {
                within(
                    timeout,
                    BatchServiceClient::new(channel).cancel_batch(request),
                )
                .await
            });
        }
    }
    futures::future::join_all(calls).await;
    Ok(())
}
