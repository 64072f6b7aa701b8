//! Checks that stored offsets still describe the log. A gap or a reset stops only the tables that it affects.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidegate_change::{Code, Error, Result, StopRemedy};
use tidegate_decode::routing::altered_table;

use super::driver::Driver;
use super::{Batch, Offsets, Partition, positions};
use crate::progress::{HasLog, HasLogTable, LogTableProgress, PartitionProgress, TopicProgress};
use crate::spec::Start;

impl Driver<'_> {
    /// Adds new partitions, and restarts those whose offsets were reused. Returns false if a reader is now invalid.
    pub(super) async fn register(&mut self) -> Result<bool> {
        let is_unknown = self.session.checkpoint.log().topics.is_empty();
        let is_first = is_unknown && self.session.positions("").is_empty();
        let topics = self.extent.topics();
        // A topic that was unavailable in the first run starts as it would have then.
        let is_unopened = |topic: &&String| {
            let known = self.session.checkpoint.log().topics.get(*topic);
            known.is_some_and(|own| own.is_unopened)
        };
        let opened: BTreeSet<_> = topics.iter().filter(is_unopened).cloned().collect();
        let mut starts = match is_first || !opened.is_empty() {
            true => self.resolve(self.log.start().unwrap_or_default()).await?,
            false => Offsets::new(),
        };
        starts.retain(|own, _| {
            is_first
                || (opened.contains(&own.topic)
                    && self
                        .session
                        .positions(&format!("{}/", own.topic))
                        .is_empty())
        });
        for topic in self
            .extent
            .unavailable
            .clone()
            .keys()
            .filter(|_| is_unknown)
        {
            self.topic_mut(topic).is_unopened = true;
        }
        self.assume_ranges();
        let mut is_valid = self.check_topics() && opened.is_empty();
        for topic in topics {
            let is_unknown = is_unknown || opened.contains(&topic);
            if opened.contains(&topic) {
                self.session.checkpoint.log_mut().topics.remove(&topic);
            }
            is_valid &= self.register_topic(&topic);
            let known = self.topic_mut(&topic).partitions.len();
            let partitions = self.extent.partitions(&topic);
            let partitions: Vec<_> = partitions.map(|(p, r)| (p.clone(), r.clone())).collect();
            if (1..partitions.len()).contains(&known) {
                self.warn_of_offset_order(&topic, "partitions were added, which moves keys");
            }
            for (partition, range) in partitions {
                match self.progress(&partition) {
                    None => {
                        let start = starts.get(&partition).copied();
                        self.add_partition(&partition, &range, start, is_unknown);
                    }
                    Some(progress) if progress.next > range.end => {
                        self.reset(&partition, &truncated(progress.next, &range));
                        is_valid = false;
                    }
                    Some(_) => {}
                }
            }
        }
        Ok(is_valid)
    }

    /// The offsets of all partitions at the start, the end or a time.
    pub(super) async fn resolve(&self, at: Start) -> Result<Offsets> {
        let ranges = &self.extent.ranges;
        let found = match at {
            Start::Time(ms) => {
                let partitions = ranges.keys().cloned().collect();
                self.log.offsets_at(partitions, ms).await?
            }
            Start::Earliest | Start::Latest => Offsets::new(),
        };
        let mut offsets = Offsets::new();
        for (partition, range) in ranges {
            let offset = match (at, found.get(partition)) {
                (Start::Earliest, _) => range.start,
                (_, Some(offset)) => range.end.min(*offset),
                (_, None) => range.end,
            };
            offsets.insert(partition.clone(), offset);
        }
        Ok(offsets)
    }

    /// Returns false if the topic was recreated.
    fn register_topic(&mut self, topic: &str) -> bool {
        let id = self.extent.ids.get(topic).copied();
        let now = self.session.host.now_ms();
        let Some(known) = self.session.checkpoint.log_mut().topics.get_mut(topic) else {
            let is_new = self.session.positions(&format!("{topic}/")).is_empty();
            *self.topic_mut(topic) = TopicProgress {
                id,
                spans: is_new.then(BTreeMap::new),
                current_ms: is_new.then_some(now),
                ..TopicProgress::default()
            };
            return true;
        };
        let is_same = known.id.zip(id).is_none_or(|(old, new)| old == new);
        known.id = id.or(known.id);
        if !is_same {
            known.partitions.clear();
            known.current_ms = Some(now);
            for table in self.tables_of(topic) {
                self.stop_for_recreated(&table, topic);
            }
            self.topic_mut(topic).spans = None;
        }
        is_same
    }

    /// `start` is given in the very first run. `is_unknown` tells that the checkpoint is new or was lost.
    fn add_partition(
        &mut self,
        partition: &Partition,
        range: &Range<i64>,
        start: Option<i64>,
        is_unknown: bool,
    ) {
        let wants_all = matches!(self.log.start(), None | Some(Start::Earliest));
        let stored = positions::all_offsets(self.session, partition);
        let stored = stored.into_iter().map(|(_, offset)| offset).min();
        let (start, next) = match (start, is_unknown) {
            (Some(start), _) => (start, start),
            // Tables keep their positions when the checkpoint is lost.
            (None, true) => (
                if wants_all { 0 } else { range.start },
                range.start.min(stored.unwrap_or(i64::MAX)),
            ),
            (None, false) => (0, 0),
        };
        self.topic_mut(&partition.topic).is_partial |= is_unknown && wants_all && range.start > 0;
        *self.progress_mut(partition) = PartitionProgress {
            start,
            next,
            ..PartitionProgress::default()
        };
        if !is_unknown {
            self.pass_gap(partition, range.start);
        }
    }

    /// Learns source tables from the tables' positions, which may be newer than the checkpoint.
    pub(super) fn recover_sources(&mut self) {
        let mut found: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for table in self.session.stored_names() {
            let stored = self.session.positions_of(table, "").into_iter();
            for (partition, source) in stored.filter_map(|(n, _)| positions::parse_offset_name(n)) {
                let sources = found.entry((partition.topic, table.to_owned()));
                sources.or_default().insert(source.to_owned());
            }
        }
        let present = self.extent.topics();
        for ((topic, table), mut sources) in found {
            // The unnamed position is that of invalid records, or of a source table that is named like its topic.
            if sources.remove("") && sources.is_empty() {
                sources.insert(topic.clone());
            }
            sources.retain(|source| present.contains(&topic) && altered_table(source).is_none());
            for source in sources {
                let targets = self.session.spec.targets(&source);
                if targets.iter().any(|target| target.name == table) {
                    self.session.route(&source);
                    self.topic_mut(&topic).sources.insert(source);
                }
            }
        }
    }

    /// Moves the reader's position past records that retention deleted.
    pub(super) fn pass_expired(&mut self) {
        for (partition, range) in self.extent.ranges.clone() {
            self.pass_gap(&partition, range.start);
        }
    }

    /// Leaves the partition's tables behind at the gap. Those that turn out to need it fail when they catch up.
    fn pass_gap(&mut self, partition: &Partition, earliest: i64) {
        let next = self.next(partition);
        if next >= earliest {
            return;
        }
        let complete = positions::complete_below(self.session, partition);
        let from = next.max(complete.unwrap_or(0));
        let tables = self.tables_of(&partition.topic);
        for table in tables.iter().filter(|_| from < earliest) {
            self.leave_behind(table, partition, from);
        }
        let stored = positions::all_offsets(self.session, partition).into_iter();
        let unread = stored.map(|(_, offset)| offset).fold(next, i64::max);
        if unread < earliest && self.topic_mut(&partition.topic).sources.is_empty() {
            self.warn_of_gap(partition, unread..earliest);
        }
        self.topic_mut(&partition.topic).spans = None;
        let progress = self.progress_mut(partition);
        if unread < earliest {
            progress.lost.get_or_insert(unread);
        }
        (progress.next, progress.anchor) = (earliest, None);
    }

    /// Reads records without a table again, because the pipeline file may have been corrected.
    pub(super) fn retry_unrouted(&mut self) {
        for (partition, range) in self.extent.ranges.clone() {
            let progress = self.progress_mut(&partition);
            if let Some(offset) = progress.unrouted {
                progress.unrouted = (offset >= range.start).then_some(offset);
                (progress.next, progress.anchor) = (offset.max(range.start), None);
            }
        }
    }

    /// Makes a table catch up from an offset.
    pub(super) fn leave_behind(&mut self, table: &str, partition: &Partition, from: i64) {
        let current_ms = self.topic_mut(&partition.topic).current_ms;
        let progress = self.session.progress(table);
        if progress.log().behind.is_empty() {
            progress.log_mut().current_ms = current_ms;
        }
        let behind = progress
            .log_mut()
            .behind
            .entry(partition.to_string())
            .or_insert(from);
        *behind = from.min(*behind);
    }

    /// Restarts the partitions whose last record was replaced. Returns whether there are any.
    pub(super) fn check_divergence(&mut self, batch: &Batch) -> bool {
        let mut has_diverged = false;
        for (partition, _) in batch.partitions.iter().filter(|(_, r)| r.has_diverged) {
            let next = self.next(partition);
            let cause = format!(
                "was truncated below offset {next} and has grown again, as after an unclean leader election"
            );
            self.reset(partition, &cause);
            has_diverged = true;
        }
        has_diverged
    }

    /// Stops a partition's tables, and reads it again for tables that have no position in it.
    fn reset(&mut self, partition: &Partition, cause: &str) {
        let message = format!("{} partition {partition} {cause}", self.log.name());
        for table in self.tables_of(&partition.topic) {
            self.stop(&table, partition, &message);
        }
        let earliest = self.earliest(partition);
        self.topic_mut(&partition.topic).spans = None;
        let progress = self.progress_mut(partition);
        progress.start = progress.start.min(earliest);
        (progress.next, progress.anchor, progress.unrouted) = (earliest, None, None);
    }

    pub(super) fn earliest(&self, partition: &Partition) -> i64 {
        let range = self.extent.ranges.get(partition);
        range.map_or(0, |range| range.start)
    }

    /// Stops a table until a seek gives it a new position in the partition.
    fn stop(&mut self, table: &str, partition: &Partition, message: &str) {
        self.leave_behind(table, partition, self.earliest(partition));
        let resets = &mut self.session.progress(table).log_mut().resets;
        let reset = resets.entry(partition.to_string());
        reset.or_insert_with(|| message.to_owned());
    }

    fn stop_for_recreated(&mut self, table: &str, topic: &str) {
        let message = format!(
            "{} topic {topic} was recreated, so the stored offsets do not apply to it",
            self.log.name()
        );
        let partitions = self.extent.partitions(topic);
        for partition in partitions.map(|(p, _)| p.clone()).collect::<Vec<_>>() {
            self.stop(table, &partition, &message);
        }
    }

    /// Stops a table whose own positions do not fit the log.
    pub(super) fn verify(&mut self, table: &str) {
        for topic in self.extent.topics() {
            let sources = self.sources_of(table, &topic);
            if sources.is_empty() {
                continue;
            }
            if positions::is_stale(self.session, table, &topic) {
                self.stop_for_recreated(table, &topic);
                continue;
            }
            let mut beyond = Vec::new();
            for (partition, range) in self.extent.partitions(&topic) {
                let offset =
                    |source: &String| positions::offset(self.session, table, partition, source);
                let highest = sources.iter().filter_map(offset).max();
                if let Some(offset) = highest.filter(|offset| *offset > range.end) {
                    beyond.push((partition.clone(), truncated(offset, range)));
                }
            }
            for (partition, cause) in beyond {
                let message = format!("{} partition {partition} {cause}", self.log.name());
                self.stop(table, &partition, &message);
            }
        }
    }

    /// Makes a table that was added, dropped or restored catch up from its own positions, or from the start.
    pub(super) fn rewind(&mut self, table: &str) {
        let is_stored = self.session.stored(table).is_some();
        let now = self.session.host.now_ms();
        let progress = self.session.progress(table);
        progress.log_mut().current_ms = (!is_stored).then_some(now);
        if !is_stored {
            progress.log_mut().floors.clear();
            progress.log_mut().resets.clear();
            progress.noticed.clear();
            progress.log_mut().accepted_ends.clear();
        }
        let LogTableProgress { behind, resets, .. } = progress.log_mut();
        behind.retain(|name, _| resets.contains_key(name));
        let mut behind = BTreeMap::new();
        for partition in self.extent.ranges.keys() {
            let start = self.progress(partition).unwrap_or_default().start;
            let from = self.first_needed(table, partition, |own| own.unwrap_or(start));
            behind.extend(from.map(|from| (partition.to_string(), from)));
        }
        self.session.progress(table).log_mut().behind.extend(behind);
        self.session.stops_mut().succeed(table);
    }

    /// The first offset, below the reader's, that may hold a record that a table lacks.
    ///
    /// `from` gives the lower bound for a source table, from the table's own position for it.
    pub(super) fn first_needed(
        &self,
        table: &str,
        partition: &Partition,
        from: impl Fn(Option<i64>) -> i64,
    ) -> Option<i64> {
        let topic = self.session.checkpoint.log().topics.get(&partition.topic)?;
        let needed = |source: &String| {
            let from = from(positions::offset(self.session, table, partition, source));
            let Some(spans) = &topic.spans else {
                return Some(from);
            };
            let (first, end) = *spans.get(source)?.get(&partition.number)?;
            (from < end).then_some(from.max(first))
        };
        let sources = self.sources_of(table, &partition.topic);
        let first = sources.iter().filter_map(needed).min();
        first.filter(|first| *first < self.next(partition))
    }

    /// An error that `pipeline seek` resolves. `partition` is a partition's name.
    pub(super) fn needs_seek(
        &self,
        code: Code,
        message: String,
        table: &str,
        partition: &str,
    ) -> Error {
        let topic = partition
            .rsplit_once('/')
            .map_or(partition, |(topic, _)| topic);
        let is_stored = self.session.options.definition.is_some();
        let remedy = StopRemedy::Seek {
            pipeline: is_stored.then(|| self.session.spec.name().to_owned()),
            table: table.to_owned(),
            topic: topic.to_owned(),
        };
        let hint = format!(
            "to accept the gap, run `{}`; then snapshot the source table again with `source.on_resnapshot: sync`, which replaces all rows",
            remedy.command()
        );
        Error::new(code, message)
            .with_hint(hint)
            .with_remedy(remedy)
    }
}

fn truncated(offset: i64, range: &Range<i64>) -> String {
    let end = range.end;
    format!(
        "ends at offset {end}, before the stored offset {offset}: it was truncated or recreated"
    )
}
