//! A table's lag over the last day, in bounded memory.

use std::collections::VecDeque;

use tidegate_server::extension::LagSample;

/// Every sample is kept for this long.
const RECENT_MS: i64 = 10 * 60_000;
/// Older samples are reduced to the maximum of each such period.
const PERIOD_MS: i64 = 5 * 60_000;
/// Of a run of periods with the same lag, one is kept in this time.
const RUN_MS: i64 = 3_600_000;
const KEPT_MS: i64 = 24 * 3_600_000;

#[derive(Debug, Default)]
pub(super) struct Samples {
    older: VecDeque<LagSample>,
    recent: VecDeque<LagSample>,
}

impl Samples {
    pub(super) fn push(&mut self, sample: LagSample) {
        let now = sample.time_ms;
        // The clock may have been set back.
        self.older
            .retain(|old| (now - KEPT_MS..now).contains(&old.time_ms));
        self.recent.retain(|old| old.time_ms < now);
        self.recent.push_back(sample);
        let expired = self
            .recent
            .partition_point(|old| old.time_ms < now - RECENT_MS);
        for old in self.recent.drain(..expired) {
            match self.older.back_mut() {
                Some(period) if old.time_ms - period.time_ms < PERIOD_MS => {
                    period.lag_events = period.lag_events.max(old.lag_events);
                    if old.lag_seconds > period.lag_seconds {
                        period.lag_seconds = old.lag_seconds;
                    }
                }
                _ => {
                    thin(&mut self.older);
                    self.older.push_back(old);
                }
            }
        }
    }

    /// Oldest first.
    pub(super) fn to_vec(&self) -> Vec<LagSample> {
        self.older.iter().chain(&self.recent).copied().collect()
    }
}

/// Removes the period before the last if both its neighbours have the same lag, so that an idle table takes little memory.
fn thin(periods: &mut VecDeque<LagSample>) {
    let lag = |own: &LagSample| (own.lag_events, own.lag_seconds);
    let mut latest = periods.iter().rev();
    if let (Some(last), Some(middle), Some(first)) = (latest.next(), latest.next(), latest.next())
        && [lag(first), lag(last)] == [lag(middle); 2]
        && last.time_ms - first.time_ms <= RUN_MS
    {
        periods.remove(periods.len() - 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_kept_in_few_samples_with_its_peaks() {
        let mut samples = Samples::default();
        for minute in 0..2 * 24 * 60 {
            samples.push(LagSample {
                time_ms: minute * 60_000,
                lag_seconds: None,
                lag_events: Some(if minute % 1_000 == 3 { 7 } else { 0 }),
            });
        }
        let kept = samples.to_vec();
        assert!((24..48).contains(&kept.len()), "{}", kept.len());
        assert!(kept.is_sorted_by_key(|sample| sample.time_ms));
        let peaks = kept.iter().filter(|sample| sample.lag_events == Some(7));
        assert_eq!(
            Vec::from_iter(peaks.map(|own| own.time_ms)),
            [2_000 * 60_000]
        );
    }
}
