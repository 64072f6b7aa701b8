//! How the memory limit of a process is divided.

use tidegate_apply::limits::MEMORY_BYTES_DEFAULT;
use tidegate_change::{Code, Error, Result};

use super::machine;

/// The smallest limit that leaves every part enough to work with.
const LIMIT_BYTES_MIN: u64 = 512 << 20;
/// Batches that run concurrently, unless configured otherwise.
pub const CONCURRENT_BATCHES_DEFAULT: usize = 8;
/// Code, threads, the Raft log, table metadata and fragmentation. An eighth of the limit is added to it.
const PROCESS_BYTES: u64 = 192 << 20;
/// Assumed where the system does not report its memory.
const AVAILABLE_BYTES_ASSUMED: u64 = 8 << 30;
/// Below this, the units that a batch handles as a whole outweigh its budget.
const BATCH_BYTES_MIN: u64 = 64 << 20;

/// What a process does, which decides the parts that it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProcessKind {
    /// A command on a local directory.
    #[default]
    Embedded,
    /// A node that runs no parts of distributed batches.
    Coordinator,
    /// A cluster node with all roles.
    CoordinatorAndWorker,
    /// A cluster node that coordinates and works, but does not vote.
    Compute,
    /// A cluster node with only the worker role.
    Worker,
}

impl ProcessKind {
    /// The weights of batches, read buffers, caches, compaction, queries, transforms and the worker.
    fn weights(self) -> [u64; 7] {
        match self {
            // A command has one SQL engine, for statements or for transforms.
            Self::Embedded => [13, 3, 3, 5, 10, 0, 0],
            Self::Coordinator => [13, 5, 4, 5, 5, 2, 0],
            Self::CoordinatorAndWorker => [13, 5, 4, 5, 5, 2, 8],
            Self::Compute => [13, 4, 4, 4, 18, 2, 9],
            Self::Worker => [0, 0, 1, 0, 0, 0, 3],
        }
    }
}

/// The memory settings that were given explicitly, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemorySettings {
    /// What the process does.
    pub kind: ProcessKind,
    /// `memory_limit`
    pub limit: Option<u64>,
    /// `memory`
    pub batch: Option<u64>,
    /// `cache_memory`
    pub caches: Option<u64>,
    /// `limits.query_memory`
    pub queries: Option<u64>,
    /// `limits.batches`
    pub concurrent_batches: Option<usize>,
}

/// The budgets of a process, in bytes. No part borrows from another, so work that holds one kind of memory can
/// always wait for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The whole process.
    pub limit: u64,
    /// One batch.
    pub batch: u64,
    /// All running batches.
    pub batches: u64,
    /// The part of `batches` that pipelines may use, if they have a bound of their own.
    pub pipeline_batches: Option<u64>,
    /// Records that pipelines have read and not yet committed.
    pub read_buffers: u64,
    /// File metadata and key indexes.
    pub caches: u64,
    /// All compaction jobs.
    pub compaction: u64,
    /// All SQL statements.
    pub queries: u64,
    /// All pipeline transforms of a node.
    pub transforms: u64,
    /// Parts of distributed batches.
    pub worker: u64,
    /// The most batches that run concurrently.
    pub concurrent_batches: usize,
}

impl MemorySettings {
    /// Checks that the limit is large enough to be kept.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`.
    pub fn validate(&self) -> Result<()> {
        if self.limit.is_none_or(|limit| limit >= LIMIT_BYTES_MIN) {
            return Ok(());
        }
        let message = format!(
            "memory_limit: must be at least {}MiB",
            LIMIT_BYTES_MIN >> 20
        );
        Err(Error::new(Code::InvalidArgument, message))
    }

    /// The budgets on this machine.
    #[must_use]
    pub fn plan(&self) -> MemoryPlan {
        self.divide(machine::available_bytes().unwrap_or(AVAILABLE_BYTES_ASSUMED))
    }

