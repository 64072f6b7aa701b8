//! A counter for each table location and label, which forgets dropped tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

/// A worker cannot tell a dropped table from an idle one. It keeps the series of a table that is loaded daily.
const IDLE_MS_MAX: i64 = 2 * 86_400_000;

type Labels = [(&'static str, String); 2];

#[derive(Debug)]
pub(super) struct TableCosts {
    pub(super) family: Family<Labels, Counter>,
    label: &'static str,
    /// A family cannot list its series. Each has the time of the first scrape after its last increase.
    series: Mutex<BTreeMap<Labels, Option<i64>>>,
}

impl TableCosts {
    pub(super) fn by(label: &'static str) -> Self {
        Self {
            family: Family::default(),
            label,
            series: Mutex::default(),
        }
    }

    pub(super) fn add(&self, location: &str, value: &str, amount: u64) {
        let labels = [
            ("location", location.to_owned()),
            (self.label, value.to_owned()),
        ];
        let mut series = self.series.lock().unwrap_or_else(PoisonError::into_inner);
        self.family.get_or_create(&labels).inc_by(amount);
        series.insert(labels, None);
    }

    /// Keeps the series of these locations or, if they are unknown, those that have increased recently.
    pub(super) fn retain(&self, locations: Option<&BTreeSet<&str>>, now_ms: i64) {
        let mut series = self.series.lock().unwrap_or_else(PoisonError::into_inner);
        series.retain(|labels, idle_since_ms| {
            let is_kept = match locations {
                Some(locations) => locations.contains(labels[0].1.as_str()),
                None => now_ms - *idle_since_ms.get_or_insert(now_ms) < IDLE_MS_MAX,
            };
            if !is_kept {
                self.family.remove(labels);
            }
            is_kept
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_forgets_only_idle_tables() {
        let costs = TableCosts::by("kind");
        costs.add("idle", "data", 1);
        for now_ms in [0, IDLE_MS_MAX] {
            costs.add("busy", "data", 1);
            costs.retain(None, now_ms);
        }
        for (location, expected) in [("idle", 0_u64), ("busy", 2)] {
            let labels = [
                ("location", location.to_owned()),
                ("kind", "data".to_owned()),
            ];
            assert_eq!(costs.family.get_or_create(&labels).get(), expected);
        }
    }
}
