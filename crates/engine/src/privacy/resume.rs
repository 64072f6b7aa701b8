//! What lets the job of an erasure run again, which it may do until its outcome is recorded.
//!
//! The job's order has an id. The id names a copy of the request that no run changes, and marks the table's receipt.

use tidegate_apply::VerifyWork;
use tidegate_apply::erasure::Erasures;
use tidegate_change::{Code, Error, Result};

use super::{Eraser, KeyOrder, Order, OrderTerms, Report, Request, report};

const JOBS_DIRECTORY: &str = ".erased/.jobs";
/// A request is stored before its job is recorded, so only an older file without a job is abandoned.
const ABANDONED_AFTER_MS: i64 = 60 * 60 * 1_000;
/// How many receipts a job searches for its own. Between two of its runs, the cascades of other tables can add some.
const RECENT_RECEIPTS: usize = 16;

fn request_path(id: &str) -> String {
    format!("{JOBS_DIRECTORY}/{id}")
}

impl Eraser {
    /// Gives an id to an order that is about to become a job, and stores its request so that any node can run it.
    ///
    /// # Errors
    /// Storage failures.
    pub async fn store_request(&self, order: &mut Order) -> Result<()> {
        let id = format!("erasure-{:016x}", self.tables.options.random.next_u64());
        match order {
            Order::EraseKeys(order) => {
                if let Some(request) = &order.request {
                    request
                        .write(&self.tables.lake().top(), &request_path(&id))
                        .await?;
                }
                order.terms.id = Some(id);
            }
            Order::HideColumns(order) => order.terms.id = Some(id),
        }
        Ok(())
    }

    /// The request as it was when the order was made.
    pub(super) async fn request_of(&self, order: &KeyOrder) -> Result<Request> {
        let request = match (&order.request, &order.terms.id) {
            (None, Some(id)) => Request::read(&self.tables.lake().top(), &request_path(id)).await?,
            (request, _) => request.clone(),
        };
        request.ok_or_else(|| {
            let message = format!("{JOBS_DIRECTORY}: the stored request is missing");
            Error::new(Code::NotFound, message).with_hint("repeat the erasure")
        })
    }

    /// Fails if the calling task has lost its job. Unlike a commit, the write of a request or receipt is not fenced.
    pub(super) async fn require_job_ownership(&self) -> Result<()> {
        let Some(run) = self.tables.coordinator.context().run() else {
            return Ok(());
        };
        let state = self.tables.cluster().state().await?;
        if run.is_lost(&state) {
            return Err(Error::new(
                Code::Fenced,
                "the erasure's job has ended, or another node has taken it over",
            ));
        }
        Ok(())
    }

    /// Deletes the request of an order if its job has finished, and the requests that stopped nodes have left.
    ///
    /// # Errors
    /// A failure of the store or the log.
    pub async fn release_requests(&self, order: &Order) -> Result<()> {
        let lake = self.tables.lake().top();
        let abandoned_before_ms = self.tables.options.clock.now_ms() - ABANDONED_AFTER_MS;
        let files = lake.list(JOBS_DIRECTORY).await?;
        let state = self.tables.cluster().state().await?;
        for file in files {
            let id = file.location.filename().unwrap_or_default();
            let is_old = file.last_modified.timestamp_millis() < abandoned_before_ms;
            let has_job = state
                .jobs
                .unfinished()
                .any(|job| job.request.work.contains(id));
            if !has_job && (is_old || order.terms().id.as_deref() == Some(id)) {
                lake.delete(&request_path(id)).await?;
            }
        }
        Ok(())
    }
}

/// The table's receipt, if an earlier run of the order's job has completed the erasure there.
pub(super) async fn earlier_receipt(
    work: &VerifyWork,
    terms: &OrderTerms,
) -> Result<Option<Report>> {
    let Some(id) = &terms.id else {
        return Ok(None);
    };
    let erasures = Erasures::of(&work.snapshot)?;
    let mut versions = report::stored_versions(&work.root).await?;
    // A receipt is stored before the commit that ends its erasure.
    if let Some(start) = erasures.start.filter(|_| erasures.unfinished.is_some()) {
        versions.remove(&start.version);
    }
    for version in versions.into_iter().rev().take(RECENT_RECEIPTS) {
        let receipt = report::stored_summary(&work.root, version, id).await?;
        if receipt.is_some() {
            return Ok(receipt);
        }
    }
    Ok(None)
}
