//! The deadline of a call to the cluster's only worker, whose task no other can repeat.
//!
//! By default a missed deadline is only logged. Otherwise the attempt ends, so that it does not hold its table permanently.
//! The task may simply be long, so each missed deadline doubles the next. That outlives the job, because the
//! retry of an upload is a new one.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidegate_apply::job::CallError;
use tidegate_change::{Code, Error};

use super::pause;
use crate::placement::{Placements, Seat};

#[derive(Debug)]
pub(super) struct Deadlines {
    first: Duration,
    ends_tasks: bool,
    /// The latest process that has missed a deadline, and its next one.
    extended: Mutex<Option<(Seat, Duration)>>,
}

impl Deadlines {
    pub(super) fn new(first: Duration, ends_tasks: bool) -> Self {
        Self {
            first,
            ends_tasks,
            extended: Mutex::default(),
        }
    }

    /// Completes when a call that starts now has missed its deadline.
    pub(super) async fn missed(&self, seat: &Seat, placements: &dyn Placements) -> CallError {
        let timeout = self.timeout(seat);
        loop {
            pause(timeout).await;
            if placements.known().seats().iter().all(|other| other == seat) {
                if !self.ends_tasks {
                    tracing::warn!(
                        worker = seat.endpoint,
                        "a task has exceeded cluster.task_timeout on the only worker; if it hangs, restart that worker, \
                         add another, or set cluster.end_overdue_tasks"
                    );
                    continue;
                }
                self.extend(seat, timeout);
                let message = format!(
                    "a task did not finish within {timeout:?}, and there is no other worker"
                );
                let hint = "the next try may take twice as long; check the worker, or raise cluster.task_timeout";
                return CallError::Failed(Error::new(Code::TimedOut, message).with_hint(hint));
            }
        }
    }

    fn timeout(&self, seat: &Seat) -> Duration {
        match &*self.extended() {
            Some((extended, timeout)) if extended == seat => *timeout,
            _ => self.first,
        }
    }

    fn extend(&self, seat: &Seat, missed: Duration) {
        let timeout = self.timeout(seat).max(missed.saturating_mul(2));
        *self.extended() = Some((seat.clone(), timeout));
    }

    fn extended(&self) -> MutexGuard<'_, Option<(Seat, Duration)>> {
        self.extended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::NodeId;

    #[test]
    fn concurrent_calls_double_the_deadline_once_and_a_restart_resets_it() {
        let seat = |incarnation| Seat {
            node: NodeId(1),
            incarnation,
            endpoint: String::new(),
        };
        let deadlines = Deadlines::new(Duration::from_secs(10), true);
        for missed in [10, 10, 20, 10] {
            deadlines.extend(&seat(1), Duration::from_secs(missed));
        }
        assert_eq!(deadlines.timeout(&seat(1)).as_secs(), 40);
        assert_eq!(deadlines.timeout(&seat(2)).as_secs(), 10);
    }
}
