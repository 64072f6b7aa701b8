//! Turns lone Kafka tombstones into deletes, or stops the table where their table or position is unknown.
//!
//! A delete is ordered directly after the earlier changes of its partition or, if the row may have come from elsewhere,
//! directly before the next one. Without a next change, it is ordered after all known changes, which is too late if
//! the connector is resending or the partition lags. So its key gets a [`Floor`], above which the key's following
//! changes are raised until the partition has passed it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_change::spec::ScdType;
use tidegate_change::{TableSpec, Warning, WarningCode};

use super::owned_position::OwnedPosition;
use super::partitions::{Orphan, PartitionRun, Partitions};
use super::position::Position;

/// Floors that a table stores for one partition.
const FLOORS_MAX: usize = 32;

/// Why a tombstone cannot be applied.
#[derive(Clone, Copy, Debug)]
struct TombstoneObstacle {
    cause: &'static str,
    remedy: &'static str,
}

const SKIPPED: TombstoneObstacle = TombstoneObstacle {
    cause: "a tombstone has no delete before it, and nothing shows where it belongs among the table's changes, so its row \
        would remain",
    remedy: "with `sequence_by`, set `ties: later_batch`, and otherwise continue, and then take a new snapshot with \
        `source.on_resnapshot: sync`, which deletes the rows that it lacks",
};
const UNUSABLE_KEY: TombstoneObstacle = TombstoneObstacle {
    cause: "a tombstone has no delete before it, and its key lacks the table's key columns or does not show its table, so \
        its row would remain",
    remedy: "add those columns to the connector's message.key.columns, continue, and then take a new snapshot with \
        `source.on_resnapshot: sync`, which deletes the rows that it lacks",
};
const UNNAMED: TombstoneObstacle = TombstoneObstacle {
    cause: "a tombstone has no delete before it, and neither its topic nor its key names this table, so its row may remain",
    remedy: "end the topic's name with the table's, or set the router's key.enforce.uniqueness, continue, and then take a new snapshot \
        with `source.on_resnapshot: sync`, which deletes the rows that it lacks",
};
const UNORDERED: &str = "a tombstone has no delete before it, and was skipped because its dump is out of order; unless \
    that delete is still to come, take a new snapshot with `source.on_resnapshot: sync`";
const HISTORY: &str = "a tombstone has no delete before it, so its version ends too early, and versions are \
    missing if they were compacted; read history tables from topics that have delete events and cleanup.policy=delete";
const MISORDERED: &str = "changes were resent or arrived late around tombstones that had no delete before them, so a \
    row may be missing or remain; take a new snapshot with `source.on_resnapshot: sync`";

/// What a table held before a batch.
pub(super) struct PriorRows<'a> {
    /// Whether it has taken any event or snapshot.
    pub(super) has_changes: bool,
    /// The sequence of its latest truncate or resync.
    pub(super) truncate: Option<&'a Value>,
}

/// A tombstone that was ordered after a position, without a later change to confirm that.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Floor {
    offset: i64,
    after: OwnedPosition,
}

impl Floor {
    /// How far the key's record at an offset is raised.
    fn steps(&self, offset: i64) -> i64 {
        offset.saturating_sub(self.offset).saturating_add(1)
    }

    fn at(&self, offset: i64) -> OwnedPosition {
        self.after.raised(self.steps(offset))
    }
}

/// What a table remembers of a partition's deletes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Applied {
    /// The offset and position of the latest.
    latest: (i64, OwnedPosition),
    /// By the digest of the key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    floors: BTreeMap<u64, Floor>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_dropped_floors: bool,
}

impl Applied {
    /// Whether a batch that starts with this change may lose to a tombstone before it, or beat one after it.
    /// `is_late` tells that higher offsets have arrived before.
    fn is_contradicted(&self, (offset, position): &(i64, OwnedPosition), is_late: bool) -> bool {
        match *offset < self.latest.0 {
            true => *position > self.latest.1,
            false => {
                let is_unprotected = self.has_dropped_floors || (is_late && self.floors.is_empty());
                is_unprotected && *position <= self.latest.1
            }
        }
    }
}

