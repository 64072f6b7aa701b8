//! Assigns the records of a batch to tables, skipping what each table already has.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_apply::SourceInput;
use tidegate_change::{Code, Error, Result};
use tidegate_decode::FileFormat;

use super::broker::Partition;
use super::positions::{id_position, offset_position, progress_of};
use super::reader::Batch;
use super::records::{Records, are_null};
use crate::session::{Delivery, Session};
use crate::staging::source_file;

/// Where a table's records begin in a batch.
#[derive(Default)]
struct Beginning {
    offsets: BTreeMap<String, i64>,
    time_ms: Option<i64>,
}

#[derive(Default)]
struct Plan {
    deliveries: BTreeMap<String, Delivery>,
    beginnings: BTreeMap<String, Beginning>,
}

/// Commits newly read records. Tables that fail, or that are already behind, note where to catch up from.
pub(super) async fn commit_new(session: &mut Session, batch: &Batch) -> Result<()> {
    let mut plan = Plan::of(session, batch, |_, _, _| Some(0))?;
    plan.deliveries
        .retain(|table, _| session.progress(table).behind.is_empty());
    let committed = session.commit(plan.deliveries).await?;
    for (table, beginning) in plan
        .beginnings
        .into_iter()
        .filter(|(table, _)| !committed.contains(table))
    {
        let progress = session.progress(&table);
        if progress.behind.is_empty() {
            progress.lag.since_ms = beginning.time_ms;
        }
        for (partition, offset) in beginning.offsets {
            progress.behind.entry(partition).or_insert(offset);
        }
    }
    for (partition, read) in &batch.partitions {
        let topic = session
            .checkpoint
            .topics
            .entry(partition.topic.clone())
            .or_default();
        topic.partitions.entry(partition.number).or_default().next = read.next;
    }
    Ok(())
}

/// Commits records that were read again for tables that are behind.
pub(super) async fn commit_missed(
    session: &mut Session,
    batch: &Batch,
    tables: &BTreeSet<String>,
) -> Result<()> {
    let plan = Plan::of(session, batch, |session, table, partition| {
        let progress = session.checkpoint.tables.get(tables.get(table)?)?;
        progress.behind.get(&partition.to_string()).copied()
    })?;
    let committed = session.commit(plan.deliveries).await?;
    for table in tables {
        if let Some(beginning) = plan.beginnings.get(table) {
            session.progress(table).lag.since_ms = beginning.time_ms;
            if !committed.contains(table) {
                continue;
            }
        }
        session.succeed(table);
        for (partition, read) in &batch.partitions {
            let end = progress_of(&session.checkpoint, partition)
                .unwrap_or_default()
                .next;
            let behind = &mut session.progress(table).behind;
            if let Some(from) = behind
                .remove(&partition.to_string())
                .filter(|_| read.next < end)
            {
                behind.insert(partition.to_string(), from.max(read.next));
            }
        }
    }
    Ok(())
}

impl Plan {
    /// `wanted` gives the offset from which a table takes a partition's records, if it takes any.
    fn of(
        session: &mut Session,
        batch: &Batch,
        wanted: impl Fn(&Session, &str, &Partition) -> Option<i64>,
    ) -> Result<Self> {
        for (partition, read) in &batch.partitions {
            let topic = session
                .checkpoint
                .topics
                .entry(partition.topic.clone())
                .or_default();
            topic.sources.extend(
                read.sources
                    .keys()
                    .filter(|source| !source.is_empty())
                    .cloned(),
            );
        }
        let mut plan = Self::default();
        for (partition, read) in &batch.partitions {
            for (source, records) in &read.sources {
                let position = offset_position(partition, source);
                for table in tables_of(session, partition, source, records)? {
                    let Some(from) = wanted(session, &table, partition) else {
                        continue;
                    };
                    let from = from.max(session.position(&table, &position).unwrap_or(0));
                    if let Some(delivery) = plan.add(session, &table, partition, records, from) {
                        delivery.positions.insert(position.clone(), read.next);
                        delivery.offsets.insert(partition.to_string(), read.next);
                    }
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
        records: &Records,
        from: i64,
    ) -> Option<&mut Delivery> {
        let (first, lines) = records.starting_at(from)?;
        let beginning = self.beginnings.entry(table.to_owned()).or_default();
        let offset = beginning
            .offsets
            .entry(partition.to_string())
            .or_insert(first);
        *offset = first.min(*offset);
        beginning.time_ms = beginning.time_ms.into_iter().chain(records.first_ms).min();
        let delivery = self.deliveries.entry(table.to_owned()).or_default();
        delivery.is_all_null =
            (delivery.is_all_null || delivery.files.is_empty()) && are_null(&lines);
        let name = format!("{partition}@{first}");
        delivery.files.push(source_file(
            &name,
            SourceInput::Bytes(lines),
            Some(FileFormat::Records),
        ));
        if let Some(id) = session
            .checkpoint
            .topics
            .get(&partition.topic)
            .and_then(|topic| topic.id)
        {
            delivery.positions.insert(id_position(&partition.topic), id);
        }
        if delivery.keys.is_empty() && session.stored(table).is_none() {
            delivery.keys = records.keys(session.spec.format);
        }
        Some(delivery)
    }
}

/// The tables that receive some records. Invalid records go to every table of their topic.
fn tables_of(
    session: &mut Session,
    partition: &Partition,
    source: &str,
    records: &Records,
) -> Result<BTreeSet<String>> {
    if !source.is_empty() {
        return Ok(session.route(source).into_iter().collect());
    }
    let sources = session
        .checkpoint
        .topics
        .entry(partition.topic.clone())
        .or_default()
        .sources
        .clone();
    if sources.is_empty() {
        let (offset, _) = records.starting_at(0).unwrap_or_default();
        let format = session.spec.format;
        let message =
            format!("{partition} offset {offset}: expected a {format} event that names its table");
        return Err(Error::new(Code::InvalidRecord, message)
            .with_hint("check source.format, or exclude the topic from source.kafka.topics"));
    }
    Ok(sources
        .iter()
        .flat_map(|source| session.route(source))
        .collect())
}
