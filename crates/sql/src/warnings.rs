//! The warnings of one statement, or of one batch of a flow.

use std::sync::Arc;

use tidegate_change::Warning;
use tidegate_engine::statements::ViewCounts;

/// Clones share their warnings. Those that a query finds while it runs are complete once its rows are read.
#[derive(Clone, Debug, Default)]
pub struct StatementWarnings(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    counts: ViewCounts,
    is_logged: bool,
}

impl Drop for Shared {
    fn drop(&mut self) {
        if self.is_logged {
            for warning in self.counts.warnings() {
                tracing::warn!("query: {warning}");
            }
        }
    }
}

impl StatementWarnings {
    /// Warnings that the commit of a batch stores.
    pub(crate) fn of_batch(batch: &ViewCounts) -> Self {
        Self(Arc::new(Shared {
            counts: batch.clone(),
            is_logged: false,
        }))
    }

    /// Warnings that are also logged when their query ends, because a node's response cannot carry all of them.
    pub(crate) fn logged() -> Self {
        Self(Arc::new(Shared {
            counts: ViewCounts::default(),
            is_logged: true,
        }))
    }

    /// Counts one occurrence.
    pub(crate) fn add(&self, warning: Warning) {
        self.0.counts.warn(warning);
    }

    /// For a warning about a plan, because a statement can plan its query several times.
    pub(crate) fn add_once(&self, warning: Warning) {
        let is_same =
            |known: &Warning| known.column == warning.column && known.message == warning.message;
        if !self.all().iter().any(is_same) {
            self.add(warning);
        }
    }

    /// The warnings so far.
    #[must_use]
    pub fn all(&self) -> Vec<Warning> {
        self.0.counts.warnings()
    }
}

impl FromIterator<Warning> for StatementWarnings {
    fn from_iter<I: IntoIterator<Item = Warning>>(warnings: I) -> Self {
        let all = Self::default();
        warnings.into_iter().for_each(|warning| all.add(warning));
        all
    }
}
