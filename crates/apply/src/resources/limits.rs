//! Divides the memory of one batch among the stages that process it.
//!
//! A batch can be far larger than memory, and its stages run on many threads. Instead of tracking every allocation,
//! each stage sizes its buffers from a fixed fraction of `Limits::memory_bytes`. When a buffer is full, the stage
//! spills to disk or continues in smaller pieces. For example, 1 GiB and 4 threads give:
//!
//! ```text
//! stage    buffer                                         limit
//! read     chunks of the sources that are being decoded   8 chunks of at most 32 MiB
//! read     events that wait to be merged                  256 MiB
//! merge    events of each of 4 concurrent slices          43 MiB, which take six times as much during the merge
//! merge    stored rows that each slice reads at once      43 MiB
//! write    data files that wait for more rows             128 MiB
//! write    each list that grows with the batch            64 MiB
//! ```
//!
//! The fractions add up to more than the whole, because the stages reach their peaks at different times.
//!
//! Invariant: every limit depends only on `memory_bytes` and the number of threads. Admission grants a batch a small or
//! a large share as its `memory_bytes`, and configuration determines both. Memory is therefore bounded for any size of
//! the batch or the table (invariant 7 of the architecture), although the sizes are estimates.

use std::path::PathBuf;

/// The default memory of a batch, in bytes.
pub const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// The approximate bytes that a typical chunk of a source takes while it is decoded and classified.
const CHUNK_MEMORY_BYTES: u64 = 32 << 20;
/// The maximum bytes of decoded values in one chunk of a source, regardless of the available memory.
const CHUNK_BYTES_MAX: u64 = 64 << 20;
/// The ratio of a slice's memory during its merge to the size of its events. It covers the groups, the stored rows, the
/// rows to write and the encoder's buffers.
const MERGE_FACTOR: u64 = 6;

/// The approximate size in bytes at which a data file is closed.
pub(crate) const FILE_BYTES: u64 = 512 << 20;
/// The number of rows at which a data file is closed, so that a compaction job can hold several files of narrow rows.
pub(crate) const FILE_ROWS: u64 = 16 << 20;
/// The minimum and the maximum bytes of stored rows that are read at once.
///
/// The minimum keeps output files from becoming tiny. The maximum exists because an Arrow string column holds at most 2
/// GiB.
const STORED_BYTES: (usize, usize) = (1 << 20, 512 << 20);
/// The maximum bytes of events that wait in memory, and the maximum bytes of events in one slice.
///
/// Events and stored rows are combined into one Arrow string column, so together they must stay below 2 GiB.
const EVENT_BYTES_MAX: (usize, usize) = (1 << 30, 512 << 20);
/// The approximate ratio of the size of rows in memory to their size in a data file.
const DECODED_FACTOR: u64 = 4;

/// The memory, temporary space and threads that one batch may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The approximate bytes of memory for the data of a batch. Data beyond that goes to the spill directory.
    ///
    /// A value below about 64 MiB is exceeded, because a chunk of a source or a row group is processed as a whole.
    pub memory_bytes: u64,
    /// The directory for spilled data. Each attempt has a subdirectory, which is deleted when the attempt ends. If this
    /// is `None`, a batch that exceeds its memory is rejected.
    pub spill_directory: Option<PathBuf>,
    /// The number of threads that share the memory. `None` means one for each core.
    pub threads: Option<usize>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory_bytes: MEMORY_BYTES_DEFAULT,
            spill_directory: None,
            threads: None,
        }
    }
}

impl Limits {
    /// Returns the number of threads that work concurrently, which is at least 1.
    #[must_use]
    pub fn at_once(&self) -> usize {
        self.threads
            .unwrap_or_else(rayon::current_num_threads)
            .max(1)
    }

    /// Returns the bytes of events that may wait in memory before they are spilled.
    pub(crate) fn held_bytes(&self) -> usize {
        self.share(4).min(EVENT_BYTES_MAX.0)
    }

    /// Returns the bytes of events in one slice, if `at_once` slices are merged concurrently.
    pub(crate) fn slice_bytes(&self, at_once: usize) -> usize {
        let at_once = u64::try_from(at_once).unwrap_or(u64::MAX).max(1);
        let share = self.share(MERGE_FACTOR.saturating_mul(at_once));
        share.min(EVENT_BYTES_MAX.1)
    }

    /// Returns the bytes of stored rows that one slice reads at a time, if `at_once` slices are merged concurrently.
    pub(crate) fn stored_bytes(&self, at_once: usize) -> usize {
        let (least, most) = STORED_BYTES;
        self.slice_bytes(at_once).clamp(least, most)
    }

    /// Returns the bytes of memory for each list that grows with the batch: index changes, dead rows, feed rows and
    /// rejects.
    pub(crate) fn list_bytes(&self) -> usize {
        self.share(16)
    }

    /// Returns the bytes of memory for the open data files that wait for more rows.
    pub(crate) fn open_files_bytes(&self) -> usize {
        self.share(8)
    }

    /// Returns how many chunks of sources are decoded concurrently: as many as fit into a quarter of the memory, but at
    /// least one, and at most two for each thread.
    pub(crate) fn chunks_at_once(&self, threads: usize) -> usize {
        let fit = self.memory_bytes / 4 / CHUNK_MEMORY_BYTES;
        usize::try_from(fit)
            .unwrap_or(usize::MAX)
            .clamp(1, threads.max(1) * 2)
    }

    /// Returns the approximate maximum bytes of decoded values in one chunk of a source, if `threads` threads decode.
    ///
    /// Decoding a chunk takes about twice this size, and as many chunks again may be waiting in decoded form.
    pub(crate) fn chunk_bytes(&self, threads: usize) -> u64 {
        let threads = u64::try_from(threads).unwrap_or(u64::MAX).max(1);
        (self.memory_bytes / 8 / threads).min(CHUNK_BYTES_MAX)
    }

    /// Returns the memory divided by `parts`, in bytes.
    fn share(&self, parts: u64) -> usize {
        usize::try_from(self.memory_bytes / parts.max(1)).unwrap_or(usize::MAX)
    }
}

/// Estimates the bytes that one row of a data file takes in memory. Returns 0 if `rows` is 0, which means unknown.
pub(crate) fn row_bytes(file_bytes: i64, rows: u64) -> u64 {
    let decoded = u64::try_from(file_bytes).unwrap_or_default();
    let decoded = decoded.saturating_mul(DECODED_FACTOR);
    decoded.checked_div(rows).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_fit_into_the_memory() {
        let limits = Limits {
            memory_bytes: 1 << 30,
            spill_directory: None,
            threads: None,
        };
        assert_eq!(limits.held_bytes(), 256 << 20);
        assert_eq!(limits.slice_bytes(2), (1 << 30) / 12);
        assert_eq!(limits.chunks_at_once(2), 4);
        assert_eq!(
            [1, 2, 8].map(|own| limits.chunk_bytes(own)),
            [64 << 20, 64 << 20, 16 << 20]
        );
        let small = Limits {
            memory_bytes: 0,
            ..limits
        };
        assert_eq!((small.held_bytes(), small.chunks_at_once(8)), (0, 1));
        assert_eq!(small.stored_bytes(1), 1 << 20);
        let large = Limits {
            memory_bytes: 1 << 40,
            ..small
        };
        let text = large.held_bytes().max(large.slice_bytes(1)) + large.stored_bytes(1);
        assert!(i32::try_from(text).is_ok(), "{text}");
    }
}
