//! What the records of each Kafka partition show about tombstones whose delete was removed by log compaction.
//!
//! A tombstone has no source position, but its delete lies between the changes around it in its partition. Readers
//! collect those bounds here, and `tombstones` turns them into deletes.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::owned_position::OwnedPosition;
use super::position::Position;
use super::tombstones::Applied;
use crate::findings::FoundAt;

/// A tombstone that does not follow a delete of its key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Orphan {
    /// Digest of the record's key.
    pub(crate) key: u64,
    /// Whether the record's key has all key columns of the table.
    pub(crate) has_key_columns: bool,
    /// Whether the table can order it although its sequence comes from columns (R-T10).
    #[serde(default)]
    pub(crate) can_be_undated: bool,
    /// Whether `source.table` could select the topic, judging by its name.
    pub(crate) may_be_selected: bool,
    pub(crate) at: FoundAt,
    /// The highest position at a lower offset.
    pub(crate) after: Option<OwnedPosition>,
    /// Whether no change precedes it in its batch, so that its delete may be in another one.
    pub(crate) is_leading: bool,
    /// The position of the next change in its batch.
    #[serde(default)]
    pub(crate) before: Option<OwnedPosition>,
    /// Whether a higher offset arrived before it.
    #[serde(default)]
    pub(crate) is_late: bool,
    /// The topic that its key names, if it was rerouted.
    #[serde(default)]
    pub(crate) origin: Option<String>,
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

/// Gaps that a partition remembers.
const GAPS_MAX: usize = 8;

/// Offsets between two inputs, which a late one may still bring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Gap {
    offsets: Range<i64>,
    /// The change before it.
    after: LastChange,
}

/// What consecutive records of one partition show.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PartitionRun {
    pub(super) topic: String,
    pub(super) partition: i64,
    /// The highest offset.
    pub(super) offset: i64,
    pub(super) highest: Option<OwnedPosition>,
    last_change: LastChange,
    pub(super) has_own_changes: bool,
    /// The offset of the first record.
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<i64>,
    /// The latest ones. A tombstone in a gap is late, whereas one at any other low offset is a replay.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gaps: Vec<Gap>,
    /// The source table of the first change, after its schema or database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) table: Option<(String, String)>,
    /// The offset and position of a batch's first change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first: Option<(i64, OwnedPosition)>,
    /// The latest truncate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) truncated: Option<OwnedPosition>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) applied: Option<Applied>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_other_tables: bool,
    /// Whether a dump ever had records out of order. A tombstone's delete may then be late instead of compacted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unordered: bool,
    /// By offset.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) orphans: BTreeMap<i64, Orphan>,
    /// The offsets of `orphans` by key, while a chunk is read.
    #[serde(skip)]
    by_key: BTreeMap<u64, i64>,
}

impl PartitionRun {
    /// Notes a change of any table. `key` computes the digest of the record's key.
    pub(crate) fn add_change(&mut self, offset: i64, is_delete: bool, key: impl FnOnce() -> u64) {
        self.start.get_or_insert(offset);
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
    pub(crate) fn add_own(
        &mut self,
        offset: i64,
        position: Option<&Position<'_>>,
        is_truncate: bool,
    ) {
        self.has_own_changes = true;
        let Some(own) = position.filter(|own| own.is_known()).map(OwnedPosition::of) else {
            return;
        };
        self.bound_orphans(offset, &own);
        if is_truncate {
            self.truncated = self.truncated.take().max(Some(own.clone()));
        }
        self.first.get_or_insert_with(|| (offset, own.clone()));
        self.highest = self.highest.take().max(Some(own));
    }

    /// Makes a change the upper bound of the tombstones directly before it.
    fn bound_orphans(&mut self, offset: i64, position: &OwnedPosition) {
        let earlier = self.orphans.range_mut(..offset).rev();
        for (_, orphan) in earlier.take_while(|(_, orphan)| orphan.before.is_none()) {
            orphan.before = Some(position.clone());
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

    /// Notes a tombstone. One that is below an earlier record was seen before, or is out of order. Unless it
    /// `always_matters`, a later change of its key takes its place.
    pub(crate) fn add_tombstone(
        &mut self,
        offset: i64,
        orphan: Option<Orphan>,
        always_matters: bool,
    ) {
        self.start.get_or_insert(offset);
        if let Some(mut orphan) = orphan.filter(|_| offset > self.offset) {
            orphan.after.clone_from(&self.highest);
            orphan.is_leading = self.last_change == LastChange::None;
            if !always_matters {
                self.by_key.insert(orphan.key, offset);
            }
            self.orphans.insert(offset, orphan);
        }
        self.offset = self.offset.max(offset);
    }

    fn note_gaps(&mut self, next: &Self) {
        let Some(start) = next.start else { return };
        self.start = Some(self.start.map_or(start, |own| own.min(start)));
        for gap in &mut self.gaps {
            if (start..=next.offset).contains(&gap.offsets.start) {
                gap.offsets.start = next.offset.saturating_add(1);
                gap.after = next.last_change;
            }
        }
        self.gaps.push(Gap {
            offsets: self.offset.saturating_add(1)..start,
            after: self.last_change,
        });
        let later = next
            .gaps
            .iter()
            .filter(|gap| gap.offsets.start > start.max(self.offset));
        self.gaps.extend(later.cloned());
        self.gaps.retain(|gap| !gap.offsets.is_empty());
        self.gaps.drain(..self.gaps.len().saturating_sub(GAPS_MAX));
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
        if let Some((offset, position)) = &next.first {
            self.bound_orphans(*offset, position);
        }
        let is_unseen = |offset: &i64, key: u64| {
            let mut gaps = self.gaps.iter();
            gaps.any(|gap| gap.offsets.contains(offset) && gap.after != LastChange::Delete(key))
        };
        let leading = next.orphans.iter().filter(|(_, own)| own.is_leading);
        let unseen = leading.filter(|(offset, own)| is_unseen(offset, own.key));
        let unseen: Vec<i64> = unseen.map(|(offset, _)| *offset).collect();
        self.note_gaps(&next);
        for (offset, mut orphan) in next.orphans {
            orphan.is_late |= offset <= self.offset;
            if offset > self.offset {
                if orphan.is_leading && self.follows_delete(orphan.key) {
                    continue;
                }
                orphan.after = orphan.after.max(self.highest.clone());
            } else if orphan.is_leading && !unseen.contains(&offset) {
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
        self.first = self.first.take().into_iter().chain(next.first).min();
        self.truncated = self.truncated.take().max(next.truncated);
        self.table = self.table.take().or(next.table);
        self.has_own_changes |= next.has_own_changes;
        self.has_other_tables |= next.has_other_tables;
        self.is_unordered |= next.is_unordered;
    }
}

/// The partitions of a batch, or of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Partitions {
    pub(super) runs: Vec<PartitionRun>,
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

    /// The run of a partition.
    pub(super) fn get(&self, topic: &str, partition: i64) -> Option<&PartitionRun> {
        let found = self
            .runs
            .binary_search_by(|run| (&*run.topic, run.partition).cmp(&(topic, partition)));
        self.runs.get(found.ok()?)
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
}
