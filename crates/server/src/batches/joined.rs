//! A batch that another node runs already: its end is waited for, instead of doing the work a second time.
//!
//! Nothing here is needed for exactly-once. Where the other node does not answer the batch is run here too, and
//! whoever prepares first wins.

use std::time::Duration;

use tidegate_change::{BatchResult, Result};
use tidegate_cluster::metadata::TableState;
use tidegate_engine::batches::Runner;
use tidegate_engine::embedded::IdentifiedBatch;
use tidegate_rpc::v1;
use tidegate_rpc::v1::batch_service_client::BatchServiceClient;
use tonic::metadata::MetadataMap;

use crate::group::Elsewhere;
use crate::serving::Serving;
use crate::transport::deadline;

/// Time between two looks at a batch of another node.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Looks after which the batch is run here too: two nodes that failed to close what they had open could wait for
/// each other. Five minutes.
const LOOKS_MAX: u32 = 3_000;
/// How long that node may take to say how the batch stands.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The other node that has an attempt of a batch, if it confirms that it runs it. One that has restarted does not.
pub(super) async fn other_runner(
    serving: &Serving,
    batch: &IdentifiedBatch,
    table: &TableState,
) -> Option<Runner> {
    let node = serving.embedded.member().node();
    let runner =
        Runner::of(table, &batch.request.key.id, node).filter(|runner| runner.node != node)?;
    let channel = serving.elsewhere.node(runner.node).ok()??;
    let asked = v1::GetBatchRequest {
        table: batch.request.table.clone(),
        batch_id: batch.request.key.id.0.clone(),
    };
    let request = Elsewhere::passed_on(&MetadataMap::new(), asked);
    let mut service = BatchServiceClient::new(channel);
    let answer = deadline::within(Some(ANSWER_LIMIT), service.get_batch(request)).await;
    let batch = answer?.ok()?.into_inner().batch?;
    (batch.state() == v1::BatchState::Running).then_some(runner)
}

/// Waits while another node runs the batch; its answer, where it came into the table there.
///
/// # Errors
/// `BATCH_CONTENT_MISMATCH`, or what keeps this node from knowing how the batch stands.
pub(super) async fn answer(
    serving: &Serving,
    batch: &IdentifiedBatch,
) -> Result<Option<BatchResult>> {
    let request = &batch.request;
    let coordinator = &serving.embedded.coordinator;
    for _ in 0..LOOKS_MAX {
        let (answer, table) = coordinator.looked_up(&request.table, &request.key).await?;
        if answer.is_some() || other_runner(serving, batch, &table).await.is_none() {
            return Ok(answer);
        }
        deadline::elapsed(Some(LOOK_INTERVAL)).await;
    }
    Ok(None)
}