/// The decisions for one partition in one batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Decisions {
    /// By offset. The position is None if the table's sequence is the record's place.
    deletes: BTreeMap<i64, Option<OwnedPosition>>,
    floors: BTreeMap<u64, Floor>,
    /// Changes up to this truncate are never raised, because that would restore their rows.
    truncated: Option<OwnedPosition>,
}

/// The decisions for one batch, by topic and partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tombstones(BTreeMap<String, BTreeMap<i64, Decisions>>);

impl Tombstones {
    /// None unless this record is a delete.
    pub(crate) fn get(
        &self,
        topic: &str,
        partition: i64,
        offset: i64,
    ) -> Option<&Option<OwnedPosition>> {
        self.0.get(topic)?.get(&partition)?.deletes.get(&offset)
    }

    /// The position of a change that would otherwise lose to an earlier tombstone of its key.
    pub(crate) fn raise(
        &self,
        (topic, partition, offset): (&str, i64, i64),
        position: &Position<'_>,
        key: impl FnOnce() -> u64,
    ) -> Option<Position<'_>> {
        let decisions = self.0.get(topic)?.get(&partition)?;
        let floor = decisions.floors.get(&key())?;
        let own = OwnedPosition::of(position);
        let is_raised = position.is_known()
            && floor.offset < offset
            && own < floor.at(offset)
            && Some(&own) > decisions.truncated.as_ref();
        is_raised.then(|| Position {
            commit_micros: position.commit_micros,
            ..floor.after.borrowed(floor.steps(offset))
        })
    }
}

impl Partitions {
    /// Adds a batch to a table's partitions, and decides its tombstones.
    pub(super) fn advance(
        &mut self,
        spec: &TableSpec,
        batch: &Self,
        prior: &PriorRows<'_>,
        warnings: &mut Vec<Warning>,
    ) -> Tombstones {
        let mut tombstones = Tombstones::default();
        if !spec.follows_changes() {
            return tombstones;
        }
        self.has_untracked |= prior.has_changes && self.runs.is_empty();
        let stored: Vec<String> = self.runs.iter().map(|run| run.topic.clone()).collect();
        self.extend(batch.clone());
        let is_unordered = self.runs.iter().any(|run| run.is_unordered);
        let mut kept = Vec::new();
        for runs in self.runs.chunk_by_mut(|a, b| a.topic == b.topic) {
            let mut topic = Topic::of(spec, runs, prior);
            let is_other = |name: &String| runs.first().is_some_and(|run| *name != run.topic);
            topic.has_foreign_rows |= self.has_untracked || stored.iter().any(is_other);
            for run in runs {
                run.is_unordered = is_unordered;
                if let Some(read) = batch.get(&run.topic, run.partition) {
                    let is_late = read.offset < run.offset;
                    let decisions = topic.resolve(run, is_late, warnings);
                    if !decisions.deletes.is_empty() || !decisions.floors.is_empty() {
                        let partitions = tombstones.0.entry(run.topic.clone()).or_default();
                        partitions.insert(run.partition, decisions);
                    }
                }
                kept.extend(topic.is_own.then(|| run.clone()));
            }
        }
        self.has_untracked &= !kept.is_empty();
        self.runs = kept;
        tombstones
    }
}

/// What a topic is to a table.
struct Topic<'a> {
    spec: &'a TableSpec,
    is_own: bool,
    /// Whether it has changes of other tables.
    is_shared: bool,
    /// Whether the table has rows that did not come from its known records.
    has_foreign_rows: bool,
    /// Whether it has several partitions.
    is_partitioned: bool,
    table: Option<(String, String)>,
    /// In any partition. Keys move between partitions when some are added.
    highest: Option<OwnedPosition>,
    truncated: Option<OwnedPosition>,
    /// The position of the latest resync, which all rows have at least.
    resynced: Option<OwnedPosition>,
    /// Whether there was a resync whose position cannot be compared.
    has_opaque_resync: bool,
}

