//! What applying a batch may take of its machine (invariant 7).
//!
//! Memory is split into shares that are in use at different times: events that were read and wait, slices
//! that are merged, and what grows with the whole batch while slices come and go.

use std::path::PathBuf;

/// Memory of a batch where nobody says otherwise, bytes.
pub const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
/// Memory that a usual chunk of a source takes while it is decoded and classified, bytes, about.
const CHUNK_MEMORY_BYTES: u64 = 32 << 20;
/// Bytes of values that a chunk of a source is decoded to however much memory there is.
const CHUNK_BYTES_MAX: u64 = 64 << 20;
/// How much more a slice takes while it is merged than its events: groups, stored rows, rows to write, and
/// what their encoding holds.
const MERGE_FACTOR: u64 = 6;

/// Bytes of a data file at which no more rows go to it, about.
pub(crate) const FILE_BYTES: u64 = 512 << 20;
/// Rows at which a data file ends, so that a compaction job can hold several files of narrow rows.
pub(crate) const FILE_ROWS: u64 = 16 << 20;
/// Bytes of stored rows that are in memory at once however little of it there is, so that files do not become tiny,
/// and however much: a column of strings ends at 2 GiB.
const STORED_BYTES: (usize, usize) = (1 << 20, 512 << 20);
/// Bytes of events that are in memory at once, and of those that are merged as one slice, however much memory there
/// is: with the stored rows they make one column of strings.
const EVENT_BYTES_MAX: (usize, usize) = (1 << 30, 512 << 20);
/// How much more rows take in memory than in their file, about.
const DECODED_FACTOR: u64 = 4;

/// Memory and temporary space of one batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of memory that the data of a batch takes, about; what exceeds it goes to the spill directory.
    /// Below some 64 MiB the parts that are handled as one (a chunk of a source, a row group) outweigh it.
    pub memory_bytes: u64,
    /// Where that goes, in a directory for each attempt that goes with it. Without one a batch that exceeds
    /// its memory is refused.
    pub spill_directory: Option<PathBuf>,
    /// Threads that share the memory; None for all cores.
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
    /// Threads that work at once.
    #[must_use]
    pub fn at_once(&self) -> usize {
        self.threads
            .unwrap_or_else(rayon::current_num_threads)
            .max(1)
    }

    /// Bytes of events that wait in memory.
    pub(crate) fn held_bytes(&self) -> usize {
        self.share(4).min(EVENT_BYTES_MAX.0)
    }

    /// Bytes of events that are merged as one slice, where `at_once` slices are.
    pub(crate) fn slice_bytes(&self, at_once: usize) -> usize {
        let at_once = u64::try_from(at_once).unwrap_or(u64::MAX).max(1);
        let share = self.share(MERGE_FACTOR.saturating_mul(at_once));
        share.min(EVENT_BYTES_MAX.1)
    }

    /// Bytes of stored rows that are read at once, where `at_once` slices are merged.
    pub(crate) fn stored_bytes(&self, at_once: usize) -> usize {
        let (least, most) = STORED_BYTES;
        self.slice_bytes(at_once).clamp(least, most)
    }

    /// Bytes that each list takes that grows with the batch: index changes, dead rows, feed, rejects.
    pub(crate) fn list_bytes(&self) -> usize {
        self.share(16)
    }

    /// Bytes of data files that wait for more rows.
    pub(crate) fn open_files_bytes(&self) -> usize {
        self.share(8)
    }

    /// Chunks of sources that are decoded at once.
    pub(crate) fn chunks_at_once(&self, threads: usize) -> usize {
        let fit = self.memory_bytes / 4 / CHUNK_MEMORY_BYTES;
        usize::try_from(fit)
            .unwrap_or(usize::MAX)
            .clamp(1, threads.max(1) * 2)
    }

    /// Bytes that a chunk of a source is decoded to at most, about, where so many threads decode: it takes about twice
    /// that, and as many chunks again may wait decoded.
    pub(crate) fn chunk_bytes(&self, threads: usize) -> u64 {
        let threads = u64::try_from(threads).unwrap_or(u64::MAX).max(1);
        (self.memory_bytes / 8 / threads).min(CHUNK_BYTES_MAX)
    }

    fn share(&self, parts: u64) -> usize {
        usize::try_from(self.memory_bytes / parts.max(1)).unwrap_or(usize::MAX)
    }
}

/// What a row of a data file takes in memory, bytes, about; 0 where the number of rows is unknown.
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
