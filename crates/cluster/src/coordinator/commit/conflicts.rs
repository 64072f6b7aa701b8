//! Counts the conflicts with commits of other engines.

use std::sync::atomic::{AtomicU64, Ordering};

/// How often commits of others met those of this coordinator.
#[derive(Debug, Default)]
pub(crate) struct Conflicts {
    pub(crate) rebased: AtomicU64,
    pub(crate) recomputed: AtomicU64,
    pub(crate) integrated: AtomicU64,
}

/// How often commits of others met those of a coordinator, since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConflictCounts {
    /// Prepared commits that moved behind a commit of others.
    pub rebased: u64,
    /// Prepared commits that ended because a commit of others took their version; they were made anew.
    pub recomputed: u64,
    /// Commits that took in what others had done.
    pub integrated: u64,
}

impl Conflicts {
    pub(crate) fn count(of: &AtomicU64) {
        of.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn read(&self) -> ConflictCounts {
        ConflictCounts {
            rebased: self.rebased.load(Ordering::Relaxed),
            recomputed: self.recomputed.load(Ordering::Relaxed),
            integrated: self.integrated.load(Ordering::Relaxed),
        }
    }
}
