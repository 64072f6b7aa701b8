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
    _loan: Option<SemaphorePermit<'a>>,
    /// A background slot has half the memory.
    pub(super) is_background: bool,
}

#[derive(Debug)]
pub(super) struct Slots {
    foreground: Semaphore,
    background: Semaphore,
    /// The background slots that large tasks may borrow. The others are kept for small batches and maintenance.
    lendable: Semaphore,
    /// Large tasks queue here, so that at most one of them is ahead of a small one.
    large_queue: Mutex<()>,
}

impl Slots {
    /// So many slots for batches, and as many for background tasks.
    pub(super) fn new(count: usize) -> Self {
        Self {
            foreground: Semaphore::new(count),
            background: Semaphore::new(count),
            lendable: Semaphore::new(count / 2),
            large_queue: Mutex::new(()),
        }
    }

    /// Waits for a slot. A batch takes a background slot rather than wait for the long tasks of another, because one
    /// backfill can fill all foreground slots.
    pub(super) async fn take(&self, priority: Priority) -> Result<Slot<'_>> {
        let borrow = async {
            let loan = match priority {
                Priority::Large => Some(self.lendable.acquire().await?),
                Priority::Small | Priority::Background => None,
            };
            Ok((self.background.acquire().await?, loan))
        };
        let _first = match priority {
            Priority::Large => Some(self.large_queue.lock().await),
            Priority::Small | Priority::Background => None,
        };
        let (taken, is_background) = tokio::select! {
            biased;
            permit = self.foreground.acquire(), if priority != Priority::Background => {
                (permit.map(|permit| (permit, None)), false)
            }
            borrowed = borrow => (borrowed, true),
        };
        let closed = |e| Error::internal("a worker has no slots").with_source(e);
        let (permit, loan) = taken.map_err(closed)?;
        Ok(Slot {
            _permit: permit,
            _loan: loan,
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
    async fn a_second_backfill_starts_at_once_and_leaves_a_slot_to_small_batches() {
        let slots = Slots::new(2);
        let mut running = Vec::new();
        for is_background in [false, false, true] {
            running.push(slots.take(Priority::Large).await.unwrap());
            assert_eq!(running.last().unwrap().is_background, is_background);
        }
        let mut next = pin!(slots.take(Priority::Large));
        assert!(poll!(&mut next).is_pending());
        assert!(slots.take(Priority::Small).await.unwrap().is_background);
    }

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
