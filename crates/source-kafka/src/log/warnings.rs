//! Reports what may make a table differ from its source, where offsets cannot prove it either way.

use std::collections::BTreeSet;
use std::ops::Range;

use tidegate_change::{Code, Error, Result, Warning, WarningCode};
use tidegate_stream::run::Failure;

use super::driver::Driver;
use super::{Partition, PartitionBatch, positions};
use crate::progress::{HasLog, HasLogTable};

impl Driver<'_> {
    pub(super) async fn store_warnings(&mut self) -> Result<()> {
        for (table, cause) in std::mem::take(&mut self.reordered) {
            if self.session.stored(&table).is_none() {
                continue;
            }
            let (_, spec) = self.session.host.sink.latest(&table).await?;
            let first = spec.sequence_by.as_ref().and_then(|by| by.names().first());
            if first.is_some_and(|name| name == "_source_offset") {
                let message = format!(
                    "{cause}, so `_source_offset` no longer orders a key's changes and new ones may be ignored as late"
                );
                let warning = Warning::new(WarningCode::OffsetOrder, message)
                    .with_remedy("load a new table that is sequenced by a column of the events");
                self.damages.push((table, warning));
            }
        }
        for (table, warning) in std::mem::take(&mut self.damages) {
            Box::pin(self.stop_or_warn(&table, warning)).await?;
        }
        for (topic, place) in std::mem::take(&mut self.waiting) {
            self.session.warn_of_waiting(&topic, &place).await?;
        }
        for (table, warning) in std::mem::take(&mut self.warnings) {
            self.session.warn(table.as_deref(), warning).await?;
        }
        Ok(())
    }

    /// Warns once about each topic that is gone, and each name that selects none. Returns false if one has just gone.
    pub(super) fn check_topics(&mut self) -> bool {
        let (source, present) = (self.log.name(), self.extent.topics());
        let mut gone = Vec::new();
        for (name, topic) in &mut self.session.checkpoint.log_mut().topics {
            let is_gone = !present.contains(name) && !self.extent.unavailable.contains_key(name);
            if !std::mem::replace(&mut topic.is_gone, is_gone) && is_gone {
                gone.push(name.clone());
            }
        }
        for topic in &gone {
            let message = match self.log.selects(topic) {
                true => format!(
                    "{source} topic {topic} was deleted, with any records that had not been read; snapshot the source table again if it is still in use"
                ),
                false => format!(
                    "{source} topic {topic} is no longer selected, so the table does not follow it; select it again, or remove the table's entry"
                ),
            };
            for table in self.tables_of(topic) {
                let warning = Warning::new(WarningCode::TopicMissing, message.as_str());
                self.warnings.push((Some(table), warning));
            }
        }
        let missing = self.extent.missing.clone();
        let known = std::mem::replace(
            &mut self.session.checkpoint.log_mut().missing_topics,
            missing,
        );
        for name in self.extent.missing.difference(&known) {
            let message = format!(
                "no {source} topic matches {name}; check its spelling and the Describe permission"
            );
            let warning = Warning::new(WarningCode::TopicMissing, message);
            self.warnings.push((None, warning));
        }
        gone.is_empty()
    }

    pub(super) fn warn_of_offset_order(&mut self, topic: &str, cause: &str) {
        for table in self.tables_of(topic) {
            self.reordered
                .push((table, format!("topic {topic}: {cause}")));
        }
    }

    /// For a gap in a topic that has no known source table to fail.
    pub(super) fn warn_of_gap(&mut self, partition: &Partition, lost: Range<i64>) {
        let message = format!(
            "topic {} lost records to retention before they were read; snapshot its source tables again",
            partition.topic
        );
        let place = format!("{partition} offsets {} to {}", lost.start, lost.end - 1);
        let warning = Warning::new(WarningCode::IncompleteHistory, message).at(place);
        self.warnings.push((None, warning));
    }

    /// For a table's first batch.
    pub(super) fn partial_histories(&self, table: &str, remedy: &str) -> Vec<Warning> {
        let topics = self.session.checkpoint.log().topics.iter();
        let partial = topics
            .filter(|(name, topic)| topic.is_partial && !self.sources_of(table, name).is_empty());
        let warning = |name: &String| {
            let message = format!(
                "topic {name} had lost its first records before the pipeline started, so older rows may be missing"
            );
            Warning::new(WarningCode::IncompleteHistory, message).with_remedy(remedy)
        };
        partial.map(|(name, _)| warning(name)).collect()
    }

    /// Compaction removes a row's delete only after keeping it for a time. A table can have missed one only if it
    /// has been behind for longer, and then meets an offset without a record.
    ///
    /// `behind` names the tables that are catching up; without it, the batch is for all others.
    pub(super) fn warn_of_compaction(
        &mut self,
        partition: &Partition,
        read: &PartitionBatch,
        behind: Option<&BTreeSet<String>>,
    ) {
        let topic = &partition.topic;
        let retention_ms = self.extent.delete_retention_ms.get(topic).copied();
        let Some((hole, retention_ms)) = read.hole.zip(retention_ms) else {
            return;
        };
        let (now, topic_ms) = (self.session.host.now_ms(), self.topic_mut(topic).current_ms);
        let is_late = |current_ms: Option<i64>| current_ms.is_none_or(|ms| now - ms > retention_ms);
        if behind.is_none() && !is_late(topic_ms) {
            return;
        }
        for table in self.tables_of(topic) {
            let progress = self.session.progress(&table);
            let from = progress.log().behind.get(&partition.to_string());
            let accepted_end = progress.log().accepted_ends.get(&partition.to_string());
            if accepted_end.is_some_and(|end| hole < *end) {
                continue;
            }
            let is_exposed = match behind {
                None => from.is_none(),
                Some(tables) => {
                    tables.contains(&table)
                        && is_late(progress.log().current_ms)
                        && from.is_some_and(|from| *from <= hole)
                }
            };
            // Only a table that has rows from before the hole can keep one too many.
            let is_before = |source: &String| {
                let own = positions::offset(self.session, &table, partition, source);
                own.is_some_and(|own| own <= hole)
            };
            if is_exposed && self.sources_of(&table, topic).iter().any(is_before) {
                let message = format!(
                    "the table was behind topic {topic} for longer than its delete.retention.ms, so compaction may have removed deletes"
                );
                let warning = Warning::new(WarningCode::CompactedDeletes, message).with_remedy(
"raise that setting, and drop the table to load it again, which discards its history and the rows that the topic no longer has");
                let warning = warning.at(format!("{partition} offset {hole}"));
                if self.extent.assumed_compacted.contains(topic) {
                    self.warnings.push((Some(table), warning));
                } else {
                    self.damages.push((table, warning));
                }
            }
        }
    }

    pub(super) fn warn_of_unrouted(
        &mut self,
        partition: &Partition,
        offset: i64,
        problem: Option<String>,
        is_new: bool,
    ) {
        let format = self.session.spec.format;
        if is_new {
            let message = format!(
                "topic {} has only records that are not {format} events, so none is applied; {UNROUTED_HINT}",
                partition.topic
            );
            let warning = Warning::new(WarningCode::UnroutedRecords, message);
            let warning = warning.at(format!("{partition} offset {offset}"));
            self.warnings.push((None, warning));
        }
        let problem =
            problem.unwrap_or_else(|| format!("expected a {format} event that names its table"));
        let message = format!("{partition} offset {offset}: {problem}");
        let error = Error::new(Code::InvalidRecord, message).with_hint(UNROUTED_HINT);
        let known = self.unrouted.entry(partition.clone());
        known.or_insert_with(|| Failure::from(&error));
    }

    /// Fails a single run in which records found no table, unless invalid records are tolerated by default.
    pub(super) fn unrouted_failure(&self) -> Option<Failure> {
        if !self.session.options.once || !self.session.spec.fails_on_invalid() {
            return None;
        }
        let is_waiting = |partition: &Partition| {
            let progress = self.progress(partition);
            progress.is_some_and(|progress| progress.unrouted.is_some())
        };
        let found = self.unrouted.iter().find(|(p, _)| is_waiting(p));
        found.map(|(_, failure)| failure.clone())
    }
}

const UNROUTED_HINT: &str = "check source.format and the schema registry, or exclude the topic";
