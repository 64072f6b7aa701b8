//! Keeps the lookups of a process within their memory, and leaves cores to its batches.

use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::RecordBatch;
use tidegate_change::{Code, Error, Result, cache_budget};
use tokio::sync::{Semaphore, SemaphorePermit};

/// A request with more keys, or one that scans, is large. It has its own queue, so that it delays no small one.
const SMALL_KEYS_MAX: usize = 100;
/// Small lookups mostly wait for a store or a worker.
static SMALL: Semaphore = Semaphore::const_new(64);
static LARGE: Semaphore = Semaphore::const_new(2);
static HELD_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The right to run one lookup, and the memory of its result so far.
#[derive(Debug, Default)]
pub(super) struct Turn {
    _permit: Option<SemaphorePermit<'static>>,
    bytes: usize,
}

impl Turn {
    pub(super) async fn take(keys: usize, has_index: bool) -> Result<Self> {
        let queue = if has_index && keys <= SMALL_KEYS_MAX {
            &SMALL
        } else {
            &LARGE
        };
        let permit = queue.acquire().await;
        let permit =
            permit.map_err(|e| Error::internal("the lookup queue is closed").with_source(e))?;
        Ok(Self {
            _permit: Some(permit),
            bytes: 0,
        })
    }

    pub(super) fn hold(&mut self, rows: &RecordBatch) -> Result<()> {
        self.hold_copies(rows, 1)
    }

    /// Counts each copy twice, because the result copies the rows again.
    pub(super) fn hold_copies(&mut self, rows: &RecordBatch, copies: usize) -> Result<()> {
        let mut bytes = 0;
        for column in rows.columns() {
            let size = column.to_data().get_slice_memory_size();
            bytes += 2 * copies * size.map_err(super::arrow_error)?;
        }
        self.bytes += bytes;
        let limit = cache_budget::lookup_bytes();
        if HELD_BYTES.fetch_add(bytes, Ordering::Relaxed) + bytes <= limit {
            return Ok(());
        }
        let message = format!("the rows of running lookups exceed {} MiB", limit >> 21);
        Err(Error::new(Code::ResourceExhausted, message)
            .with_hint("ask for fewer keys or columns, or raise memory_limit"))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        HELD_BYTES.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
