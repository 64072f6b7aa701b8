//! Reads records again for tables that are behind.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_change::{Code, Result};

use super::driver::Driver;
use super::{Assignments, Batch, Offsets};
use crate::progress::HasLogTable;

impl Driver<'_> {
    /// The tables that are behind and may be retried now.
    pub(super) fn due(&self) -> BTreeSet<String> {
        let tables = self.session.checkpoint.tables.iter();
        let due = tables.filter(|(table, progress)| {
            !progress.log().behind.is_empty() && self.session.stops().is_due(table)
        });
        due.map(|(table, _)| table.clone()).collect()
    }

    /// Serves the tables that are behind: for one trigger interval or, in a single run, until they are done.
    pub(super) async fn catch_up(&mut self) -> Result<()> {
        let deadline = self.session.host.elapsed() + self.session.interval();
        while !self.due().is_empty() && !self.is_reader_stale {
            Box::pin(self.catch_up_batch()).await?;
            self.publish().await?;
            if !self.session.options.once && self.session.host.elapsed() >= deadline {
                break;
            }
        }
        Ok(())
    }

    async fn catch_up_batch(&mut self) -> Result<()> {
        self.refresh_for_catch_up().await?;
        let (mut tables, mut starts) = (BTreeSet::new(), Offsets::new());
        for table in self.due() {
            let missed = match self.missed(&table) {
                Ok(missed) => missed,
                Err(error) => {
                    self.session.stops_mut().fail(&table, &error);
                    continue;
                }
            };
            let named = missed.iter().map(|(p, from)| (p.to_string(), *from));
            self.session.progress(&table).log_mut().behind = named.collect();
            if missed.is_empty() {
                self.session.stops_mut().succeed(&table);
                continue;
            }
            for (partition, from) in missed {
                let start = starts.entry(partition).or_insert(from);
                *start = from.min(*start);
            }
            tables.insert(table);
        }
        if tables.is_empty() {
            return Ok(());
        }
        let mut assignments = Assignments::new();
        for (partition, from) in starts {
            let assignment = self.assignment(&partition, from, self.next(&partition));
            assignments.insert(partition, assignment);
        }
        let mut reader = self.log.reader()?;
        reader.assign(assignments)?;
        let (_, batch) = self.session.options.stop.guard(reader.read(None)).await?;
        let planned = self.behind(&tables);
        self.refresh_for_catch_up().await?;
        // A table that was restored meanwhile needs other records.
        if planned == self.behind(&tables) && !self.is_reader_stale {
            let committed = self.commit_missed(&batch, &tables).await?;
            committed
                .iter()
                .for_each(|table| self.advance(table, &batch));
        }
        Ok(())
    }

    async fn refresh_for_catch_up(&mut self) -> Result<()> {
        let is_valid = self.refresh().await?;
        self.is_reader_stale |= !is_valid;
        Ok(())
    }

    fn behind(&mut self, tables: &BTreeSet<String>) -> Vec<BTreeMap<String, i64>> {
        let behind = |table: &String| self.session.progress(table).log().behind.clone();
        tables.iter().map(behind).collect()
    }

    /// Where a table must be read from. Its own positions count, because they may be newer than the checkpoint.
    fn missed(&mut self, table: &str) -> Result<Offsets> {
        let progress = self.session.progress(table);
        let (mut behind, reset) = (
            progress.log().behind.clone(),
            progress.log().resets.clone().pop_first(),
        );
        if let Some((partition, message)) = reset {
            return Err(self.needs_seek(Code::SourceReset, message, table, &partition));
        }
        for (topic, failure) in &self.extent.unavailable {
            if behind
                .keys()
                .any(|name| name.rsplit_once('/').is_some_and(|(own, _)| own == topic))
            {
                return Err(failure.into());
            }
        }
        let (source, mut missed) = (self.log.name(), Offsets::new());
        for (partition, range) in &self.extent.ranges {
            let name = partition.to_string();
            let from = behind.remove(&name).and_then(|from| {
                // A topic with only schema changes.
                if self.sources_of(table, &partition.topic).is_empty() {
                    return Some(from.max(range.start)).filter(|from| *from < self.next(partition));
                }
                self.first_needed(table, partition, |own| from.max(own.unwrap_or(0)))
            });
            let Some(from) = from else { continue };
            if from < range.start {
                let last = range.start - 1;
                let message = format!(
                    "{source} partition {partition}: offsets {from} to {last} were lost to retention before they were applied"
                );
                return Err(self.needs_seek(Code::Expired, message, table, &name));
            }
            missed.insert(partition.clone(), from);
        }
        match behind.pop_first() {
            None => Ok(missed),
            Some((partition, _)) => {
                let message = format!(
                    "{source} partition {partition} has unapplied records, but was deleted or is no longer selected"
                );
                Err(self.needs_seek(Code::Expired, message, table, &partition))
            }
        }
    }

    /// Moves a table past a batch that it has committed, or that held nothing for it.
    fn advance(&mut self, table: &str, batch: &Batch) {
        let mut failure = None;
        for (partition, read) in &batch.partitions {
            let (name, end) = (partition.to_string(), self.next(partition));
            let behind = &mut self.session.progress(table).log_mut().behind;
            if let Some(from) = behind.remove(&name).filter(|_| read.next < end) {
                behind.insert(name, from.max(read.next));
                failure = failure.or(read.failure.as_ref());
            }
        }
        match failure {
            Some(failure) => self.session.stops_mut().fail(table, &failure.into()),
            None => self.session.stops_mut().succeed(table),
        }
    }
}
