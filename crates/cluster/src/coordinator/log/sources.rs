//! A table's sources in its Delta log.
//!
//! Up to 64 sources are stored in one domain, which every release reads. More are divided among 256 domains by the
//! CRC-32 of their names, so that a batch rewrites at most two small ones. The first domain then lacks the field
//! `producers`. An older release therefore fails to adopt the table, instead of applying its numbers again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::Result;
use tidegate_delta::actions::{Action, DomainMetadata};
use tidegate_delta::{Domain, TableSnapshot};

use crate::format::PROTOCOL;
use crate::metadata::limits::LEGACY_SOURCES_MAX;
use crate::metadata::{BatchMark, ProducerMark, Producers, TableState, remember};

const SHARDS: u32 = 256;
/// The content of the first domain while the others hold the sources.
const SHARDED: &str = r#"{"shards":256}"#;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Stored {
    producers: BTreeMap<String, ProducerMark>,
}

/// The sources of a version.
pub(crate) fn read(snapshot: &TableSnapshot) -> Result<Producers> {
    let mut producers = BTreeMap::new();
    for (name, content) in snapshot.domains.iter() {
        if Domain::Producers.includes(name) && content != SHARDED {
            producers.extend(snapshot.domain::<Stored>(name)?.producers);
        }
    }
    Ok(producers.into_iter().collect())
}

/// The actions that store what new batches change.
pub(crate) fn batch_actions(table: &TableState, new: &[BatchMark]) -> Result<Vec<Action>> {
    if table.producers.is_empty() && new.iter().all(|mark| mark.sequence.is_none()) {
        return Ok(Vec::new());
    }
    let mut marks = table.marks.clone();
    let mut producers = table.producers.clone();
    for mark in new {
        // Unlike Raft, the Delta log may have a field that older releases ignore.
        remember(&mut marks, &mut producers, mark.clone(), PROTOCOL);
    }
    actions(&table.producers, &producers)
}

/// The actions that replace the stored sources. They rewrite only the domains that differ.
pub(crate) fn actions(before: &Producers, after: &Producers) -> Result<Vec<Action>> {
    let mut changed: BTreeMap<Option<u32>, Stored> = BTreeMap::new();
    if is_sharded(before) == is_sharded(after) {
        for (source, ..) in before.diff(after) {
            changed.entry(shard_of(after, source)).or_default();
        }
    } else {
        changed.entry(None).or_default();
        let sharded = if is_sharded(after) { after } else { before };
        for source in sharded.keys() {
            changed.entry(shard_of(sharded, source)).or_default();
        }
    }
    if changed.is_empty() {
        return Ok(Vec::new());
    }
    for (source, mark) in after {
        if let Some(stored) = changed.get_mut(&shard_of(after, source)) {
            stored.producers.insert(source.clone(), *mark);
        }
    }
    let domains = changed.into_iter().map(|(shard, stored)| match shard {
        None if is_sharded(after) => Ok(DomainMetadata::set(Domain::Producers, SHARDED)),
        None => DomainMetadata::of(Domain::Producers, &stored),
        Some(shard) if stored.producers.is_empty() => {
            Ok(DomainMetadata::unset(Domain::Producers.shard(shard.into())))
        }
        Some(shard) => DomainMetadata::of(Domain::Producers.shard(shard.into()), &stored),
    });
    domains.map(|domain| domain.map(Action::Domain)).collect()
}

fn is_sharded(producers: &Producers) -> bool {
    producers.len() > LEGACY_SOURCES_MAX
}

/// None for the first domain.
fn shard_of(producers: &Producers, source: &str) -> Option<u32> {
    is_sharded(producers).then(|| crc32fast::hash(source.as_bytes()) % SHARDS)
}
