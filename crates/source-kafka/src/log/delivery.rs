//! Assigns the records of a batch to tables, skipping what each table already has.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_apply::{SourceFile, SourceInput};
use tidegate_change::Result;
use tidegate_decode::FileFormat;
use tidegate_decode::routing::altered_table;
use tidegate_stream::session::{Delivery, Session};
use tidegate_stream::staging::source_file;

use super::driver::Driver;
use super::erasures::cut_at_erasures;
use super::{Batch, Events, Offsets, Partition, PartitionBatch, SelectedLines, positions};
use crate::progress::{HasLog, HasLogTable};

/// Most pairs of a source table and a partition for which a topic's checkpoint keeps spans.
const SPANS_MAX: usize = 2048;

/// Where a table's records begin in a batch.
#[derive(Default)]
struct Beginning {
    offsets: Offsets,
    time_ms: Option<i64>,
}

#[derive(Default)]
struct Plan {
    deliveries: BTreeMap<String, Delivery>,
    beginnings: BTreeMap<String, Beginning>,
}

impl Driver<'_> {
    /// Commits newly read records. Tables that fail, or that are already behind, note where to catch up from.
    pub(super) async fn commit_new(&mut self, batch: &Batch) -> Result<()> {
        self.session.expect_sources(
            batch
                .partitions
                .values()
                .flat_map(|read| read.sources.keys()),
        );
        for (partition, read) in &batch.partitions {
            self.note_sources(partition, read);
        }
        for (partition, read) in &batch.partitions {
            self.note_unrouted(partition, read);
            self.warn_of_compaction(partition, read, None);
        }
        for (partition, read) in &batch.partitions {
            self.note_waiting(partition, read);
            for (source, events) in &read.sources {
                if self.session.is_early_ddl(source)
                    && let Some(selected) = events.starting_at(0).await?
                    && let SourceInput::Bytes(lines) = selected.input
                {
                    self.session.hold_ddl(source, &lines).await?;
                }
            }
        }
        let mut plan = Plan::of(self.session, batch, |_, _, _| Some(0)).await?;
        plan.deliveries
            .retain(|table, _| self.session.progress(table).log().behind.is_empty());
        for partition in batch.partitions.keys() {
            self.predict_sum(partition, &mut plan);
        }
        let committed = self.commit(plan.deliveries).await?;
        for (table, beginning) in plan.beginnings {
            if committed.contains(&table) {
                continue;
            }
            let progress = self.session.progress(&table);
            if progress.log().behind.is_empty() {
                progress.lag.since_ms = beginning.time_ms;
            }
            for (partition, offset) in beginning.offsets {
                self.leave_behind(&table, &partition, offset);
            }
        }
        for (partition, read) in &batch.partitions {
            let progress = self.progress_mut(partition);
            (progress.next, progress.anchor) = (read.next, read.anchor.or(progress.anchor));
        }
        Ok(())
    }

    /// Commits records that were read again for tables that are behind. Returns those that did not fail.
    pub(super) async fn commit_missed(
        &mut self,
        batch: &Batch,
        tables: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>> {
        for (partition, read) in &batch.partitions {
            self.warn_of_compaction(partition, read, Some(tables));
        }
        let plan = Plan::of(self.session, batch, |session, table, partition| {
            let progress = session.checkpoint.tables.get(tables.get(table)?)?;
            progress.log().behind.get(&partition.to_string()).copied()
        })
        .await?;
        let mut done = self.commit(plan.deliveries).await?;
        for table in tables {
            match plan.beginnings.get(table) {
                Some(beginning) => self.session.progress(table).lag.since_ms = beginning.time_ms,
                None => drop(done.insert(table.clone())),
            }
        }
        Ok(done)
    }

    async fn commit(
        &mut self,
        mut deliveries: BTreeMap<String, Delivery>,
    ) -> Result<BTreeSet<String>> {
        // A warning about these records must not be lost once they are committed.
        self.store_warnings().await?;
        Box::pin(self.hold_back_stopped(&mut deliveries)).await?;
        let names = deliveries.keys();
        let new: Vec<_> = names
            .filter(|table| self.session.positions_of(table, "").is_empty())
            .cloned()
            .collect();
        let committed = Box::pin(self.session.commit(deliveries)).await?;
        for table in new.iter().filter(|table| committed.contains(*table)) {
            for warning in self.partial_histories(table, "snapshot the source table again") {
                self.warnings.push((Some(table.clone()), warning));
            }
        }
        Ok(committed)
    }

    /// Records which source tables a partition holds, and where.
    fn note_sources(&mut self, partition: &Partition, read: &PartitionBatch) {
        for (source, events) in read.sources.iter().filter(|(name, _)| !name.is_empty()) {
            let topic = self.topic_mut(&partition.topic);
            // A schema change counts as a record of its table, but only in that table's own topic.
            let source = match altered_table(source) {
                Some(altered) if topic.sources.contains(altered) => altered,
                Some(_) => continue,
                None => source.as_str(),
            };
            let is_new = topic.sources.insert(source.to_owned());
            if topic.sources.len() * topic.partitions.len() > SPANS_MAX {
                topic.spans = None;
            }
            if let Some(first) = events.first_offset() {
                self.extend_span(partition, source, first, read.next);
            }
            if is_new {
                self.admit(&partition.topic, source);
            }
        }
    }

    fn extend_span(&mut self, partition: &Partition, source: &str, first: i64, end: i64) {
        if let Some(spans) = &mut self.topic_mut(&partition.topic).spans {
            let spans = spans.entry(source.to_owned()).or_default();
            let span = spans.entry(partition.number).or_insert((first, end));
            *span = (span.0.min(first), span.1.max(end));
        }
    }

    /// A new source table may have had records among those that expired, or that named no table.
    fn admit(&mut self, topic: &str, source: &str) {
        let tables = self.session.route(source);
        for (number, progress) in self.topic_mut(topic).partitions.clone() {
            let partition = Partition {
                topic: topic.to_owned(),
                number,
            };
            let earliest = self.earliest(&partition);
            let unrouted = progress.unrouted.map(|offset| offset.max(earliest));
            let from = progress.lost.into_iter().chain(unrouted).min();
            if let Some(from) = from.filter(|from| *from < progress.next) {
                self.extend_span(&partition, source, from, progress.next);
                for table in &tables {
                    self.leave_behind(table, &partition, from);
                }
            }
            self.progress_mut(&partition).unrouted = None;
        }
        tables.iter().for_each(|table| self.verify(table));
    }

    /// Invalid records go to every table of their topic. If it has none yet, they wait for the first.
    fn note_unrouted(&mut self, partition: &Partition, read: &PartitionBatch) {
        let Some(events) = read.sources.get("") else {
            return;
        };
        let first = events.first_offset().unwrap_or(read.next);
        let sources = self.topic_mut(&partition.topic).sources.clone();
        for source in &sources {
            self.extend_span(partition, source, first, read.next);
        }
        if sources.is_empty() {
            let progress = self.progress_mut(partition);
            let is_new = progress.unrouted.is_none();
            progress.unrouted = progress.unrouted.or(Some(first));
            self.warn_of_unrouted(partition, first, events.problem(), is_new);
        }
    }

    /// Tombstones that were read before their topic had a table are read again for its first tables.
    fn note_waiting(&mut self, partition: &Partition, read: &PartitionBatch) {
        let Some(first) = read.waiting else { return };
        let sources = self.topic_mut(&partition.topic).sources.clone();
        let progress = self.progress_mut(partition);
        if sources.is_empty() && progress.unrouted.is_none() {
            progress.unrouted = Some(first);
            let place = format!("{partition} offset {first}");
            self.waiting.push((partition.topic.clone(), place));
        }
        for source in &sources {
            self.extend_span(partition, source, first, read.next);
            for table in self.session.route(source) {
                self.leave_behind(&table, partition, first);
            }
        }
    }

    /// Lets a later run without a checkpoint see that quiet tables on a shared topic missed nothing.
    fn predict_sum(&self, partition: &Partition, plan: &mut Plan) {
        let checkpoint = &self.session.checkpoint;
        let (name, prefix) = (partition.to_string(), positions::offset_name(partition, ""));
        let topic = checkpoint.log().topics.get(&partition.topic);
        let is_shared = topic.is_some_and(|topic| topic.sources.len() > 1);
        let is_left_out = |(table, beginning): (&String, &Beginning)| {
            beginning.offsets.contains_key(partition) && !plan.deliveries.contains_key(table)
        };
        if !is_shared
            || plan.beginnings.iter().any(is_left_out)
            || checkpoint
                .tables
                .values()
                .any(|t| t.log().behind.contains_key(&name))
        {
            return;
        }
        let mut sum = positions::sum(self.session, partition);
        for (table, delivery) in &plan.deliveries {
            let own = delivery.positions.iter();
            for (name, value) in own.filter(|(name, _)| name.starts_with(&prefix)) {
                sum += i128::from(value - self.session.position(table, name).unwrap_or(0));
            }
        }
        let deliveries = plan.deliveries.values_mut();
        for delivery in deliveries.filter(|delivery| delivery.offsets.contains_key(&name)) {
            let position = i64::try_from(sum).map(|sum| (positions::sum_name(partition), sum));
            delivery.positions.extend(position);
        }
    }
}

