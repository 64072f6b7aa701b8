//! The memory budget of a process.
//!
//! `plan` divides the limit into fixed parts. Batches wait for theirs in `admission`, and pipelines share
//! theirs in `buffers`. Caches evict, compaction sizes its jobs, and queries spill.

mod admission;
mod buffers;
mod machine;
mod plan;

use std::sync::Arc;

use tidegate_change::{Error, Result};
use tidegate_query::QueryMemory;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use admission::Admission;
pub use admission::{Demand, Grant};
pub use buffers::ReadBuffer;
use buffers::ReadBuffers;
pub use plan::CONCURRENT_BATCHES_DEFAULT;
pub use plan::{MemoryPlan, MemorySettings, ProcessKind};

/// Read buffer budget per source that is decoded concurrently.
const BYTES_PER_STAGING_TURN: u64 = 128 << 20;

/// The budgets of a process, and their use.
#[derive(Debug)]
pub struct MemoryBudget {
    plan: MemoryPlan,
    admission: Admission,
    buffers: Arc<ReadBuffers>,
    staging: Arc<Semaphore>,
    queries: QueryMemory,
}

/// The right to decode a source into staged files. Release it before committing.
#[derive(Debug)]
pub struct StagingTurn {
    _permit: OwnedSemaphorePermit,
}

/// The use of the budgets at one moment.
#[derive(Clone, Debug)]
pub struct MemoryUsage {
    /// The limit of the process.
    pub limit_bytes: u64,
    /// Its parts.
    pub parts: Vec<PartUsage>,
    /// Batches that are running.
    pub batches_running: usize,
    /// The most batches that have run concurrently.
    pub batches_running_peak: usize,
    /// Batches that wait for a turn or for memory.
    pub batches_waiting: usize,
}

/// One part of the limit.
#[derive(Clone, Debug)]
pub struct PartUsage {
    /// What it is for.
    pub name: &'static str,
    /// Its size.
    pub budget_bytes: u64,
    /// How much is reserved, for the parts that are handed out here.
    pub reserved_bytes: Option<u64>,
}

impl MemoryBudget {
    pub(crate) fn new(plan: MemoryPlan) -> Self {
        let turns = u16::try_from(plan.read_buffers / BYTES_PER_STAGING_TURN).unwrap_or(u16::MAX);
        Self {
            plan,
            admission: Admission::new(plan),
            buffers: ReadBuffers::new(&plan),
            // Two, so that one initial load does not hold up all other pipelines.
            staging: Arc::new(Semaphore::new(usize::from(turns.max(2)))),
            queries: plan.queries.into(),
        }
    }

    /// The budgets.
    #[must_use]
    pub fn plan(&self) -> &MemoryPlan {
        &self.plan
    }

    /// The pool that SQL statements and ordered reads share.
    #[must_use]
    pub fn queries(&self) -> QueryMemory {
        self.queries.clone()
    }

    /// Waits until a batch may run.
    ///
    /// # Errors
    /// `INTERNAL` if the queue is closed.
    pub async fn admit(&self, demand: Demand) -> Result<Grant> {
        self.admission.admit(demand).await
    }

    /// An empty buffer for the records of one batch.
    #[must_use]
    pub fn read_buffer(&self) -> ReadBuffer {
        self.buffers.buffer()
    }

    /// How many bytes one of `readers` clients may prefetch, and the reservation to keep while it is open.
    #[must_use]
    pub fn prefetch(&self, readers: usize) -> (usize, ReadBuffer) {
        self.buffers.prefetch(readers)
    }

    /// Waits until a source may be decoded.
    ///
    /// # Errors
    /// `INTERNAL` if the queue was closed.
    pub async fn staging_turn(&self) -> Result<StagingTurn> {
        let permit = Arc::clone(&self.staging).acquire_owned().await;
        let closed = |e| Error::internal("the staging queue was closed").with_source(e);
        Ok(StagingTurn {
            _permit: permit.map_err(closed)?,
        })
    }

    /// The current use.
    #[must_use]
    pub fn usage(&self) -> MemoryUsage {
        let reserved = [
            self.admission.reserved_bytes(),
            self.buffers.reserved_bytes(),
        ];
        let parts = self.plan.parts().into_iter().enumerate();
        let parts = parts.map(|(index, (name, budget_bytes))| PartUsage {
            name,
            budget_bytes,
            reserved_bytes: reserved.get(index).copied(),
        });
        let [batches_waiting, batches_running, batches_running_peak] = self.admission.counts();
        MemoryUsage {
            limit_bytes: self.plan.limit,
            parts: parts.collect(),
            batches_running,
            batches_running_peak,
            batches_waiting,
        }
    }
}
