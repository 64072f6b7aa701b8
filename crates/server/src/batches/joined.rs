//! A batch that another node runs already: its end is waited for, instead of doing the work a second time.
//!
//! Nothing here is needed for exactly-once. Where the other node does not answer the batch is run here too, and
//! whoever prepares first wins.

use std::time::Duration;

use tidegate_change::{BatchResult, Result};
use tidegate_engine::Embedded;
use tidegate_engine::batches::Runner;
use tidegate_engine::embedded::IdentifiedBatch;
use tidegate_rpc::v1;
use tidegate_rpc::v1::batch_service_client::BatchServiceClient;
use tonic::metadata::MetadataMap;

use crate::group::Elsewhere;
use crate::transport::deadline;

/// Time between two looks at a batch of another node.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Looks after which the batch is run here too: two nodes that failed to close what they had open could wait for
/// each other. Five minutes.
const LOOKS_MAX: u32 = 3_000;
/// How long that node may take to say how the batch stands.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// Whether a node says that it runs a batch. One that is gone, or that started anew, does not.
pub(super) async fn runs(elsewhere: &Elsewhere, runner: &Runner, batch: &IdentifiedBatch) -> bool {
    let Ok(Some(channel)) = elsewhere.node(runner.node) else {
        return false;
    };
    let asked = v1::GetBatchRequest {
        table: batch.request.table.clone(),
        batch_id: batch.request.key.id.0.clone(),
    };
    let request = Elsewhere::passed_on(&MetadataMap::new(), asked);
    let mut service = BatchServiceClient::new(channel);
    let answer = deadline::within(Some(ANSWER_LIMIT), service.get_batch(request)).await;
    let Some(Ok(answer)) = answer else {
        return false;
    };
    let batch = answer.into_inner().batch.unwrap_or_default();
    batch.state() == v1::BatchState::Running
}

/// Waits while another node runs the batch; its answer, where it came into the table there.
///
/// # Errors
/// `BATCH_CONTENT_MISMATCH`, or what keeps this node from knowing how the batch stands.
pub(super) async fn answer(
    embedded: &Embedded,
    elsewhere: &Elsewhere,
    batch: &IdentifiedBatch,
) -> Result<Option<BatchResult>> {
    let (request, own) = (&batch.request, embedded.member().node());
    for _ in 0..LOOKS_MAX {
        let looked_up = embedded.coordinator.looked_up(&request.table, &request.key);
        let (answer, table) = looked_up.await?;
        if answer.is_some() {
            return Ok(answer);
        }
        match Runner::of(&table, &request.key.id, own) {
            Some(runner) if runner.node != own && runs(elsewhere, &runner, batch).await => {}
            _ => return Ok(None),
        }
        deadline::elapsed(Some(LOOK_INTERVAL)).await;
    }
    Ok(None)
}
