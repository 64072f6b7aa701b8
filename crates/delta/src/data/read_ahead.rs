//! The memory that all readers of changes and of single rows in this process share for reading ahead.
//!
//! No reader waits for it: one that gets none reads one file or row group at a time.

use std::sync::atomic::{AtomicUsize, Ordering};

use tidegate_change::cache_budget;

static RESERVED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Memory for some files, which is released on drop.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    /// How many files or row groups may be read together. The first needs no reservation.
    pub(crate) files: usize,
    bytes: usize,
    reserved: &'static AtomicUsize,
}

impl ReadAhead {
    /// Reserves memory for as many leading files as fit, given the bytes that each needs.
    pub(crate) fn reserve(sizes: impl Iterator<Item = usize>) -> Self {
        Self::reserve_in(&RESERVED_BYTES, cache_budget::read_ahead_bytes(), sizes)
    }

    fn reserve_in(
        reserved: &'static AtomicUsize,
        limit: usize,
        mut sizes: impl Iterator<Item = usize>,
    ) -> Self {
        let mut files = usize::from(sizes.next().is_some());
        let mut bytes = 0;
        for size in sizes {
            let grow = |total: usize| total.checked_add(size).filter(|total| *total <= limit);
            // Half is left for others, because a slow client holds its part for long.
            if size > limit / 2 - bytes
                || reserved
                    .try_update(Ordering::Relaxed, Ordering::Relaxed, grow)
                    .is_err()
            {
                break;
            }
            files += 1;
            bytes += size;
        }
        Self {
            files,
            bytes,
            reserved,
        }
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_share_the_limit_and_always_progress() {
        static RESERVED: AtomicUsize = AtomicUsize::new(0);
        let reserve = |size: usize| ReadAhead::reserve_in(&RESERVED, 100, [size; 8].into_iter());
        let held = [reserve(20), reserve(20), reserve(20), reserve(20)];
        assert_eq!(held.each_ref().map(|memory| memory.files), [3, 3, 2, 1]);
        drop(held);
        assert_eq!(reserve(1).files, 8);
        assert_eq!(reserve(usize::MAX).files, 1);
        assert_eq!(RESERVED.load(Ordering::Relaxed), 0);
    }
}
