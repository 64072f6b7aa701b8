//! Decides when a batch may run, and with how much memory.
//!
//! A batch needs a turn and a share of memory. Each resource has a first-come-first-served queue, and large
//! batches first pass a narrower one. They therefore never hold all of it, and small batches wait only for
//! each other. All batches acquire the resources in the same order.
//!
//! A large batch that runs on workers passes the narrow queues too, but with a small share, so several run together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tidegate_apply::job::{Activity, WaitCause};
use tidegate_change::{Error, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::plan::{MemoryPlan, large_part};

/// Semaphores count memory in these units.
const UNIT_BYTES: u64 = 1 << 10;
/// The share of a small batch where the budget allows it, however many may run concurrently.
const SMALL_SHARE_BYTES_MIN: u64 = 32 << 20;
/// The most input that a batch may have and still be quick enough to run as a small one.
const SMALL_INPUT_BYTES_MAX: u64 = 32 << 20;

/// What is known about a batch before it runs.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The size of its sources as they are stored.
    pub input_bytes: u64,
    /// Whether its work may follow the size of the table, as that of a snapshot or a statement does.
    pub scans_table: bool,
    /// Whether other nodes read and merge its events, so that this one only composes the commit.
    pub runs_on_workers: bool,
    pub is_from_pipeline: bool,
}