impl Plan {
    /// `wanted` gives the offset from which a table takes a partition's records, if it takes any.
    async fn of(
        session: &mut Session,
        batch: &Batch,
        wanted: impl Fn(&Session, &str, &Partition) -> Option<i64> + Send,
    ) -> Result<Self> {
        let mut plan = Self::default();
        let mut erasures = BTreeMap::new();
        for (partition, read) in &batch.partitions {
            for (source, events) in &read.sources {
                for table in receivers(session, partition, source) {
                    let Some(from) = wanted(session, &table, partition) else {
                        continue;
                    };
                    let own = positions::offset(session, &table, partition, source);
                    let from = from.max(own.unwrap_or(0));
                    let Some(lines) = events.starting_at(from).await? else {
                        continue;
                    };
                    if !erasures.contains_key(&table) {
                        let times = session.host.sink.tables().erasure_times(&table).await?;
                        erasures.insert(table.clone(), times);
                    }
                    let parts = cut_at_erasures(&**events, lines, &read.times, &erasures[&table]);
                    for (lines, written_ms) in Box::pin(parts).await? {
                        plan.add(session, &table, partition, &**events, lines, written_ms);
                    }
                    let delivery = plan.deliveries.entry(table.clone()).or_default();
                    let value = read.next + positions::base(session, &table, partition);
                    let name = positions::offset_name(partition, source);
                    delivery.positions.insert(name, value);
                    delivery.offsets.insert(partition.to_string(), read.next);
                }
            }
        }
        Ok(plan)
    }

