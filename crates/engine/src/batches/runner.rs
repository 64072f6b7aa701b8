//! The node that runs a batch, according to the replicated state.

use tidegate_change::{BatchId, Code, Digest, Error, Result, StopRemedy};
use tidegate_cluster::BatchRequest;
use tidegate_cluster::metadata::{Attempt, NodeId, TableState};

/// Who has an attempt of a batch, by the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runner {
    /// The node.
    pub node: NodeId,
    /// Whether the attempt is prepared: it goes on without the node.
    pub is_prepared: bool,
    /// Whether the attempt belongs to a job.
    pub is_job: bool,
    /// The batch's content.
    input_digest: Digest,
}

impl Runner {
    /// The node that has an open or prepared attempt of a batch. What is open at this node without a record is
    /// left of an earlier process, and nobody runs it.
    pub fn of(table: &TableState, batch: &BatchId, own: NodeId) -> Option<Self> {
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
    pub fn check_content(&self, request: &BatchRequest) -> Result<()> {
        let (table, key) = (&request.table, &request.key);
        if self.input_digest == key.input_digest {
            return Ok(());
        }
        let message = format!(
            "table {table}: batch {} is running with different content (digest {})",
            key.id, self.input_digest
        );
        Err(Error::new(Code::BatchContentMismatch, message).with_remedy(StopRemedy::RETRY))
    }
}