impl<'a> Topic<'a> {
    fn of(spec: &'a TableSpec, runs: &[PartitionRun], prior: &PriorRows<'_>) -> Self {
        let highest = runs.iter().filter_map(|run| run.highest.as_ref()).max();
        let truncated = runs.iter().filter_map(|run| run.truncated.as_ref()).max();
        let cleared = prior.truncate.zip(highest);
        let cleared = cleared.map(|(sequence, like)| like.parse_like(sequence));
        let resynced = cleared.clone().flatten();
        let resynced = resynced.filter(|own| Some(own) > truncated);
        Self {
            spec,
            is_own: runs.iter().any(|run| run.has_own_changes),
            is_shared: runs.iter().any(|run| run.has_other_tables),
            has_foreign_rows: prior.truncate.is_some()
                && (truncated.is_none() || resynced.is_some()),
            is_partitioned: runs.len() > 1,
            table: runs.iter().find_map(|run| run.table.clone()),
            highest: highest.cloned(),
            truncated: truncated.cloned(),
            resynced,
            has_opaque_resync: cleared == Some(None),
        }
    }

    fn has_history(&self) -> bool {
        self.spec.stored_as_scd_type == ScdType::Two
    }

    /// Whether a tombstone is this table's. A topic that is not named after it may have tables that were not seen.
    fn is_named(&self, topic: &str, orphan: &Orphan) -> bool {
        match (&orphan.origin, &self.table) {
            // Readers have compared it with this setting.
            (Some(_), _) if self.spec.source.table.is_some() => true,
            (Some(origin), Some((qualifier, table))) => {
                ends_with_name(origin, &format!("{qualifier}.{table}"))
            }
            (None, Some((_, table))) => !self.is_shared && ends_with_name(topic, table),
            (_, None) => !self.is_shared,
        }
    }

    /// Turns the orphans of a run into deletes and warnings.
    fn resolve(
        &self,
        run: &mut PartitionRun,
        is_late: bool,
        warnings: &mut Vec<Warning>,
    ) -> Decisions {
        let mut decisions = Decisions {
            truncated: self.truncated.clone(),
            ..Decisions::default()
        };
        let first = run.first.take();
        if let Some(applied) = &mut run.applied {
            decisions.floors.clone_from(&applied.floors);
            let first = first.filter(|first| applied.is_contradicted(first, is_late));
            if let Some((offset, _)) = first {
                let place = format!("{}/{} offset {offset}", run.topic, run.partition);
                warnings.push(Warning::new(WarningCode::Misordered, MISORDERED).at(place));
                // The topic may have been recreated, and then every batch would warn.
                run.applied.take_if(|applied| offset < applied.latest.0);
            }
        }
        let orphans = std::mem::take(&mut run.orphans);
        let unbounded = orphans.values().filter(|own| own.before.is_none());
        let has_room = unbounded.count() + decisions.floors.len() <= FLOORS_MAX;
        for (offset, orphan) in orphans.iter().filter(|(_, own)| self.may_have_row(own)) {
            let warning = |code, message| Warning::new(code, message).at(orphan.at.to_string());
            let skipped = |obstacle: TombstoneObstacle| {
                warning(WarningCode::TombstoneSkipped, obstacle.cause).with_remedy(obstacle.remedy)
            };
            let is_derived = self.spec.sequence_by.is_none();
            // Its delete is probably only late, so the table continues.
            if (run.is_unordered || orphan.is_late && orphan.after.is_none())
                && !self.is_ordered_by_place()
            {
                warnings.push(warning(WarningCode::Misordered, UNORDERED));
                continue;
            }
            if let Some(obstacle) = self.obstacle(run, orphan) {
                warnings.push(skipped(obstacle));
                continue;
            }
            let position =
                is_derived.then(|| self.place(*offset, orphan, has_room, &mut decisions.floors));
            if position == Some(None) {
                warnings.push(skipped(SKIPPED));
                continue;
            }
            warnings.extend(
                self.has_history()
                    .then(|| warning(WarningCode::CompactedHistory, HISTORY)),
            );
            decisions.deletes.insert(*offset, position.flatten());
        }
        remember(run, &decisions);
        decisions
    }

