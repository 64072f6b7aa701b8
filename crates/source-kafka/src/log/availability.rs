//! A topic that cannot be read stops only its own tables, and they continue when it can.

use std::collections::BTreeMap;

use tidegate_change::Result;
use tidegate_stream::host::backoff;
use tidegate_stream::run::{Event, Failure};

use super::driver::Driver;
use super::{Batch, Partition, positions};
use crate::progress::{HasLog, HasLogTable};

impl Driver<'_> {
    /// Reads the log's extent. Returns false if a topic has become available, which needs a new reader.
    pub(super) async fn probe(&mut self) -> Result<bool> {
        let extent = self.session.options.stop.guard(self.log.probe()).await?;
        let before = std::mem::replace(&mut self.extent, extent).unavailable;
        for (topic, failure) in &self.extent.unavailable {
            if !before.contains_key(topic) {
                self.session.notify(Event::Failed(failure));
            }
        }
        Ok(before
            .keys()
            .all(|topic| self.extent.unavailable.contains_key(topic)))
    }

    /// Gives an unavailable topic ranges that contradict no position, so that its tables can still be rewound.
    pub(super) fn assume_ranges(&mut self) {
        for topic in self.extent.unavailable.keys() {
            let known = self.session.checkpoint.log().topics.get(topic);
            for (number, progress) in known.into_iter().flat_map(|own| &own.partitions) {
                let partition = Partition {
                    topic: topic.clone(),
                    number: *number,
                };
                let stored = positions::all_offsets(self.session, &partition).into_iter();
                let ends = stored.map(|(_, offset)| offset).chain(progress.end);
                self.extent
                    .ranges
                    .insert(partition, 0..ends.fold(progress.next, i64::max));
            }
        }
    }

    pub(super) fn note_failures(&mut self, batch: &Batch) {
        let ranges = &self.extent.ranges;
        let is_unread = |partition: &Partition, offset: i64| {
            ranges
                .get(partition)
                .is_some_and(|range| offset < range.end)
                && batch
                    .partitions
                    .get(partition)
                    .is_none_or(|read| read.next == offset)
        };
        self.held
            .retain(|partition, (offset, _)| is_unread(partition, *offset));
        self.inherited
            .retain(|partition, offset| is_unread(partition, *offset));
        for (partition, read) in &batch.partitions {
            let Some(failure) = &read.failure else {
                continue;
            };
            let held = (read.next, failure.clone());
            self.held.insert(partition.clone(), held);
            self.inherited.retain(|own, _| own.topic != partition.topic);
            if self.reopening.1.is_none() {
                let failures = self.reopening.0.saturating_add(1);
                let at = self.session.host.elapsed() + backoff(failures);
                self.reopening = (failures, Some(at));
                self.session.notify(Event::Failed(failure));
            }
        }
        if self.held.is_empty() {
            self.reopening.0 = 0;
        }
    }

    /// Takes over the errors of an earlier run, each until its topics have been read.
    pub(super) fn inherit_failures(&mut self) {
        self.earlier = self
            .session
            .saved_error()
            .filter(|_| !self.session.options.once);
        for partition in self.extent.ranges.keys().filter(|_| self.earlier.is_some()) {
            self.inherited
                .insert(partition.clone(), self.next(partition));
        }
        // Any other error leaves its table behind.
        for (table, progress) in &self.session.checkpoint.tables {
            if let Some(failure) = progress
                .error
                .clone()
                .filter(|_| progress.log().behind.is_empty())
            {
                self.stopped.insert(table.clone(), failure);
            }
        }
    }

    /// Shows each topic's error on its tables. Returns an error for which no table is known.
    pub(super) fn stop_tables(&mut self) -> Option<Failure> {
        let held = self
            .held
            .iter()
            .map(|(partition, (_, own))| (&partition.topic, own));
        let failures: BTreeMap<_, _> = held.chain(&self.extent.unavailable).collect();
        let (mut stopped, mut unassigned) = (BTreeMap::new(), None);
        for (topic, failure) in failures {
            let tables = self.tables_of(topic);
            if tables.is_empty() {
                unassigned.get_or_insert_with(|| failure.clone());
            }
            for table in tables {
                let message = format!("table {table}: {}", failure.message);
                stopped.insert(
                    table,
                    Failure {
                        message,
                        ..failure.clone()
                    },
                );
            }
        }
        // Before the first read, an earlier run's error may still apply.
        if self.has_read {
            for (table, failure) in std::mem::take(&mut self.stopped) {
                if let Some(progress) = self.session.checkpoint.tables.get_mut(&table) {
                    progress.error.take_if(|own| *own == failure);
                }
            }
        }
        for (table, failure) in stopped {
            let error = &mut self.session.progress(&table).error;
            if error.is_none() {
                *error = Some(failure.clone());
                self.stopped.insert(table, failure);
            }
        }
        unassigned.or_else(|| self.earlier.clone().filter(|_| !self.inherited.is_empty()))
    }
}
