//! The memory pool as one sort sees it.
//!
//! DataFusion's sort fills the pool, and then merges its batches in order to spill them. That merge takes over batches that are
//! already in memory, but reserves them again, and cannot spill. Refusing it would fail the sort as it is about to free memory.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use datafusion_common::Result;
use datafusion_execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};

/// Grants the merge of buffered batches whatever it asks for, which their size bounds. A merge of files gets only free memory.
#[derive(Debug)]
pub(crate) struct SortPool {
    shared: Arc<dyn MemoryPool>,
    /// Bytes of the batches that the sort has buffered.
    buffered: AtomicUsize,
}

impl SortPool {
    pub(crate) fn new(shared: Arc<dyn MemoryPool>) -> Self {
        Self {
            shared,
            buffered: AtomicUsize::new(0),
        }
    }
}

/// The part of so many bytes that counts as buffered.
fn buffered(reservation: &MemoryReservation, bytes: usize) -> usize {
    usize::from(reservation.consumer().can_spill()) * bytes
}

impl fmt::Display for SortPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.shared, f)
    }
}

impl MemoryPool for SortPool {
    fn name(&self) -> &str {
        self.shared.name()
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.shared.register(consumer);
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.shared.unregister(consumer);
    }

    fn grow(&self, reservation: &MemoryReservation, bytes: usize) {
        self.shared.grow(reservation, bytes);
        self.buffered
            .fetch_add(buffered(reservation, bytes), Ordering::SeqCst);
    }

    fn shrink(&self, reservation: &MemoryReservation, bytes: usize) {
        self.shared.shrink(reservation, bytes);
        self.buffered
            .fetch_sub(buffered(reservation, bytes), Ordering::SeqCst);
    }

    fn try_grow(&self, reservation: &MemoryReservation, bytes: usize) -> Result<()> {
        if !reservation.consumer().can_spill() && self.buffered.load(Ordering::SeqCst) > 0 {
            self.shared.grow(reservation, bytes);
            return Ok(());
        }
        self.shared.try_grow(reservation, bytes)?;
        self.buffered
            .fetch_add(buffered(reservation, bytes), Ordering::SeqCst);
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.shared.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.shared.memory_limit()
    }
}
