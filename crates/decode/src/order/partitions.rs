//! Orders Kafka tombstones whose delete was removed by log compaction.
//!
//! A tombstone has no source position. All changes of a key are in one partition, so the missing delete came after
//! every earlier record of that partition and before every later one. It is ordered directly after the highest
//! position among the earlier records. A table stores that position for each partition.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidegate_change::spec::{ScdType, TableMode};
use tidegate_change::{TableSpec, Warning};

use super::position::{Member, Position, PositionKind};
use crate::findings::FoundAt;

const SKIPPED: &str = "a tombstone has no delete before it and could not be applied, so a deleted row may remain; if \
    the topic is compacted, raise min.compaction.lag.ms and take a new snapshot with `source.on_resnapshot: sync`";
const HISTORY: &str = "a tombstone has no delete before it, so its version ends too early and compacted versions are \
    missing; read history tables from topics with cleanup.policy=delete";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
enum OwnedMember {
    Null,
    Number(i64),
    Text(String),
}

/// A position that outlives its record. The fields are in the order of a sequence's members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct OwnedPosition {
    epoch: u32,
    log: [OwnedMember; 5],
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stream: Option<(Option<String>, i64)>,
    row: i64,
    rank: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    record_lsn: Option<i64>,
    commit_micros: Option<i64>,
    kind: PositionKind,
}

impl OwnedPosition {
    fn of(position: &Position<'_>) -> Self {
        Self {
            epoch: position.epoch,
            log: position.log.map(|member| match member {
                Member::Null => OwnedMember::Null,
                Member::Number(number) => OwnedMember::Number(number),
                Member::Text(text) => OwnedMember::Text(text.to_owned()),
            }),
            stream: position
                .stream
                .map(|(file, offset)| (file.map(str::to_owned), offset)),
            row: position.row,
            rank: position.rank,
            record_lsn: position.record_lsn,
            commit_micros: position.commit_micros,
            kind: position.kind,
        }
    }

    /// The lowest position above this one.
    pub(crate) fn successor(&self) -> Position<'_> {
        let (rank, record_lsn) = match self.kind {
            PositionKind::Postgres => (
                self.rank,
                Some(self.record_lsn.unwrap_or(0).saturating_add(1)),
            ),
            _ => (self.rank + 1, None),
        };
        Position {
            kind: self.kind,
            epoch: self.epoch,
            log: self.log.each_ref().map(|member| match member {
                OwnedMember::Null => Member::Null,
                OwnedMember::Number(number) => Member::Number(*number),
                OwnedMember::Text(text) => Member::Text(text),
            }),
            stream: self
                .stream
                .as_ref()
                .map(|(file, offset)| (file.as_deref(), *offset)),
            row: self.row,
            rank,
            record_lsn,
            commit_micros: self.commit_micros,
        }
    }
}

/// A tombstone that does not follow a delete of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Orphan {
    /// Digest of the record's key.
    pub(crate) key: u64,
    /// Whether the record's key has all key columns of the table.
    pub(crate) has_key_columns: bool,
    /// Whether `source.table` could select the topic, judging by its name.
    pub(crate) may_be_selected: bool,
    pub(crate) at: FoundAt,
    /// The highest position at a lower offset.
    pub(crate) after: Option<OwnedPosition>,
    /// Whether no change precedes it in its batch, so that its delete may be in another one.
    pub(crate) is_leading: bool,
}

/// What the last change of a partition was.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum LastChange {
    #[default]
    None,
    /// With the digest of the record's key.
    Delete(u64),
    Other,
}

/// What consecutive records of one partition show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionRun {
    topic: String,
    partition: i64,
    /// The highest offset.
    offset: i64,
    highest: Option<OwnedPosition>,
    last_change: LastChange,
    has_own_changes: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_other_tables: bool,
    /// Whether a dump ever had records out of order. A tombstone's delete may then be late instead of compacted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_unordered: bool,
    /// By offset.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    orphans: BTreeMap<i64, Orphan>,
    /// The offsets of `orphans` by key, while a chunk is read.
    #[serde(skip)]
    by_key: BTreeMap<u64, i64>,
}

