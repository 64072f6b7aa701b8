//! Offset bookkeeping: where partitions start, whether offsets are still valid, and lag.

use std::collections::BTreeMap;
use std::ops::Range;

use tidegate_change::{Code, Error, Result};

use super::broker::{Offsets, Partition, Topics};
use crate::checkpoint::{Checkpoint, Lag, PartitionProgress};
use crate::session::Session;

const RESTART_HINT: &str = "to accept the gap, give the pipeline a new name, which starts at source.kafka.start; then snapshot the source again";

/// The name of a table's position for one source table in a partition.
pub(super) fn offset_position(partition: &Partition, source: &str) -> String {
    let source = if source == partition.topic {
        ""
    } else {
        source
    };
    format!("{partition}#{source}")
}

/// The name under which a table stores a topic's id.
pub(super) fn id_position(topic: &str) -> String {
    format!("{topic}/id")
}

pub(super) fn progress_of(
    checkpoint: &Checkpoint,
    partition: &Partition,
) -> Option<PartitionProgress> {
    checkpoint
        .topics
        .get(&partition.topic)?
        .partitions
        .get(&partition.number)
        .copied()
}

/// Fails if records from `next` on were deleted.
pub(super) fn check_retained(partition: &Partition, next: i64, range: &Range<i64>) -> Result<()> {
    if next >= range.start {
        return Ok(());
    }
    let last = range.start - 1;
    let message = format!(
        "Kafka partition {partition}: offsets {next} to {last} were lost to retention before they were applied"
    );
    Err(Error::new(Code::Expired, message).with_hint(RESTART_HINT))
}

fn reset(message: String) -> Error {
    Error::new(Code::SourceReset, message).with_hint(RESTART_HINT)
}

/// Checks topic ids and end offsets, and adds new partitions at `starts` or else at their beginning.
pub(super) fn register(session: &mut Session, topics: &Topics, starts: &Offsets) -> Result<()> {
    for (topic, id) in &topics.ids {
        let is_other = match session
            .checkpoint
            .topics
            .get(topic)
            .and_then(|known| known.id)
        {
            Some(known) => known != *id,
            None => session
                .positions(&id_position(topic))
                .iter()
                .any(|(_, known)| known != id),
        };
        if is_other {
            return Err(reset(format!(
                "Kafka topic {topic} was recreated, so the stored offsets do not apply to it"
            )));
        }
        session
            .checkpoint
            .topics
            .entry(topic.clone())
            .or_default()
            .id = Some(*id);
    }
    for (partition, range) in &topics.ranges {
        let mut next = progress_of(&session.checkpoint, partition).map(|progress| progress.next);
        if next.is_none() {
            // Tables keep their positions when the checkpoint is lost.
            let stored = session.positions(&offset_position(partition, ""));
            let stored = stored.iter().map(|(_, offset)| *offset);
            next = stored.clone().max();
            let start = stored.fold(*starts.get(partition).unwrap_or(&range.start), i64::min);
            check_retained(partition, start, range)?;
            let topic = session
                .checkpoint
                .topics
                .entry(partition.topic.clone())
                .or_default();
            topic
                .partitions
                .insert(partition.number, PartitionProgress { start, next: start });
        }
        if let Some(next) = next.filter(|next| *next > range.end) {
            let end = range.end;
            return Err(reset(format!(
                "Kafka partition {partition} ends at offset {end}, before the stored offset {next}: it was truncated or recreated"
            )));
        }
    }
    Ok(())
}

/// Makes a table catch up from its own positions, or from the earliest retained record if it has none.
pub(super) fn rewind(session: &mut Session, table: &str, topics: &Topics) {
    let sources = session.progress(table).sources.clone();
    let mut behind = BTreeMap::new();
    for (partition, range) in &topics.ranges {
        let topic = session.checkpoint.topics.get(&partition.topic);
        let Some((topic, progress)) = topic.zip(progress_of(&session.checkpoint, partition)) else {
            continue;
        };
        let earliest = progress.start.max(range.start);
        let position = |source: &String| {
            session
                .position(table, &offset_position(partition, source))
                .unwrap_or(earliest)
        };
        let from = topic.sources.intersection(&sources).map(position).min();
        behind.extend(
            from.filter(|from| *from < progress.next)
                .map(|from| (partition.to_string(), from)),
        );
    }
    session.progress(table).behind = behind;
    session.succeed(table);
}

/// The offsets below which every table has committed its records.
pub(super) fn committed(checkpoint: &Checkpoint, topics: &Topics) -> Offsets {
    let lowest = |partition: &Partition| {
        let name = partition.to_string();
        let behind = checkpoint
            .tables
            .values()
            .filter_map(|table| table.behind.get(&name).copied());
        Some((
            partition.clone(),
            behind.fold(progress_of(checkpoint, partition)?.next, i64::min),
        ))
    };
    topics.ranges.keys().filter_map(lowest).collect()
}

/// Sets each table's lag. `read_ms` is the time up to which each partition has been read.
pub(super) fn measure_lag(
    checkpoint: &mut Checkpoint,
    topics: &Topics,
    read_ms: &BTreeMap<Partition, i64>,
) {
    for table in checkpoint.tables.values_mut() {
        let mut since_ms = table.lag.since_ms.filter(|_| !table.behind.is_empty());
        let mut pending = 0;
        for (name, topic) in checkpoint
            .topics
            .iter()
            .filter(|(_, topic)| !topic.sources.is_disjoint(&table.sources))
        {
            for (number, progress) in &topic.partitions {
                let partition = Partition {
                    topic: name.clone(),
                    number: *number,
                };
                let next = *table
                    .behind
                    .get(&partition.to_string())
                    .unwrap_or(&progress.next);
                let end = topics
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
