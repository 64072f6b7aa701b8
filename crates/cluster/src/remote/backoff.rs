//! The workers that one job leaves out for a while. Pure.

use std::collections::BTreeMap;

use crate::placement::Seat;

/// Workers with the time until which they are left out. That time doubles whenever a worker is added again.
#[derive(Debug)]
pub(super) struct Backoff {
    first_ms: u64,
    workers: BTreeMap<Seat, Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    duration_ms: u64,
    until_ms: u64,
}

impl Backoff {
    pub(super) fn new(first_ms: u64) -> Self {
        Self {
            first_ms,
            workers: BTreeMap::new(),
        }
    }

    /// Leaves a worker out. Returns false if it is left out already.
    pub(super) fn add(&mut self, seat: &Seat, now_ms: u64) -> bool {
        if self.contains(seat, now_ms) {
            return false;
        }
        // There is no upper bound, so that a worker that always fails cannot keep a long phase from finishing.
        let earlier = self.workers.get(seat);
        let duration_ms =
            earlier.map_or(self.first_ms, |period| period.duration_ms.saturating_mul(2));
        let period = Period {
            duration_ms,
            until_ms: now_ms.saturating_add(duration_ms),
        };
        self.workers.insert(seat.clone(), period);
        true
    }

    pub(super) fn contains(&self, seat: &Seat, now_ms: u64) -> bool {
        let period = self.workers.get(seat);
        period.is_some_and(|period| now_ms < period.until_ms)
    }

    /// The workers that were left out, and whose time is over.
    pub(super) fn returned(&self, now_ms: u64) -> Vec<Seat> {
        let seats = self.workers.keys();
        seats
            .filter(|seat| !self.contains(seat, now_ms))
            .cloned()
            .collect()
    }

    /// Forgets all other workers.
    pub(super) fn retain(&mut self, keeps: impl Fn(&Seat) -> bool) {
        self.workers.retain(|seat, _| keeps(seat));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::NodeId;

    #[test]
    fn a_worker_returns_later_each_time_until_it_is_forgotten() {
        let seat = Seat {
            node: NodeId(1),
            incarnation: 1,
            endpoint: String::new(),
        };
        let mut backoff = Backoff::new(10);
        assert!(backoff.add(&seat, 0));
        assert!(!backoff.add(&seat, 9));
        assert!(backoff.add(&seat, 10));
        assert!(backoff.contains(&seat, 29) && !backoff.contains(&seat, 30));
        backoff.retain(|_| false);
        assert!(backoff.add(&seat, 30));
        assert!(!backoff.contains(&seat, 40));
    }
}