impl PartitionRun {
    /// Notes a change of any table. `key` computes the digest of the record's key.
    pub(crate) fn add_change(&mut self, offset: i64, is_delete: bool, key: impl FnOnce() -> u64) {
        self.is_unordered |= offset < self.offset;
        self.offset = self.offset.max(offset);
        if !is_delete && self.orphans.is_empty() {
            self.last_change = LastChange::Other;
            return;
        }
        let key = key();
        // A later change decides the row by itself. If the connector resent it, it would lose to the tombstone.
        if let Some(orphan) = self.by_key.remove(&key)
            && (orphan < offset || (is_delete && orphan - 1 == offset))
        {
            self.orphans.remove(&orphan);
        }
        self.last_change = match is_delete {
            true => LastChange::Delete(key),
            false => LastChange::Other,
        };
    }

    /// Notes that the last change was this table's.
    pub(crate) fn add_own(&mut self, position: Option<&Position<'_>>) {
        self.has_own_changes = true;
        let own = position.filter(|own| own.is_known()).map(OwnedPosition::of);
        if own > self.highest {
            self.highest = own;
        }
    }

    /// Notes that the last change was another table's.
    pub(crate) fn add_other_table(&mut self) {
        self.has_other_tables = true;
    }

    /// Whether the last change deleted this key.
    pub(crate) fn follows_delete(&self, key: u64) -> bool {
        self.last_change == LastChange::Delete(key)
    }

    /// Notes a tombstone. One that is below an earlier record was seen before, or is out of order.
    pub(crate) fn add_tombstone(&mut self, offset: i64, orphan: Option<Orphan>) {
        if let Some(mut orphan) = orphan.filter(|_| offset > self.offset) {
            orphan.after.clone_from(&self.highest);
            orphan.is_leading = self.last_change == LastChange::None;
            self.by_key.insert(orphan.key, offset);
            self.orphans.insert(offset, orphan);
        }
        self.offset = self.offset.max(offset);
    }

    /// Appends records that arrived later. They may repeat these, or have lower offsets.
    fn extend(&mut self, next: Self) {
        let following = next.offset.saturating_add(1);
        if self
            .orphans
            .get(&following)
            .is_some_and(|own| next.follows_delete(own.key))
        {
            self.orphans.remove(&following);
        }
        for (_, orphan) in self.orphans.range_mut(following..) {
            orphan.after = orphan.after.take().max(next.highest.clone());
        }
        for (offset, mut orphan) in next.orphans {
            if offset > self.offset {
                if orphan.is_leading && self.follows_delete(orphan.key) {
                    continue;
                }
                orphan.after = orphan.after.max(self.highest.clone());
            } else if orphan.is_leading {
                continue;
            }
            self.orphans.insert(offset, orphan);
        }
        // Higher positions at lower offsets come from a topic that was created again.
        if next.offset > self.offset || next.highest > self.highest {
            self.offset = next.offset;
            if next.last_change != LastChange::None {
                self.last_change = next.last_change;
            }
        }
        self.highest = self.highest.take().max(next.highest);
        self.has_own_changes |= next.has_own_changes;
        self.has_other_tables |= next.has_other_tables;
        self.is_unordered |= next.is_unordered;
    }
}

/// The partitions of a batch, or of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Partitions {
    runs: Vec<PartitionRun>,
    /// Whether there are changes of which no partition is known.
    pub(crate) has_untracked: bool,
}

impl Partitions {
    /// The run of a partition, which is added if it is new.
    pub(crate) fn run(&mut self, topic: &str, partition: i64) -> Option<&mut PartitionRun> {
        let found = self
            .runs
            .binary_search_by(|run| (&*run.topic, run.partition).cmp(&(topic, partition)));
        let index = found.unwrap_or_else(|index| {
            let run = PartitionRun {
                topic: topic.to_owned(),
                partition,
                offset: -1,
                ..PartitionRun::default()
            };
            self.runs.insert(index, run);
            index
        });
        self.runs.get_mut(index)
    }

    /// Appends what the following records show.
    pub(super) fn extend(&mut self, next: Self) {
        self.has_untracked |= next.has_untracked;
        for run in next.runs {
            if let Some(own) = self.run(&run.topic, run.partition) {
                own.extend(run);
            }
        }
    }

