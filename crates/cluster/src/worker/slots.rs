//! The slots of a worker, which bound its concurrent tasks and so its memory.

use tidegate_change::{Error, Result};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

/// How urgent a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// A task of a small batch.
    Small,
    /// One of the tasks of a large batch, or of other work that batches wait for.
    Large,
    /// Maintenance.
    Background,
}

/// A slot that is in use.
#[derive(Debug)]
pub(super) struct Slot<'a> {
    _permit: SemaphorePermit<'a>,
    /// A background slot has half the memory.
    pub(super) is_background: bool,
}

#[derive(Debug)]
pub(super) struct Slots {
    foreground: Semaphore,
    background: Semaphore,
    /// Large tasks queue here, so that at most one of them is ahead of a small one.
    large_queue: Mutex<()>,
}

impl Slots {
    /// So many slots for batches, and as many for background tasks.
    pub(super) fn new(count: usize) -> Self {
        Self {
            foreground: Semaphore::new(count),
            background: Semaphore::new(count),
            large_queue: Mutex::new(()),
        }
    }

    /// Waits for a slot. A small batch takes a background slot rather than wait for the long tasks of others.
    pub(super) async fn take(&self, priority: Priority) -> Result<Slot<'_>> {
        let (permit, is_background) = match priority {
            Priority::Background => (self.background.acquire().await, true),
            Priority::Large => {
                let _first = self.large_queue.lock().await;
                (self.foreground.acquire().await, false)
            }
            Priority::Small => tokio::select! {
                biased;
                permit = self.foreground.acquire() => (permit, false),
                permit = self.background.acquire() => (permit, true),
            },
        };
        let closed = |e| Error::internal("a worker has no slots").with_source(e);
        Ok(Slot {
            _permit: permit.map_err(closed)?,
            is_background,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_small_batch_borrows_a_background_slot_and_passes_queued_large_tasks() {
        let slots = Slots::new(1);
        let running = slots.take(Priority::Large).await.unwrap();
        let borrowed = slots.take(Priority::Small).await.unwrap();
        assert!(borrowed.is_background);

        let mut next = pin!(slots.take(Priority::Large));
        let mut last = pin!(slots.take(Priority::Large));
        let mut small = pin!(slots.take(Priority::Small));
        assert!(poll!(&mut next).is_pending());
        assert!(poll!(&mut last).is_pending());
        assert!(poll!(&mut small).is_pending());
        drop(running);
        drop(next.await.unwrap());
        assert!(poll!(&mut last).is_pending());
        assert!(!small.await.unwrap().is_background);
    }
}
