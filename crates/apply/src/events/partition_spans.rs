//! Estimates how many Delta partitions a batch scatters over its keys, and how many tasks should therefore write it. Pure.
//!
//! Tasks divide the keys. With random keys, each task writes a file to each partition, so 16 tasks and 365 days give 5,840
//! files. With keys that ascend with the day, only the days at the ends of a task are divided. The span of the keys in each
//! partition tells the two apart. It is kept for the partitions with the least hashes, which are a uniform sample.

use std::collections::BTreeMap;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take_arrays;
use serde::{Deserialize, Serialize};
use tidegate_change::spec::TableLayout;
use tidegate_change::{Error, Result};
use tidegate_merge::key_rows;
use xxhash_rust::xxh3::xxh3_64;

use super::event_part::EventPart;
use super::ranges::key::Key;

/// The partitions in a sample. The estimate of their total is then within about a tenth.
const SPANS_MAX: usize = 128;
/// Keys are truncated to this many bytes, which keeps messages small.
const KEY_BYTES_MAX: usize = 96;
/// One event in this many is sampled, but at least so many of each part.
const INTERVAL_MAX: usize = 16;
const SAMPLES_MIN: usize = 1024;
/// The size in memory of the events that a task should write to a partition. They take about 1 MiB in a file.
const PARTITION_BYTES: u64 = 4 << 20;
/// Events that are worth a task however many files it writes.
const TASK_BYTES: u64 = 1 << 30;

/// The least and the greatest sampled key of some partitions, by the hash of their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionSpans(BTreeMap<u64, (Key, Key)>);

impl PartitionSpans {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Samples some events of a table with these partition columns.
    ///
    /// # Errors
    /// `INTERNAL` for a column without an order.
    pub(crate) fn add(
        &mut self,
        part: &EventPart,
        layout: &TableLayout,
        partition_by: &[String],
    ) -> Result<()> {
        if partition_by.is_empty() {
            return Ok(());
        }
        let keys = layout.key_columns().zip(part.keys.iter().map(Some));
        let payload = part.payload.iter().map(|column| column.values.as_ref());
        let columns: Vec<ArrayRef> = keys
            .chain(layout.payload_columns().zip(payload))
            .filter(|(column, _)| partition_by.contains(&column.name))
            .filter_map(|(_, values)| values.cloned())
            .collect();
        if columns.is_empty() {
            return Ok(());
        }

        let interval = (part.len() / SAMPLES_MIN).clamp(1, INTERVAL_MAX);
        // The offset varies, so that partitions which repeat with the interval are all seen.
        let jittered = |start: usize| start + xxh3_64(&start.to_le_bytes()) as usize % interval;
        let events = (0..part.len()).step_by(interval).map(jittered);
        let events = events.filter(|event| *event < part.len());
        let events = UInt32Array::from_iter_values(events.map(|event| event as u32));
        let sample = |columns: &[ArrayRef]| {
            let taken = take_arrays(columns, &events, None)
                .map_err(|e| Error::internal("failed to sample partitions").with_source(e))?;
            key_rows(&taken)
        };
        for (partition, key) in sample(&columns)?.iter().zip(&sample(&part.keys)?) {
            let key = &key.data()[..key.data().len().min(KEY_BYTES_MAX)];
            self.extend(xxh3_64(partition.data()), key, key);
        }
        Ok(())
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (hash, (first, last)) in &other.0 {
            self.extend(*hash, first, last);
        }
    }

    fn extend(&mut self, hash: u64, first: &[u8], last: &[u8]) {
        if let Some(span) = self.0.get_mut(&hash) {
            if *first < *span.0 {
                span.0 = first.into();
            }
            if *last > *span.1 {
                span.1 = last.into();
            }
        } else if self.0.len() < SPANS_MAX || self.0.keys().next_back() > Some(&hash) {
            self.0.insert(hash, (first.into(), last.into()));
            if self.0.len() > SPANS_MAX {
                self.0.pop_last();
            }
        }
    }

    /// The most partitions that one bound between two tasks divides, in addition to the one that any bound may divide.
    pub(crate) fn scattered(&self) -> u64 {
        let spans = || self.0.values();
        let divided_after = |bound: &Key| {
            let divided = spans().filter(|(first, last)| first <= bound && bound < last);
            divided.count() as u64
        };
        let most = spans().map(|(first, _)| divided_after(first)).max();
        let sampled = most.unwrap_or_default().saturating_sub(1);
        match self.0.keys().next_back() {
            Some(greatest) if self.0.len() == SPANS_MAX => {
                let all = u128::from(sampled) * u128::from(u64::MAX) / u128::from(*greatest);
                u64::try_from(all).unwrap_or(u64::MAX)
            }
            _ => sampled,
        }
    }
}

/// The most tasks for events of this size that are scattered over so many partitions, if `slots` tasks can run at once.
pub(crate) fn tasks_max(bytes: u64, scattered_partitions: u64, slots: usize) -> usize {
    let task_bytes = scattered_partitions.saturating_mul(PARTITION_BYTES);
    let Some(filling) = bytes.checked_div(task_bytes) else {
        return usize::MAX;
    };
    let large = (bytes / TASK_BYTES).min(slots as u64);
    usize::try_from(filling.max(large).max(1)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples the keys below 100,000 in two halves, as two read tasks would.
    fn scattered(partition_of: impl Fn(u64) -> u64) -> u64 {
        let mut halves = [PartitionSpans::default(), PartitionSpans::default()];
        for key in 0..100_000_u64 {
            let hash = xxh3_64(&partition_of(key).to_le_bytes());
            let bytes = key.to_be_bytes();
            halves[usize::from(key >= 50_000)].extend(hash, &bytes, &bytes);
        }
        let [mut all, second] = halves;
        all.merge(&second);
        all.scattered()
    }

    #[test]
    fn only_partitions_that_span_the_keys_are_scattered() {
        assert_eq!(scattered(|_| 7), 0);
        assert_eq!(scattered(|key| key / 50), 0);
        assert_eq!(scattered(|key| key % 30), 29);
        for count in [365, 10_000] {
            let estimate = scattered(|key| key % count);
            assert!(estimate.abs_diff(count) < count / 4, "{estimate}");
        }
    }

    #[test]
    fn small_partitions_get_one_task_and_large_loads_get_all_slots() {
        assert_eq!(tasks_max(500 << 20, 0, 8), usize::MAX);
        assert_eq!(tasks_max(500 << 20, 365, 8), 1);
        assert_eq!(tasks_max(500 << 20, 30, 8), 4);
        assert_eq!(tasks_max(5 << 30, 365, 8), 5);
        assert_eq!(tasks_max(25 << 30, 365, 8), 17);
        assert_eq!(tasks_max(25 << 30, 10_000, 8), 8);
    }
}