    /// Adds a batch to a table's partitions, and returns the tombstones that it must apply as deletes. `has_changes`
    /// is whether the table took any change before.
    pub(super) fn advance(
        &mut self,
        spec: &TableSpec,
        batch: &Self,
        has_changes: bool,
        warnings: &mut Vec<Warning>,
    ) -> Tombstones {
        let mut tombstones = Tombstones::default();
        if matches!(spec.mode, TableMode::Append | TableMode::InsertOnly) {
            return tombstones;
        }
        self.has_untracked |= has_changes && self.runs.is_empty();
        let stored: Vec<String> = self.runs.iter().map(|run| run.topic.clone()).collect();
        self.extend(batch.clone());
        let is_unordered = self.runs.iter().any(|run| run.is_unordered);
        for run in &mut self.runs {
            run.is_unordered = is_unordered;
        }
        let mut kept = Vec::new();
        for runs in self.runs.chunk_by_mut(|a, b| a.topic == b.topic) {
            let topic = Topic {
                is_own: runs.iter().any(|run| run.has_own_changes),
                is_shared: runs.iter().any(|run| run.has_other_tables),
                has_foreign_rows: self.has_untracked
                    || runs
                        .first()
                        .is_some_and(|run| stored.iter().any(|name| *name != run.topic)),
            };
            for run in runs {
                topic.resolve(spec, run, &mut tombstones, warnings);
                kept.extend(topic.is_own.then(|| run.clone()));
            }
        }
        self.has_untracked &= !kept.is_empty();
        self.runs = kept;
        tombstones
    }
}

/// What a topic is to a table.
struct Topic {
    is_own: bool,
    /// Whether it has changes of other tables.
    is_shared: bool,
    /// Whether the table has rows that did not come from its known records.
    has_foreign_rows: bool,
}

impl Topic {
    /// Turns the orphans of a run into deletes and warnings.
    fn resolve(
        &self,
        spec: &TableSpec,
        run: &mut PartitionRun,
        tombstones: &mut Tombstones,
        warnings: &mut Vec<Warning>,
    ) {
        let is_derived = spec.sequence_by.is_none();
        let mut names = spec.sequence_by.iter().flat_map(|by| by.names());
        let is_by_place = !is_derived && names.all(|name| name.starts_with("_source_"));
        let has_history = spec.stored_as_scd_type == ScdType::Two;
        let is_unordered = run.is_unordered;
        let mut deletes = BTreeMap::new();
        for (offset, orphan) in std::mem::take(&mut run.orphans) {
            let is_selected = self.is_own || (orphan.may_be_selected && !self.is_shared);
            let may_have_row = match is_derived {
                true => orphan.after.is_some() || self.has_foreign_rows,
                false => self.is_own || self.has_foreign_rows,
            };
            if !is_selected || !may_have_row {
                continue;
            }
            let has_sequence =
                is_by_place || (is_derived && orphan.after.is_some() && !is_unordered);
            // If its delete is only late, an early end of the version could not be corrected.
            let is_certain = !(self.is_shared || (has_history && orphan.is_leading));
            let warning = |code, message| Warning::new(code, message).at(orphan.at.to_string());
            if self.is_own && orphan.has_key_columns && has_sequence && is_certain {
                warnings.extend(has_history.then(|| warning("COMPACTED_HISTORY", HISTORY)));
                deletes.insert(offset, orphan.after.filter(|_| is_derived));
            } else {
                warnings.push(warning("TOMBSTONE_SKIPPED", SKIPPED));
            }
        }
        if !deletes.is_empty() {
            tombstones
                .0
                .entry(run.topic.clone())
                .or_default()
                .insert(run.partition, deletes);
        }
    }
}

/// By offset, the position that a delete follows; None if the table's sequence is the record's place.
type Deletes = BTreeMap<i64, Option<OwnedPosition>>;

/// The tombstones of one batch that are deletes, by topic and partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstones(BTreeMap<String, BTreeMap<i64, Deletes>>);

impl Tombstones {
    /// None unless this record is a delete.
    pub(crate) fn get(
        &self,
        topic: &str,
        partition: i64,
        offset: i64,
    ) -> Option<&Option<OwnedPosition>> {
        self.0.get(topic)?.get(&partition)?.get(&offset)
    }
}