    /// An explicit limit caps the other settings. The default limit rises to make room for them.
    fn divide(&self, available: u64) -> MemoryPlan {
        let limit = self.limit.unwrap_or(available / 5 * 4).max(LIMIT_BYTES_MIN);
        let reserve = PROCESS_BYTES + limit / 8;
        let weights = self.kind.weights();
        let unit = (limit - reserve) / weights.iter().sum::<u64>();
        let [
            batches,
            buffers,
            caches,
            compaction,
            queries,
            transforms,
            worker,
        ] = weights.map(|weight| weight * unit);
        let choose = |setting: Option<u64>, default: u64, part: u64| match (setting, self.limit) {
            (Some(setting), None) if part > 0 => setting,
            _ => setting.unwrap_or(default).min(part),
        };
        let default = (available / 4).clamp(BATCH_BYTES_MIN, MEMORY_BYTES_DEFAULT);
        let batch = match self.kind {
            ProcessKind::Worker => choose(self.batch, default, worker),
            _ => choose(self.batch, default, large_part(batches)),
        };
        let query_setting = match self.kind {
            ProcessKind::Embedded => self.batch,
            _ => self.queries,
        };
        let pipelines = self.batch.filter(|_| self.limit.is_none());
        let mut plan = MemoryPlan {
            limit,
            batch,
            batches: match batches {
                0 => 0,
                _ => batches.max(batch.div_ceil(3).saturating_mul(4)),
            },
            pipeline_batches: pipelines.map(|bytes| bytes - bytes / 4),
            read_buffers: pipelines.map_or(buffers, |bytes| buffers.min(bytes / 4)),
            caches: choose(self.caches, batch / 2, caches),
            compaction: compaction.min(batch),
            queries: choose(query_setting, queries, queries),
            transforms: choose(query_setting, transforms, transforms),
            // A worker runs a task on each core, so its default grows with the machine.
            worker: choose(self.batch, batch.max(available / 4), worker),
            concurrent_batches: self
                .concurrent_batches
                .unwrap_or(CONCURRENT_BATCHES_DEFAULT),
        };
        let parts = plan.parts().into_iter().map(|(_, bytes)| bytes);
        plan.limit = limit.max(parts.fold(reserve, u64::saturating_add));
        plan
    }
}

impl MemoryPlan {
    /// The parts of the limit, by name.
    pub(crate) fn parts(&self) -> [(&'static str, u64); 7] {
        [
            ("batches", self.batches),
            ("read_buffers", self.read_buffers),
            ("caches", self.caches),
            ("compaction", self.compaction),
            ("queries", self.queries),
            ("transforms", self.transforms),
            ("worker", self.worker),
        ]
    }
}

/// The part of a budget that large batches may use. The rest is kept for small ones.
pub(super) fn large_part(bytes: u64) -> u64 {
    bytes / 4 * 3
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn an_explicit_limit_holds_whatever_else_is_set() {
        use ProcessKind::{Compute, Coordinator, CoordinatorAndWorker, Embedded, Worker};
        for kind in [Embedded, Coordinator, CoordinatorAndWorker, Compute, Worker] {
            for limit in [LIMIT_BYTES_MIN, 3 * GIB + 7, 500 * GIB] {
                for setting in [None, Some(0), Some(64 * MIB), Some(u64::MAX)] {
                    let settings = MemorySettings {
                        kind,
                        limit: Some(limit),
                        batch: setting,
                        caches: setting,
                        queries: setting,
                        concurrent_batches: None,
                    };
                    let plan = settings.divide(16 * GIB);
                    assert_eq!(plan.limit, limit, "{settings:?}");
                    assert!(plan.batch <= setting.unwrap_or(GIB), "{settings:?}");
                    assert_eq!(plan.pipeline_batches, None);
                }
            }
        }
    }

    #[test]
    fn the_default_limit_is_four_fifths_of_what_is_available() {
        let plan = MemorySettings::default().divide(20 * GIB);
        assert_eq!((plan.limit, plan.batch), (16 * GIB, GIB));
        assert_eq!(plan.caches, GIB / 2);
        assert!((4 * GIB..5 * GIB).contains(&plan.queries));
        assert_eq!(MemorySettings::default().divide(1000).limit, 512 * MIB);
    }

    #[test]
    fn without_a_limit_the_batch_setting_is_granted_and_bounds_all_pipelines() {
        for batch in [64 * MIB, 8 * GIB] {
            let settings = MemorySettings {
                kind: ProcessKind::Coordinator,
                batch: Some(batch),
                ..MemorySettings::default()
            };
            let plan = settings.divide(4 * GIB);
            assert_eq!(plan.batch, batch);
            assert!(large_part(plan.batches) >= batch);
            assert!(plan.pipeline_batches.unwrap() + plan.read_buffers <= batch);
            assert!(plan.limit > plan.batches);
        }
    }
}