/// A resource, of which large batches may hold only a part.
#[derive(Debug)]
struct Pool {
    all: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl Pool {
    fn new(all: u32, large: u32) -> Self {
        let semaphore = |permits: u32| Arc::new(Semaphore::new(permits as usize));
        Self {
            all: semaphore(all),
            large: semaphore(large),
        }
    }

    /// A budget of which large batches leave one small share.
    fn of_memory(plan: &MemoryPlan, bytes: u64) -> Self {
        Self::new(units(bytes), units(bytes - small_share(plan, bytes)))
    }
}

/// The memory of a small batch, which is at most a quarter of the budget.
fn small_share(plan: &MemoryPlan, budget: u64) -> u64 {
    let even = budget / plan.concurrent_batches.max(1) as u64;
    even.max(SMALL_SHARE_BYTES_MIN)
        .min(budget / 4)
        .min(plan.batch)
}

fn units(bytes: u64) -> u32 {
    u32::try_from(bytes / UNIT_BYTES).unwrap_or(u32::MAX)
}

/// The queues of a process.
#[derive(Debug)]
pub(super) struct Admission {
    plan: MemoryPlan,
    pipelines: Option<Pool>,
    memory: Pool,
    turns: Pool,
    waiting: Arc<AtomicUsize>,
    running: Arc<AtomicUsize>,
    running_peak: AtomicUsize,
}

/// The right to run one batch.
#[derive(Debug)]
pub struct Grant {
    pub memory_bytes: u64,
    // Dropped before the permits, so that the next batch is never counted together with this one.
    _running: Counted,
    _permits: Vec<OwnedSemaphorePermit>,
}

#[derive(Debug)]
struct Counted(Arc<AtomicUsize>);

impl Counted {
    /// Also returns the new count.
    fn new(count: &Arc<AtomicUsize>) -> (Self, usize) {
        let before = count.fetch_add(1, Ordering::SeqCst);
        (Self(Arc::clone(count)), before + 1)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Admission {
    pub(super) fn new(plan: MemoryPlan) -> Self {
        let turns = u32::try_from(plan.concurrent_batches.max(1)).unwrap_or(u32::MAX);
        Self {
            plan,
            pipelines: plan
                .pipeline_batches
                .map(|bytes| Pool::of_memory(&plan, bytes)),
            memory: Pool::of_memory(&plan, plan.batches),
            turns: Pool::new(turns, (turns - 1).max(1)),
            waiting: Arc::default(),
            running: Arc::default(),
            running_peak: AtomicUsize::new(0),
        }
    }

    /// Waits for a turn and a share. Dropping the future leaves the queues.
    pub(super) async fn admit(&self, demand: Demand) -> Result<Grant> {
        let (small, large) = self.shares(demand);
        let small_input = (small / 4).min(SMALL_INPUT_BYTES_MAX);
        let is_large = demand.input_bytes > small_input;
        let wants_more = demand.scans_table || demand.input_bytes > small_input / 8;
        if wants_more && large > small {
            let steps = self.steps(demand, large, true).into_iter();
            let at_once = steps.map(|(queue, count)| queue.try_acquire_many_owned(count).ok());
            if let Some(permits) = at_once.collect() {
                return Ok(self.grant(large, permits));
            }
        }
        let _waiting = Counted::new(&self.waiting);
        let share = if is_large { large } else { small };
        let mut permits = Vec::new();
        for (queue, count) in self.steps(demand, share, is_large) {
            let permit = Activity::wait_for(WaitCause::Memory, queue.acquire_many_owned(count));
            let closed = |e| Error::internal("the batch queue was closed").with_source(e);
            permits.push(permit.await.map_err(closed)?);
        }
        Ok(self.grant(share, permits))
    }

    /// The shares of a small and of a large batch.
    fn shares(&self, demand: Demand) -> (u64, u64) {
        let plan = &self.plan;
        let own = plan.pipeline_batches.filter(|_| demand.is_from_pipeline);
        let budget = own.map_or(plan.batches, |own| own.min(plan.batches));
        let small = small_share(plan, budget);
        if demand.runs_on_workers {
            return (small, small);
        }
        (small, large_part(budget).min(plan.batch))
    }

    /// The permits that a batch needs, in the order in which all batches take them.
    fn steps(&self, demand: Demand, share: u64, is_large: bool) -> Vec<(Arc<Semaphore>, u32)> {
        let own = self.pipelines.iter().filter(|_| demand.is_from_pipeline);
        let memory = own.chain([&self.memory]).map(|pool| (pool, units(share)));
        let pools = memory.chain([(&self.turns, 1)]);
        let narrow = pools.clone().filter(|_| is_large);
        narrow
            .map(|(pool, count)| (Arc::clone(&pool.large), count))
            .chain(pools.map(|(pool, count)| (Arc::clone(&pool.all), count)))
            .collect()
    }

    fn grant(&self, memory_bytes: u64, permits: Vec<OwnedSemaphorePermit>) -> Grant {
        let (running, count) = Counted::new(&self.running);
        self.running_peak.fetch_max(count, Ordering::SeqCst);
        Grant {
            memory_bytes,
            _running: running,
            _permits: permits,
        }
    }

    pub(super) fn reserved_bytes(&self) -> u64 {
        let free = self.memory.all.available_permits() as u64;
        u64::from(units(self.plan.batches)).saturating_sub(free) * UNIT_BYTES
    }

    /// The batches that wait, those that run, and the most that ever ran concurrently.
    pub(super) fn counts(&self) -> [usize; 3] {
        [&*self.waiting, &*self.running, &self.running_peak].map(|n| n.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, poll};

    use super::*;
    use crate::memory::MemorySettings;

    const MIB: u64 = 1 << 20;

    fn admission(turns: usize, pipeline_batches: Option<u64>) -> Admission {
        Admission::new(MemoryPlan {
            batch: 600 * MIB,
            batches: 800 * MIB,
            pipeline_batches,
            concurrent_batches: turns,
            ..MemorySettings::default().plan()
        })
    }

    fn input(input_bytes: u64) -> Demand {
        Demand {
            input_bytes,
            scans_table: false,
            runs_on_workers: false,
            is_from_pipeline: true,
        }
    }

    fn at_once(admission: &Admission, demand: Demand) -> Option<Grant> {
        admission.admit(demand).now_or_never().map(Result::unwrap)
    }

    #[tokio::test]
    async fn small_batches_and_statements_pass_a_queue_of_backfills() {
        for turns in [2, 8] {
            let admission = admission(turns, None);
            let backfill = at_once(&admission, input(1 << 40)).unwrap();
            assert_eq!(backfill.memory_bytes, 600 * MIB);
            let mut next = Box::pin(admission.admit(input(1 << 40)));
            assert!(poll!(&mut next).is_pending());
            let statement = Demand {
                scans_table: true,
                ..input(0)
            };
            for demand in [input(100), input(20 * MIB), statement] {
                let small = at_once(&admission, demand).unwrap();
                assert!(small.memory_bytes <= 200 * MIB);
                assert_eq!(admission.counts(), [1, 2, 2]);
            }
            drop(backfill);
            assert!(poll!(&mut next).is_ready());
        }
    }

    #[tokio::test]
    async fn backfills_on_workers_run_together_and_leave_room_for_a_small_batch() {
        let remote = Demand {
            runs_on_workers: true,
            ..input(1 << 40)
        };
        for (has_local, expected) in [(false, 7), (true, 1)] {
            let admission = admission(8, None);
            let _local = has_local.then(|| at_once(&admission, input(1 << 40)).unwrap());
            let grants: Vec<_> = std::iter::from_fn(|| at_once(&admission, remote)).collect();
            assert_eq!(grants.len(), expected);
            assert!(at_once(&admission, input(100)).is_some());

            let activity = Arc::new(Activity::default());
            let mut next = Box::pin(Arc::clone(&activity).scope(admission.admit(remote)));
            assert!(poll!(&mut next).is_pending());
            assert_eq!(activity.report().waits_for, Some(WaitCause::Memory));
            drop(grants);
            assert_eq!(next.await.unwrap().memory_bytes, 100 * MIB);
            assert_eq!(activity.report().waits_for, None);
        }
    }

    #[tokio::test]
    async fn small_batches_do_not_starve_a_backfill() {
        let admission = admission(8, None);
        let small: Vec<_> = std::iter::from_fn(|| at_once(&admission, input(100))).collect();
        assert_eq!((small.len(), admission.reserved_bytes()), (8, 800 * MIB));
        let mut backfill = Box::pin(admission.admit(input(1 << 40)));
        assert!(poll!(&mut backfill).is_pending());
        for (done, grant) in (1..).zip(small).take(6) {
            drop(grant);
            assert!(at_once(&admission, input(100)).is_none(), "{done}");
        }
        assert!(poll!(&mut backfill).is_ready());
    }

    #[tokio::test]
    async fn pipelines_share_their_own_bound_and_leave_the_rest_to_others() {
        let admission = admission(8, Some(48 * MIB));
        let grants: Vec<_> = std::iter::from_fn(|| at_once(&admission, input(MIB))).collect();
        let shares: Vec<_> = grants.iter().map(|own| own.memory_bytes / MIB).collect();
        assert_eq!(shares, [36, 12]);
        let upload = Demand {
            is_from_pipeline: false,
            ..input(1 << 20)
        };
        assert!(at_once(&admission, upload).is_some());
        drop(grants);
        assert_eq!(admission.reserved_bytes(), 0);
    }

    #[tokio::test]
    async fn every_batch_runs_under_any_settings() {
        for batch in [0, 1, 4097, 64 * MIB, u64::MAX] {
            let settings = MemorySettings {
                batch: Some(batch),
                concurrent_batches: Some(1),
                ..MemorySettings::default()
            };
            let admission = Admission::new(settings.plan());
            for bytes in [0, MIB, u64::MAX] {
                assert!(at_once(&admission, input(bytes)).is_some(), "{batch}");
            }
        }
    }
}
