//! How far tables are behind the log.

use std::collections::BTreeMap;

use tidegate_stream::checkpoint::{Checkpoint, Lag};

use super::driver::Driver;
use super::{Batch, Extent, Offsets, Partition};
use crate::progress::{HasLog, HasLogTable, LogProgress};

impl Driver<'_> {
    /// Notes the time up to which each partition has been read.
    pub(super) fn note_times(&mut self, batch: &Batch) {
        let now = self.session.host.now_ms();
        for (partition, read) in &batch.partitions {
            let range = self.extent.ranges.get(partition);
            let is_current = range.is_some_and(|range| read.next >= range.end);
            let time = is_current.then_some(now).or(read.last_ms);
            if let Some(time) = time.max(self.read_ms.get(partition).copied()) {
                self.read_ms.insert(partition.clone(), time);
            }
        }
        for (topic, retention_ms) in self.extent.delete_retention_ms.clone() {
            let partitions = self.extent.partitions(&topic);
            let times = partitions.map(|(partition, _)| self.read_ms.get(partition).copied());
            let Some(time) = times.min().flatten() else {
                continue;
            };
            // In coarse steps, so that an idle pipeline rarely saves its checkpoint.
            let current_ms = &mut self.topic_mut(&topic).current_ms;
            if current_ms.is_none_or(|known| time - known > retention_ms / 10) {
                *current_ms = Some(time);
            }
        }
    }
}

/// The offsets below which every table has committed its records.
pub(super) fn committed(checkpoint: &Checkpoint, extent: &Extent) -> Offsets {
    let lowest = |partition: &Partition| {
        let topic = checkpoint.log().topics.get(&partition.topic)?;
        let name = partition.to_string();
        let behind = checkpoint
            .tables
            .values()
            .filter_map(|table| table.log().behind.get(&name).copied());
        Some((
            partition.clone(),
            behind.fold(topic.partitions.get(&partition.number)?.next, i64::min),
        ))
    };
    extent.ranges.keys().filter_map(lowest).collect()
}

/// Sets each table's lag. `read_ms` is the time up to which each partition has been read.
pub(crate) fn measure(
    checkpoint: &mut Checkpoint,
    extent: &Extent,
    read_ms: &BTreeMap<Partition, i64>,
) {
    for (name, topic) in &mut checkpoint.log_mut().topics {
        for (partition, range) in extent.partitions(name) {
            if let Some(progress) = topic.partitions.get_mut(&partition.number) {
                progress.end = (range.end > progress.next).then_some(range.end);
            }
        }
    }
    let LogProgress { topics, .. } = checkpoint.by_source.get();
    for table in checkpoint.tables.values_mut() {
        let mut since_ms = table
            .lag
            .since_ms
            .filter(|_| !table.log().behind.is_empty());
        let mut pending = 0;
        for (name, topic) in topics
            .iter()
            .filter(|(_, topic)| !topic.sources.is_disjoint(&table.sources))
        {
            for (number, progress) in &topic.partitions {
                let partition = Partition {
                    topic: name.clone(),
                    number: *number,
                };
                let next = *table
                    .log()
                    .behind
                    .get(&partition.to_string())
                    .unwrap_or(&progress.next);
                let end = extent
                    .ranges
                    .get(&partition)
                    .map_or(progress.next, |range| range.end);
                if end > next {
                    pending += end.abs_diff(next);
                    since_ms = since_ms
                        .into_iter()
                        .chain(read_ms.get(&partition).copied())
                        .min();
                }
            }
        }
        table.lag = Lag {
            pending,
            events: Some(pending),
            since_ms,
        };
    }
}
