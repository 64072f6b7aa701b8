//! Counts the rows that a statement's scans will read, while they are planned.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use datafusion::execution::SessionState;
use tidegate_change::{Code, Error, Result};

/// A statement that scans more rows is large. Below that, sending it to another node costs a noticeable part of its time.
const SMALL_ROWS_MAX: u64 = 250_000;

/// Stops the planning of a large statement, so that a small one is planned only once.
#[derive(Debug, Default)]
pub(crate) struct ScanTally {
    rows: AtomicU64,
    is_closed: AtomicBool,
}

impl ScanTally {
    /// Counts the scans that are planned with this state from now on.
    pub(crate) fn attach(state: &mut SessionState) -> Arc<Self> {
        let tally = Arc::<Self>::default();
        state.config_mut().set_extension(Arc::clone(&tally));
        tally
    }

    /// Counts the rows of a scan after pruning, and fails if they make the statement large.
    pub(crate) fn add(&self, rows: u64) -> Result<()> {
        if !self.is_closed.load(Ordering::Relaxed)
            && self.rows.fetch_add(rows, Ordering::Relaxed) + rows > SMALL_ROWS_MAX
        {
            return Err(Error::new(
                Code::Cancelled,
                "the statement runs on another node",
            ));
        }
        Ok(())
    }

    /// Ends the count, and returns whether the statement is large.
    pub(crate) fn close(&self) -> bool {
        self.is_closed.store(true, Ordering::Relaxed);
        self.rows.load(Ordering::Relaxed) > SMALL_ROWS_MAX
    }
}