    fn add(
        &mut self,
        session: &Session,
        table: &str,
        partition: &Partition,
        events: &dyn Events,
        lines: SelectedLines,
        written_ms: Option<i64>,
    ) {
        let first = lines.first_offset;
        let beginning = self.beginnings.entry(table.to_owned()).or_default();
        let offset = beginning.offsets.entry(partition.clone()).or_insert(first);
        *offset = first.min(*offset);
        beginning.time_ms = beginning.time_ms.into_iter().chain(events.first_ms()).min();
        let delivery = self.deliveries.entry(table.to_owned()).or_default();
        delivery.is_all_null =
            (delivery.is_all_null || delivery.files.is_empty()) && lines.are_null;
        delivery.files.push(SourceFile {
            // Such records restore nobody, and a transform cannot read them alone.
            written_ms: written_ms.filter(|_| !lines.are_null),
            ..source_file(
                &format!("{partition}@{first}"),
                lines.input,
                Some(FileFormat::Records),
            )
        });
        let topic = session.checkpoint.log().topics.get(&partition.topic);
        if let Some(id) = topic.and_then(|topic| topic.id) {
            let name = positions::id_name(&partition.topic);
            delivery.positions.insert(name, id);
        }
        if delivery.keys.is_empty() && session.stored(table).is_none() {
            delivery.keys = events.keys(session.spec.format);
        }
    }
}

/// The tables that receive a source table's records. Invalid records go to every table of their topic.
fn receivers(session: &mut Session, partition: &Partition, source: &str) -> BTreeSet<String> {
    if !source.is_empty() {
        return session.route(source).into_iter().collect();
    }
    let topic = session.checkpoint.log().topics.get(&partition.topic);
    let sources = topic.map(|topic| topic.sources.clone()).unwrap_or_default();
    sources
        .iter()
        .flat_map(|source| session.route(source))
        .collect()
}
