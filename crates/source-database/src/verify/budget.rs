//! A token bucket for the time that verification spends in the database.

use std::time::Duration;

/// The time that may be spent without a pause, so that a small database is verified at once.
pub(super) const BURST: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    fraction: f64,
    /// When the bucket will be full again, on the monotonic clock.
    full_at: Duration,
}

impl Budget {
    pub(super) fn new(fraction: f64) -> Self {
        Self {
            fraction,
            full_at: Duration::ZERO,
        }
    }

    pub(super) fn charge(&mut self, started: Duration, ended: Duration) {
        let spent = ended.saturating_sub(started);
        self.full_at = self.full_at.max(started) + spent.div_f64(self.fraction);
    }

    /// How long to wait before the next query.
    pub(super) fn pause(self, now: Duration) -> Duration {
        self.full_at
            .saturating_sub(now + BURST.div_f64(self.fraction))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queries_in_an_hour(fraction: f64) -> u32 {
        let mut budget = Budget::new(fraction);
        // A day without queries must not be saved up.
        let mut now = Duration::from_secs(86_400);
        let end = now + Duration::from_secs(3_600);
        let mut queries = 0;
        while now < end {
            let started = now;
            now += Duration::from_secs(1);
            budget.charge(started, now);
            now += budget.pause(now);
            queries += 1;
        }
        queries
    }

    #[test]
    fn queries_take_their_fraction_of_the_time_and_one_burst() {
        assert_eq!(queries_in_an_hour(0.01), 36 + 3);
        assert_eq!(queries_in_an_hour(1.0), 3_600);
    }
}