    fn may_have_row(&self, orphan: &Orphan) -> bool {
        let is_selected = self.is_own || (orphan.may_be_selected && !self.is_shared);
        let may_follow_change = orphan.after.is_some()
            || orphan.is_late
            || self.is_partitioned
            || self.spec.sequence_by.is_some();
        let is_of_other_table =
            orphan.origin.is_some() && self.table.is_some() && !self.is_named("", orphan);
        is_selected
            && !is_of_other_table
            && ((self.is_own && may_follow_change) || self.has_foreign_rows)
    }

    /// Whether the table's sequence is the place of a record, which a tombstone has too.
    fn is_ordered_by_place(&self) -> bool {
        let by = self.spec.sequence_by.as_ref();
        by.is_some_and(|by| by.names().iter().all(|name| name.starts_with("_source_")))
    }

    /// Why a tombstone cannot be applied.
    fn obstacle(&self, run: &PartitionRun, orphan: &Orphan) -> Option<TombstoneObstacle> {
        let has_sequence = match &self.spec.sequence_by {
            Some(_) => orphan.can_be_undated || self.is_ordered_by_place(),
            None => !self.has_opaque_resync,
        };
        if !self.is_own || !has_sequence {
            return Some(SKIPPED);
        }
        if !self.is_named(&run.topic, orphan) {
            return Some(UNNAMED);
        }
        (!orphan.has_key_columns).then_some(UNUSABLE_KEY)
    }

    /// The position of a tombstone's delete. `has_room` tells that all floors of its partition can be stored.
    fn place(
        &self,
        offset: i64,
        orphan: &Orphan,
        has_room: bool,
        floors: &mut BTreeMap<u64, Floor>,
    ) -> Option<OwnedPosition> {
        let own = orphan.after.as_ref();
        let lowest = own.map(|after| after.raised(1));
        if orphan.is_late {
            return lowest;
        }
        let floor = floors.get(&orphan.key).map(|floor| floor.at(offset));
        // A next change that is not above the earlier ones was resent.
        if let Some(next) = orphan.before.as_ref().filter(|next| Some(*next) > own) {
            let may_have_moved = self.is_partitioned && !self.has_history();
            let is_tight = own.is_some() && own >= self.resynced.as_ref() && !may_have_moved;
            let highest = (!is_tight).then(|| next.lowered());
            return lowest.max(highest).max(floor);
        }
        let is_wide = own.is_none() || (has_room && !self.has_history());
        let after = own.max(self.highest.as_ref().filter(|_| is_wide));
        let after = after.max(self.resynced.as_ref())?.clone();
        if floor > Some(after.raised(1)) {
            return floor;
        }
        let position = after.raised(1);
        floors.insert(orphan.key, Floor { offset, after });
        Some(position)
    }
}

/// Stores the latest delete, and the floors that the partition has not passed.
fn remember(run: &mut PartitionRun, decisions: &Decisions) {
    let earlier = run.applied.take();
    let mut deletes = decisions.deletes.iter().rev();
    let latest = deletes.find_map(|(offset, position)| Some((*offset, position.clone()?)));
    let Some(latest) = latest.max(earlier.as_ref().map(|own| own.latest.clone())) else {
        return;
    };
    let floors = decisions.floors.iter();
    let mut open = floors.filter(|(_, floor)| Some(floor.at(run.offset)) > run.highest);
    let floors = open.by_ref().take(FLOORS_MAX);
    let floors: BTreeMap<_, _> = floors.map(|(key, floor)| (*key, floor.clone())).collect();
    let had_dropped = earlier.is_some_and(|own| own.has_dropped_floors) && !floors.is_empty();
    run.applied = Some(Applied {
        latest,
        has_dropped_floors: had_dropped || open.next().is_some(),
        floors,
    });
}

/// Whether a topic's name ends with these words. Kafka does not allow every character of a table's name.
fn ends_with_name(topic: &str, name: &str) -> bool {
    let words = |text: &str| {
        let text = text.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        format!("_{}", text.trim_start_matches('_').to_ascii_lowercase())
    };
    words(topic).ends_with(&words(name))
}
