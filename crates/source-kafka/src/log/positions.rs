//! The positions that each table stores with its rows. Their values can only rise.
//!
//! | Name | Value |
//! |---|---|
//! | `topic/partition#source` | the next offset of a source table, plus the base |
//! | `topic/partition/base` | rises when a seek moves the offsets back |
//! | `topic/partition/sum` | the sum of all tables' offsets if the whole batch commits |
//! | `topic/id` | the identity of the topic |
//! | `topic/id/ID` | replaces `topic/id` after a seek; the highest value wins |

use std::collections::BTreeMap;

use tidegate_stream::session::Session;

use super::Partition;
use crate::progress::{HasLog, HasLogTable};

/// The name of a table's position for one source table in a partition.
pub(super) fn offset_name(partition: &Partition, source: &str) -> String {
    let source = if source == partition.topic {
        ""
    } else {
        source
    };
    format!("{partition}#{source}")
}

pub(super) fn parse_partition(name: &str) -> Option<Partition> {
    let (topic, number) = name.rsplit_once('/')?;
    Some(Partition {
        topic: topic.to_owned(),
        number: number.parse().ok()?,
    })
}

/// The partition and the source table in the name of an offset. The source is empty if the name omits it.
pub(super) fn parse_offset_name(name: &str) -> Option<(Partition, &str)> {
    let (partition, source) = name.split_once('#')?;
    Some((parse_partition(partition)?, source))
}

pub(super) fn id_name(topic: &str) -> String {
    format!("{topic}/id")
}

pub(super) fn sum_name(partition: &Partition) -> String {
    format!("{partition}/sum")
}

fn base_name(partition: &Partition) -> String {
    format!("{partition}/base")
}

/// What is added to a table's offsets when they are stored.
pub(super) fn base(session: &Session, table: &str, partition: &Partition) -> i64 {
    session.position(table, &base_name(partition)).unwrap_or(0)
}

/// The next offset of a source table that a table takes, if it has committed one or was moved there.
pub(super) fn offset(
    session: &Session,
    table: &str,
    partition: &Partition,
    source: &str,
) -> Option<i64> {
    let stored = session.position(table, &offset_name(partition, source));
    let stored = stored.map(|value| value - base(session, table, partition));
    stored.or_else(|| {
        let progress = session.checkpoint.tables.get(table)?;
        progress.log().floors.get(&partition.to_string()).copied()
    })
}

/// The topic that a table's offsets refer to.
pub(super) fn topic_id(session: &Session, table: &str, topic: &str) -> Option<i64> {
    let accepted = session.positions_of(table, &format!("{topic}/id/"));
    let latest = accepted.into_iter().max_by_key(|(_, rank)| *rank);
    latest
        .and_then(|(name, _)| name.rsplit_once('/')?.1.parse().ok())
        .or_else(|| session.position(table, &id_name(topic)))
}

/// Whether a table's offsets refer to an earlier topic of the same name.
pub(super) fn is_stale(session: &Session, table: &str, topic: &str) -> bool {
    let current = session
        .checkpoint
        .log()
        .topics
        .get(topic)
        .and_then(|t| t.id);
    let both = topic_id(session, table, topic).zip(current);
    both.is_some_and(|(stored, current)| stored != current)
}

/// The position that makes a table's offsets refer to another topic.
pub(super) fn accept_topic(session: &Session, table: &str, topic: &str, id: i64) -> (String, i64) {
    let accepted = session.positions_of(table, &format!("{topic}/id/"));
    let rank = accepted.iter().map(|(_, rank)| *rank).max().unwrap_or(0);
    (format!("{topic}/id/{id}"), rank + 1)
}

/// The positions that move a table's source tables and invalid records to an offset, in either direction.
pub(super) fn move_to(
    session: &Session,
    table: &str,
    partition: &Partition,
    sources: &[String],
    offset: i64,
) -> BTreeMap<String, i64> {
    let stored = session.positions_of(table, &offset_name(partition, ""));
    let lowest = stored.iter().map(|(_, value)| value - offset);
    let base = lowest.fold(base(session, table, partition), i64::max);
    let sources = sources.iter().map(String::as_str).chain([""]);
    let names = sources.map(|source| offset_name(partition, source));
    let names = names.chain(stored.iter().map(|(name, _)| (*name).to_owned()));
    names
        .map(|name| (name, offset + base))
        .chain((base > 0).then(|| (base_name(partition), base)))
        .collect()
}

/// The offsets that all tables have stored for a partition of the current topic.
pub(super) fn all_offsets<'a>(session: &'a Session, partition: &Partition) -> Vec<(&'a str, i64)> {
    let stored = session.positions(&offset_name(partition, "")).into_iter();
    stored
        .filter(|(table, _)| !is_stale(session, table, &partition.topic))
        .map(|(table, value)| (table, value - base(session, table, partition)))
        .collect()
}

/// The sum of all tables' stored values for a partition.
pub(super) fn sum(session: &Session, partition: &Partition) -> i128 {
    let stored = session.positions(&offset_name(partition, "")).into_iter();
    stored.map(|(_, value)| i128::from(value)).sum()
}

/// An offset below which no table lacks a record, even a table whose own position is older.
///
/// A quiet table stores no new positions. If the latest batch predicted the sum of the positions correctly, then
/// none of its tables failed, and none has been restored or dropped since.
pub(super) fn complete_below(session: &Session, partition: &Partition) -> Option<i64> {
    let offsets = all_offsets(session, partition).into_iter();
    let (table, offset) = offsets.max_by_key(|(_, offset)| *offset)?;
    let predicted = session.position(table, &sum_name(partition))?;
    (i128::from(predicted) == sum(session, partition)).then_some(offset)
}
