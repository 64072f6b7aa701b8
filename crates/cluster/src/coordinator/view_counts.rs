//! The expectations of views, which are tested before the rows reach a batch.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_change::{ExpectationCounts, ExpectationReport};

/// What the expectations of views found, by `view.rule`. Clones share their counts.
#[derive(Clone, Debug, Default)]
pub struct ViewCounts(Arc<Mutex<ExpectationReport>>);

impl ViewCounts {
    /// Counts rows for a rule.
    pub fn add(&self, rule: String, counts: ExpectationCounts) {
        self.lock().entry(rule).or_default().add(counts);
    }

    /// The counts so far.
    #[must_use]
    pub fn report(&self) -> ExpectationReport {
        self.lock().clone()
    }

    /// Starts from zero, because the views are read again.
    pub fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, ExpectationReport> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
