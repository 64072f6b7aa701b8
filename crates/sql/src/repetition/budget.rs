//! How large the batches of one execution may become, and what happens beyond that.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::common::{DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::execution::memory_pool::MemoryLimit;
use tidegate_change::{Code, Error};
use tokio::time::Instant;

use crate::error::{MEMORY_HINT, to_datafusion};
use crate::execution::check_running;

/// A plan is restarted if a batch would be larger.
pub(super) const BATCH_BYTES: usize = 32 << 20;
/// What is allowed however small the memory limit is.
const LIMIT_BYTES_MIN: usize = 128 << 20;
/// The most copies in a batch however large the memory limit is. A column of strings ends at 2 GiB.
const COPIED_BYTES_MAX: usize = 1 << 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restart {
    Possible,
    Requested { batch_rows: usize },
    Impossible,
}

/// Where the bytes of a batch come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Growth {
    /// Values that exist once. They can cause a restart, but no error.
    Stored,
    Copied,
}

#[derive(Debug)]
pub(super) struct Budget {
    pub(super) batch_rows: usize,
    /// Half of the memory limit, because operators concatenate what they have collected.
    limit_bytes: usize,
    restart: Mutex<Restart>,
    /// The results of window functions since a window last returned a batch.
    pub(super) window_result_bytes: AtomicUsize,
    /// The most rows that a window has held.
    pub(super) window_rows: AtomicUsize,
    started: Instant,
    /// Whether the execution was dropped.
    pub(super) has_ended: Arc<AtomicBool>,
}

impl Budget {
    pub(super) fn of(state: &SessionState, is_restartable: bool) -> Self {
        let memory_bytes = match state.runtime_env().memory_pool.memory_limit() {
            MemoryLimit::Finite(bytes) => bytes,
            MemoryLimit::Infinite | MemoryLimit::Unknown => usize::MAX,
        };
        Self::new(state.config().batch_size(), memory_bytes, is_restartable)
    }

    fn new(batch_rows: usize, memory_bytes: usize, is_restartable: bool) -> Self {
        Self {
            batch_rows,
            limit_bytes: (memory_bytes / 2).max(LIMIT_BYTES_MIN),
            restart: Mutex::new(match is_restartable && batch_rows > 1 {
                true => Restart::Possible,
                false => Restart::Impossible,
            }),
            window_result_bytes: AtomicUsize::new(0),
            window_rows: AtomicUsize::new(0),
            started: Instant::now(),
            has_ended: Arc::default(),
        }
    }

    /// Fails if the statement has ended.
    pub(super) fn check_running(&self) -> Result<()> {
        check_running(self.started, &self.has_ended).map_err(to_datafusion)
    }

    /// The rows per batch of a requested restart. After this call, none can be requested.
    pub(super) fn take_restart(&self) -> Option<usize> {
        match std::mem::replace(&mut *self.restart(), Restart::Impossible) {
            Restart::Requested { batch_rows } => Some(batch_rows),
            Restart::Possible | Restart::Impossible => None,
        }
    }

    /// Rejects copies that do not fit, and that smaller batches would not reduce.
    pub(super) fn check_copies(&self, bytes: usize) -> Result<()> {
        let limit = self.limit_bytes.min(COPIED_BYTES_MAX);
        if bytes <= limit {
            return Ok(());
        }
        let message = format!(
            "the statement repeats large values: their copies in one batch of rows exceed {} MiB",
            limit >> 20
        );
        Err(exhausted(
            message,
            "drop or shorten them before they are joined or exploded",
        ))
    }

    /// Rejects a window that holds too many bytes of input or results.
    pub(super) fn check_window(&self, bytes: usize) -> Result<()> {
        if bytes <= self.limit_bytes {
            return Ok(());
        }
        let limit = self.limit_bytes >> 20;
        let message = format!(
            "a window function holds more than {limit} MiB of rows or results, because it needs a whole partition in memory"
        );
        Err(exhausted(
            message,
            "add keys to PARTITION BY, use GROUP BY and a join",
        ))
    }

    pub(super) fn add_window_result(&self, bytes: usize) -> Result<()> {
        self.check_window(bytes)?;
        self.check_window(self.window_result_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes)
    }

    /// Checks a batch of `bytes`, whose latest rows have `row_bytes` each.
    fn check_batch(&self, bytes: usize, row_bytes: usize, growth: Growth) -> Result<()> {
        if bytes <= BATCH_BYTES {
            return Ok(());
        }
        let mut restart = self.restart();
        if *restart == Restart::Possible {
            let fitting = BATCH_BYTES / 2 / row_bytes.max(1);
            let batch_rows = fitting.min(self.batch_rows / 4).max(1);
            *restart = Restart::Requested { batch_rows };
        }
        match (*restart, growth) {
            (Restart::Impossible, Growth::Stored) => Ok(()),
            (Restart::Impossible, Growth::Copied) => self.check_copies(bytes),
            _ => Err(to_datafusion(Error::internal(
                "the plan is being restarted",
            ))),
        }
    }

    fn restart(&self) -> MutexGuard<'_, Restart> {
        self.restart.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn exhausted(message: String, remedy: &str) -> DataFusionError {
    let error = Error::new(Code::ResourceExhausted, message);
    to_datafusion(error.with_hint(format!("{remedy}, or {MEMORY_HINT}")))
}

/// Follows a stream of rows that operators collect into full batches.
#[derive(Debug)]
pub(super) struct Meter {
    budget: Arc<Budget>,
    growth: Growth,
    rows: usize,
    bytes: usize,
}

impl Meter {
    pub(super) fn new(budget: &Arc<Budget>, growth: Growth) -> Self {
        Self {
            budget: Arc::clone(budget),
            growth,
            rows: 0,
            bytes: 0,
        }
    }

    /// Adds rows of equal size.
    pub(super) fn add(&mut self, rows: usize, row_bytes: usize) -> Result<()> {
        let batch_rows = self.budget.batch_rows;
        let taken = rows.min(batch_rows - self.rows);
        self.rows += taken;
        self.bytes = self.bytes.saturating_add(taken.saturating_mul(row_bytes));
        let rest = rows - taken;
        let largest = self
            .bytes
            .max(rest.min(batch_rows).saturating_mul(row_bytes));
        if self.rows == batch_rows {
            self.rows = rest % batch_rows;
            self.bytes = self.rows.saturating_mul(row_bytes);
        }
        self.budget.check_batch(largest, row_bytes, self.growth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn meter(is_restartable: bool, growth: Growth) -> Meter {
        let budget = Budget::new(8192, 256 * MIB, is_restartable);
        Meter::new(&Arc::new(budget), growth)
    }

    #[test]
    fn a_large_batch_requests_a_restart_with_rows_that_fit() {
        let mut meter = meter(true, Growth::Stored);
        assert!(meter.add(5000, MIB).is_err());
        assert_eq!(meter.budget.take_restart(), Some(16));
    }

    #[test]
    fn once_rows_were_returned_only_copies_beyond_the_limit_fail() {
        let mut copies = meter(true, Growth::Copied);
        assert_eq!(copies.budget.take_restart(), None);
        assert!(copies.add(128, MIB).is_ok());
        assert!(copies.add(1, MIB).is_err());
        assert_eq!(copies.budget.take_restart(), None);
        assert!(meter(false, Growth::Stored).add(5000, MIB).is_ok());
    }

    #[test]
    fn large_values_in_different_batches_do_not_add_up() {
        let mut meter = meter(false, Growth::Copied);
        for _ in 0..100 {
            meter.add(60, MIB).unwrap();
            meter.add(10_000, 10).unwrap();
        }
    }
}
