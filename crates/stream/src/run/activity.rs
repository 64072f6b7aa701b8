//! What a run tells its supervisor: that it makes progress, and how much work it does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tidegate_change::BatchResult;

/// Counters of one run. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Activity(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    triggers: AtomicU64,
    busy_ms: AtomicU64,
}

impl Activity {
    pub(crate) fn note_trigger(&self) {
        self.0.triggers.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn note_batch(&self, results: &[BatchResult]) {
        let seconds: f64 = results.iter().map(|result| result.seconds).sum();
        let ms = (seconds * 1_000.0) as u64;
        self.0.busy_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// The triggers that have finished, including idle and failed ones.
    pub fn triggers(&self) -> u64 {
        self.0.triggers.load(Ordering::Relaxed)
    }

    /// The milliseconds that batches took since the last call.
    pub fn take_busy_ms(&self) -> u64 {
        self.0.busy_ms.swap(0, Ordering::Relaxed)
    }
}
