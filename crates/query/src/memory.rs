//! The memory that queries share.

use std::sync::Arc;

use datafusion_execution::memory_pool::{FairSpillPool, MemoryPool};

/// The size of a pool that was not configured.
const BYTES_DEFAULT: u64 = 256 << 20;

/// A memory pool for SQL statements and ordered reads. Clones share it.
#[derive(Clone, Debug)]
pub struct QueryMemory {
    pool: Arc<dyn MemoryPool>,
    bytes: usize,
}

impl QueryMemory {
    /// The pool, for a DataFusion runtime.
    #[must_use]
    pub fn pool(&self) -> Arc<dyn MemoryPool> {
        Arc::clone(&self.pool)
    }

    /// Its size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl From<u64> for QueryMemory {
    /// A new pool of so many bytes.
    fn from(bytes: u64) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            pool: Arc::new(FairSpillPool::new(bytes)),
            bytes,
        }
    }
}

impl Default for QueryMemory {
    fn default() -> Self {
        BYTES_DEFAULT.into()
    }
}
