//! The memory of records that pipelines have read and not yet committed.
//!
//! A buffer never waits. When it cannot grow, its reader ends the batch or spills, so a holder of buffers can
//! always go on to commit and free them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::plan::MemoryPlan;

/// Every buffer may reach this size, so that every reader makes progress.
const GUARANTEED_BYTES: usize = 256 << 10;
/// Buffers reserve multiples of this, so that most records take no lock.
const STEP_BYTES: usize = 64 << 10;
/// The least budget, and the least upper bound of one buffer.
const BYTES_MIN: (usize, usize) = (4 << 20, 1 << 20);
/// More prefetching does not make a reader faster.
const PREFETCH_BYTES_MAX: usize = 16 << 20;

/// The budget of all read buffers.
#[derive(Debug)]
pub(super) struct ReadBuffers {
    budget: usize,
    buffer_bytes_max: usize,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    bytes: usize,
    /// Buffers that have used up their guaranteed size. They share the budget equally.
    busy: usize,
}

/// A reservation, released on drop. The default is not limited by any budget.
#[derive(Debug, Default)]
pub struct ReadBuffer {
    pool: Option<Arc<ReadBuffers>>,
    bytes: usize,
}

impl ReadBuffers {
    pub(super) fn new(plan: &MemoryPlan) -> Arc<Self> {
        let length = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        Arc::new(Self {
            budget: length(plan.read_buffers).max(BYTES_MIN.0),
            buffer_bytes_max: length(plan.batch / 8).max(BYTES_MIN.1),
            usage: Mutex::default(),
        })
    }

    pub(super) fn buffer(self: &Arc<Self>) -> ReadBuffer {
        ReadBuffer {
            pool: Some(Arc::clone(self)),
            bytes: 0,
        }
    }

    /// The prefetch queue size for one of `readers` clients. As much again is reserved for responses in flight.
    pub(super) fn prefetch(self: &Arc<Self>, readers: usize) -> (usize, ReadBuffer) {
        let bytes = (self.budget / 8 / readers.max(1))
            .min(self.buffer_bytes_max / 4)
            .clamp(GUARANTEED_BYTES, PREFETCH_BYTES_MAX);
        let mut buffer = self.buffer();
        self.usage().resize(&mut buffer.bytes, 2 * bytes);
        (bytes, buffer)
    }

    pub(super) fn reserved_bytes(&self) -> u64 {
        self.usage().bytes as u64
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The size that a buffer may have now.
    fn allowance(&self, usage: &Usage, own: usize) -> usize {
        let free = self.budget.saturating_sub(usage.bytes - own);
        let others = usage.busy - usize::from(own >= GUARANTEED_BYTES);
        let equal_share = self.budget / (others + 1);
        let bytes = free.min(equal_share).min(self.buffer_bytes_max);
        bytes.max(GUARANTEED_BYTES)
    }
}

impl Usage {
    fn resize(&mut self, own: &mut usize, bytes: usize) {
        let is_busy = |bytes: usize| usize::from(bytes >= GUARANTEED_BYTES);
        self.busy = self.busy - is_busy(*own) + is_busy(bytes);
        self.bytes = self.bytes - *own + bytes;
        *own = bytes;
    }
}

impl ReadBuffer {
    /// Records that the buffer holds this many bytes. Returns whether there is room for more.
    pub fn grow_to(&mut self, bytes: usize) -> bool {
        let Some(pool) = self.pool.as_ref().filter(|_| bytes >= self.bytes) else {
            return true;
        };
        let mut usage = pool.usage();
        let allowance = pool.allowance(&usage, self.bytes);
        let reserved = bytes.saturating_add(STEP_BYTES).min(allowance).max(bytes);
        usage.resize(&mut self.bytes, reserved);
        bytes < reserved
    }

    /// Reserves as much as the buffer may have now, and returns that size.
    pub fn reserve_available(&mut self) -> usize {
        let Some(pool) = &self.pool else {
            return usize::MAX;
        };
        let mut usage = pool.usage();
        let allowance = pool.allowance(&usage, self.bytes).max(self.bytes);
        usage.resize(&mut self.bytes, allowance);
        allowance
    }

    /// Releases what exceeds this size.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(pool) = self.pool.as_ref().filter(|_| bytes < self.bytes) {
            pool.usage().resize(&mut self.bytes, bytes);
        }
    }
}

impl Drop for ReadBuffer {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemorySettings;

    const MIB: usize = 1 << 20;

    fn pool() -> Arc<ReadBuffers> {
        ReadBuffers::new(&MemoryPlan {
            batch: 64 << 20,
            read_buffers: 16 << 20,
            ..MemorySettings::default().plan()
        })
    }

    fn fill(pool: &Arc<ReadBuffers>) -> ReadBuffer {
        let (mut buffer, mut bytes) = (pool.buffer(), 0);
        while buffer.grow_to(bytes) {
            bytes += 1024;
        }
        buffer
    }

    #[test]
    fn a_full_pool_still_lets_every_reader_progress() {
        let pool = pool();
        let buffers: Vec<_> = (0..4).map(|_| fill(&pool)).collect();
        let sizes: Vec<_> = buffers.iter().map(|buffer| buffer.bytes).collect();
        assert_eq!(sizes, [8 * MIB, 8 * MIB, MIB / 4, MIB / 4]);
        drop(buffers);
        assert_eq!((pool.reserved_bytes(), pool.usage().busy), (0, 0));
    }

    #[test]
    fn busy_readers_converge_on_equal_shares() {
        let pool = pool();
        let mut buffers: Vec<_> = (0..16).map(|_| fill(&pool)).collect();
        for buffer in &mut buffers {
            buffer.shrink_to(0);
            *buffer = fill(&pool);
        }
        for buffer in &mut buffers {
            buffer.shrink_to(0);
            assert_eq!(buffer.reserve_available(), MIB);
        }
        assert_eq!(pool.reserved_bytes(), 16 << 20);
    }

    #[test]
    fn prefetching_counts_against_the_budget() {
        let pool = pool();
        let (bytes, _reserved) = pool.prefetch(4);
        assert_eq!((bytes, pool.reserved_bytes()), (MIB / 2, 1 << 20));
    }
}
