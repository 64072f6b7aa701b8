//! Audits a change that outlives its call.

use std::sync::Arc;

use tidegate_change::{Code, Error};

use super::caller::Caller;
use crate::batches::{BatchRecord, BatchStatus};

impl Caller {
    /// Records the result of a batch when it ends. A client may hang up as soon as its batch is accepted, so the
    /// status of the call does not show whether the batch committed.
    pub(crate) fn conclude_with_batch(&self, record: &Arc<BatchRecord>) {
        let (detached, record) = (self.detach(), Arc::clone(record));
        tokio::spawn(async move {
            match record.ended().await {
                BatchStatus::Succeeded(_) => detached.conclude(None),
                BatchStatus::Failed(error, _) => detached.conclude(Some(&error)),
                _ => detached.conclude(Some(&Error::new(Code::Cancelled, "cancelled"))),
            }
        });
    }
}
