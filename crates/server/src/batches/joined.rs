//! A batch that another node runs already: its end is waited for, instead of doing the work a second time.
//!
//! Nothing here is needed for exactly-once. Where the other node does not answer the batch is run here too, and
//! whoever prepares first wins.

use std::time::Duration;

use tidegate_change::{BatchId, BatchResult, Code, Digest, Error, Result};
use tidegate_cluster::metadata::{Attempt, NodeId, TableState};
use tidegate_rpc::v1;
use tidegate_rpc::v1::batch_service_client::BatchServiceClient;
use tonic::metadata::MetadataMap;

use crate::embedded::Embedded;
use crate::embedded::apply::IdentifiedBatch;
use crate::group::Elsewhere;
use crate::services::deadline;

/// Time between two looks at a batch of another node.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// Looks after which the batch is run here too: two nodes that failed to close what they had open could wait for
/// each other. Five minutes.
const LOOKS_MAX: u32 = 3_000;
/// How long that node may take to say how the batch stands.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// Who has an attempt of a batch, by the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Runner {
    /// The node.
    pub(crate) node: NodeId,
    /// Whether the attempt is prepared: it goes on without the node.
    pub(crate) is_prepared: bool,
    /// Whether the attempt belongs to a job.
    pub(crate) is_job: bool,
    /// The batch's content.
    input_digest: Digest,
}

impl Runner {
    /// The node that has an open or prepared attempt of a batch. What is open at this node without a record is
    /// left of an earlier process, and nobody runs it.
    pub(crate) fn of(table: &TableState, batch: &BatchId, own: NodeId) -> Option<Self> {
        let of = |attempt: &Attempt, is_prepared| {
            let key = attempt.batches.iter().find(|key| key.id == *batch)?;
            Some(Self {
                node: attempt.epoch.node,
                is_prepared,
                is_job: attempt.job.is_some(),
                input_digest: key.input_digest,
            })
        };
        let prepared = table.pending.as_ref();
        let prepared = prepared.and_then(|pending| of(&pending.opened.attempt, true));
        let mut open = table.attempts.values();
        prepared.or_else(|| {
            open.find_map(|attempt| of(attempt, false).filter(|runner| runner.node != own))
        })
    }

    /// Whether the content is that of the batch that runs.
    ///
    /// # Errors
    /// `BATCH_CONTENT_MISMATCH`.
    pub(super) fn check_content(&self, batch: &IdentifiedBatch) -> Result<()> {
        let (table, key) = (&batch.request.table, &batch.request.key);
        if self.input_digest == key.input_digest {
            return Ok(());
        }
        let message = format!(
            "table {table}: batch {} is running with different content (digest {})",
            key.id, self.input_digest
        );
        Err(Error::new(Code::BatchContentMismatch, message))
    }
}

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
