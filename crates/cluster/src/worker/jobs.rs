//! The jobs that a worker holds something for, and for how long.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidegate_apply::job::{CallError, Called, Runner};
use tidegate_change::{Code, Error};

/// Jobs that a worker holds something for at one time.
const JOBS_MAX: usize = 256;
/// Nanoseconds without a call after which a job's coordinator is presumed dead.
pub(super) const IDLE_NS_MAX: u64 = 600 * 1_000_000_000;

/// Runners by the secret of their job, each with the time of its last call.
#[derive(Debug, Default)]
pub(super) struct Jobs(Mutex<BTreeMap<u64, (Arc<Runner>, u64)>>);

impl Jobs {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, (Arc<Runner>, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn count(&self) -> usize {
        self.all().len()
    }

    pub(super) fn get(&self, secret: u64, now_ns: u64) -> Called<Arc<Runner>> {
        let mut all = self.all();
        let (runner, called_ns) = all
            .get_mut(&secret)
            .ok_or_else(|| CallError::not_held("the job"))?;
        *called_ns = now_ns;
        Ok(Arc::clone(runner))
    }

    /// The runner of a job, which is made on first use.
    pub(super) fn enter(
        &self,
        secret: u64,
        now_ns: u64,
        new: impl FnOnce() -> Arc<Runner>,
    ) -> Called<Arc<Runner>> {
        self.expire(now_ns);
        let mut all = self.all();
        if all.len() >= JOBS_MAX && !all.contains_key(&secret) {
            return Err(Error::new(Code::ResourceExhausted, "the worker has too many jobs").into());
        }
        let (runner, called_ns) = all.entry(secret).or_insert_with(|| (new(), now_ns));
        *called_ns = now_ns;
        Ok(Arc::clone(runner))
    }

    pub(super) fn remove(&self, secret: u64) {
        // Its files are deleted after the lock is released.
        let removed = self.all().remove(&secret);
        drop(removed);
    }

    /// Drops the jobs that have no running task and have had no call for a long time.
    pub(super) fn expire(&self, now_ns: u64) {
        let since = now_ns.saturating_sub(IDLE_NS_MAX);
        self.all()
            .retain(|_, (runner, called_ns)| Arc::strong_count(runner) > 1 || *called_ns >= since);
    }
}
