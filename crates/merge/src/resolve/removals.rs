//! Finds the upserts that a delete with the same sequence removes (R-T8).
//!
//! A delete often carries the `updated_at` of its row, so it ties with the upsert that it must remove. But some sources
//! send an update as an insert and a delete of the old values, which tie too. The values tell the two apart:
//!
//! ```text
//! events at sequence 5, in the source's order      row afterwards
//! upsert Lima, delete Lima                         none
//! upsert Lima, delete with only the key            none
//! upsert Lima, delete Oslo                         Lima, because the delete is an old image
//! upsert Lima, delete Lima, upsert Rome            Rome, with no value of the first upsert
//! ```
//!
//! A delete with other values is only proven to be an old image if it equals the row that the upsert replaced. Without that
//! proof it is reported as doubted, and the caller decides.
//!
//! `decide` lets a delete apply before the upserts of its sequence. This module therefore walks the events of each such
//! key in order, starting from its stored row, and reports the upserts and stored rows that `decide` must not see. Each
//! step depends only on what the table would store before it, so the end of a batch can fall anywhere.
//!
//! A soft-deleted row stays in the table. It records a delete that followed its tied upsert in its list of deletes,
//! whose other entries are above the row's sequence.

use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::compute::take;
use tidegate_change::source::OldImages;

use crate::group::instants::is_upsert;
use crate::resolve::state::State;
use crate::sequences::{NONE, handle, position};
use crate::values::Comparable;
use crate::{Error, Grouped, MergeMode, MergeRules, Result, Stored, StoredRef};

/// What tied deletes do to one key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyRemoval {
    /// Whether no value of the stored row remains.
    pub(super) drops_row: bool,
    /// With soft deletes: whether a delete follows the greatest upsert at its own sequence.
    pub(super) is_flagged: bool,
    /// Whether another delete at that sequence applies before the upsert.
    pub(super) has_tied_floor: bool,
}

/// What tied deletes do to the keys of a batch.
#[derive(Debug, Default)]
pub(crate) struct TiedDeletes {
    /// By event: whether it has no effect on the values. Empty if all have.
    pub(super) void: Vec<bool>,
    /// By group. Empty if no key has a tied delete.
    keys: Vec<KeyRemoval>,
    /// The group of each delete that was taken for an old image.
    pub(super) old_images: Vec<u32>,
    pub(super) evidence: OldImages,
}

/// The greatest upserts of a key so far, which have one sequence.
#[derive(Default)]
struct TopInstant {
    sequence: u32,
    /// The stored row, if it has that sequence.
    row: Option<u32>,
    /// Each upsert, with its place among the compared events.
    upserts: Vec<(usize, u32)>,
    /// The deletes of this batch that remove them.
    deletes: Vec<u32>,
    is_deleted: bool,
    has_floor: bool,
    /// The leaves in which an unproven old image differs from them.
    doubted: Vec<usize>,
}

/// The values of one leaf: by compared event, and by compared key.
struct TiedLeaf {
    leaf: usize,
    values: ArrayRef,
    events: Comparable,
    stored: Comparable,
}

/// The inputs from which the removals are found.
pub(crate) struct RemovalSearch<'a> {
    pub(crate) rules: &'a MergeRules,
    pub(crate) grouped: &'a Grouped,
    pub(crate) stored: &'a Stored<'a>,
    pub(crate) state: &'a State,
}

impl TiedDeletes {
    pub(super) fn of(&self, group: usize) -> KeyRemoval {
        self.keys.get(group).copied().unwrap_or_default()
    }

    fn leave_out(&mut self, grouped: &Grouped, events: impl IntoIterator<Item = u32>) {
        for event in events {
            self.void.resize(grouped.events.len(), false);
            self.void[position(event)] = true;
        }
    }

    fn remove(&mut self, grouped: &Grouped, group: usize, top: &TopInstant) {
        self.leave_out(grouped, top.upserts.iter().map(|(_, event)| *event));
        self.keys[group].drops_row |= top.row.is_some();
    }
}

impl RemovalSearch<'_> {
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub(crate) fn run(&self) -> Result<TiedDeletes> {
        let (groups, mut found) = (self.tied_groups(), TiedDeletes::default());
        if groups.is_empty() {
            return Ok(found);
        }
        found.keys = vec![KeyRemoval::default(); self.grouped.len()];
        let leaves = self.compared_leaves(&groups)?;
        let mut first = 0;
        for (number, group) in groups.into_iter().enumerate() {
            self.walk(&mut found, (group, number), first, &leaves);
            first += self.grouped.rows(group).len();
        }
        Ok(found)
    }

    /// The groups in which a delete may follow an upsert with its sequence, ascending.
    fn tied_groups(&self) -> Vec<usize> {
        let ties = &self.rules.ties;
        if !ties.removes() && self.rules.mode != MergeMode::Flagged {
            return Vec::new();
        }
        let is_tied = |(group, own): &(usize, &StoredRef)| {
            let mut events = self.grouped.event_rows(*group);
            if ties.checks.has_load && events.any(|event| self.is_overtaken_load(*group, event)) {
                return true;
            }
            let StoredRef::Row(row) = **own else {
                return ties.stored_wins() && matches!(own, StoredRef::Tombstone(_));
            };
            let sequence = self.state.rows.sequence(row);
            let meets =
                |event: &u32| !self.is_upsert(*event) && self.state.pool.is_equal(*event, sequence);
            ties.stored_wins()
                || self.is_flagged(row)
                || (ties.removes() && self.grouped.rows(*group).iter().any(meets))
        };
        let with_stored = self.stored.refs.iter().enumerate().filter(is_tied);
        let instants = self.grouped.instants.list.iter();
        let within = instants.filter(|instant| ties.is_ordered() && instant.is_mixed());
        let mut groups: Vec<usize> = with_stored.map(|(group, _)| group).collect();
        groups.extend(within.map(|instant| position(instant.group)));
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// The leaves for which some delete of these groups has a value.
    fn compared_leaves(&self, groups: &[usize]) -> Result<Vec<TiedLeaf>> {
        let (rules, grouped) = (self.rules, self.grouped);
        let events = groups.iter().flat_map(|group| grouped.event_rows(*group));
        let events: Vec<u32> = events.collect();
        let rows: UInt32Array = groups.iter().map(|group| self.row_of(*group)).collect();
        let mut leaves = Vec::new();
        for (leaf, description) in rules.leaves.iter().enumerate() {
            let has_value =
                |event: &u32| !self.is_upsert(*event) && grouped.leaves.authors(leaf, *event);
            if rules.ties.compared.binary_search(&leaf).is_ok()
                && events.iter().any(has_value)
                && let Some(own) = grouped
                    .leaves
                    .authored_values(&grouped.events, leaf, &events)?
            {
                let values = rules.as_stored(description.column, &own);
                let stored = take(&self.state.rows.values[leaf], &rows, None).map_err(|e| {
                    Error::internal("failed to gather stored values").with_source(e)
                })?;
                leaves.push(TiedLeaf {
                    leaf,
                    events: Comparable::new(&values)?,
                    stored: Comparable::new(&stored)?,
                    values,
                });
            }
        }
        Ok(leaves)
    }

    /// Applies the events of a key in order. `first` is the place of its first event among the compared ones, and
    /// `number` that of the key.
    fn walk(
        &self,
        found: &mut TiedDeletes,
        (group, number): (usize, usize),
        first: usize,
        leaves: &[TiedLeaf],
    ) {
        let (ties, grouped, pool) = (&self.rules.ties, self.grouped, &self.state.pool);
        let row = self.row_of(group);
        let stored = row.map_or(NONE, |row| self.state.rows.sequence(row));
        let mut top = TopInstant {
            sequence: stored,
            row,
            is_deleted: row.is_some_and(|row| self.is_flagged(row)),
            has_floor: row.is_some_and(|row| pool.is_equal(self.state.rows.floor(row), stored)),
            ..TopInstant::default()
        };
        let mut last_delete = NONE;
        let mut upserts = Vec::new();
        for (place, event) in (first..).zip(grouped.event_rows(group)) {
            if pool.is_below(event, stored) {
                continue;
            }
            let is_tied = pool.is_equal(event, top.sequence);
            if !self.is_upsert(event) {
                last_delete = event;
                let may_remove = ties.removes()
                    && grouped.late_deletes.newer_upsert(event) == NONE
                    && !(ties.stored_wins() && top.row.is_some());
                if !is_tied {
                    top.doubted.clear();
                    continue;
                }
                let differing = self.differing(leaves, (&top, number), place);
                if top.is_deleted || (may_remove && differing.is_empty()) {
                    top.is_deleted = true;
                    top.deletes.push(event);
                    top.doubted.clear();
                    continue;
                }
                top.has_floor = true;
                if may_remove {
                    found.old_images.push(handle(group));
                    // An update replaces the state before its last upsert, or before all upserts of its sequence.
                    let mut replaced = [top.upserts.len().min(1), top.upserts.len()].into_iter();
                    let is_proven = replaced.any(|count| {
                        let earlier = &upserts[..upserts.len() - count];
                        count > 0
                            && self.equals_state(leaves, (earlier, row.map(|_| number)), place)
                    });
                    found.evidence.is_proven |= is_proven;
                    top.doubted
                        .extend(differing.into_iter().filter(|_| !is_proven));
                }
            } else if (ties.stored_wins() && self.has_stored_delete(group, event))
                || self.is_overtaken_load(group, event)
            {
                found.leave_out(grouped, [event]);
            } else {
                if top.is_deleted {
                    found.remove(grouped, group, &top);
                }
                if top.is_deleted || !is_tied {
                    top = TopInstant {
                        sequence: event,
                        has_floor: pool.is_equal(last_delete, event)
                            || self.has_stored_delete(group, event),
                        ..TopInstant::default()
                    };
                }
                top.upserts.push((place, event));
                top.doubted.clear();
                upserts.push((place, event));
            }
        }
        let doubted = top.doubted.iter().map(|leaf| ties.column_of(*leaf));
        found.evidence.doubted_columns.extend(doubted);
        if top.is_deleted && self.rules.mode == MergeMode::Flagged {
            // The row keeps its values, including those of older upserts, which these deletes would clear.
            found.leave_out(grouped, top.deletes);
            let key = &mut found.keys[group];
            (key.is_flagged, key.has_tied_floor) = (true, top.has_floor);
        } else if top.is_deleted {
            found.remove(grouped, group, &top);
        }
    }

    /// Whether a delete has the values that a key had after these upserts, apart from its sequence. `stored` is the place
    /// of the key among the compared ones, if it has a stored row.
    fn equals_state(
        &self,
        leaves: &[TiedLeaf],
        (upserts, stored): (&[(usize, u32)], Option<usize>),
        delete: usize,
    ) -> bool {
        let is_compared = |tied: &&TiedLeaf| {
            tied.values.is_valid(delete) && !self.rules.ties.is_of_sequence(tied.leaf)
        };
        leaves.iter().filter(is_compared).all(|tied| {
            let is_author =
                |(_, event): &&(usize, u32)| self.grouped.leaves.authors(tied.leaf, *event);
            match (upserts.iter().rfind(is_author), stored) {
                (Some((place, _)), _) => tied.events.compare(delete, &tied.events, *place).is_eq(),
                (None, Some(key)) => tied.events.compare(delete, &tied.stored, key).is_eq(),
                (None, None) => false,
            }
        })
    }

    /// Whether an event is a row of a full load, and the table has an upsert or a delete with its sequence.
    fn is_overtaken_load(&self, group: usize, event: u32) -> bool {
        let is_tied = |row| {
            self.state
                .pool
                .is_equal(event, self.state.rows.sequence(row))
        };
        self.grouped.is_loaded(event)
            && (self.row_of(group).is_some_and(is_tied) || self.has_stored_delete(group, event))
    }

    /// The leaves in which a delete has another value than the one that was set at its sequence. `number` is the place of
    /// the key among the compared ones.
    fn differing(
        &self,
        leaves: &[TiedLeaf],
        (top, number): (&TopInstant, usize),
        delete: usize,
    ) -> Vec<usize> {
        let with_value = leaves.iter().filter(|own| own.values.is_valid(delete));
        let differing = with_value.filter(|own| {
            let mut upserts = top.upserts.iter();
            let author = upserts.rfind(|(_, event)| self.grouped.leaves.authors(own.leaf, *event));
            let is_stored = |row| {
                let sequence = self.state.rows.leaf_sequence(row, own.leaf);
                self.state.pool.is_equal(sequence, top.sequence)
            };
            match author {
                Some((place, _)) => own.events.compare(delete, &own.events, *place).is_ne(),
                None => {
                    top.row.is_some_and(is_stored)
                        && own.events.compare(delete, &own.stored, number).is_ne()
                }
            }
        });
        differing.map(|tied| tied.leaf).collect()
    }

    fn is_upsert(&self, event: u32) -> bool {
        is_upsert(self.rules, &self.grouped.events, event)
    }

    fn row_of(&self, group: usize) -> Option<u32> {
        let StoredRef::Row(row) = self.stored.refs[group] else {
            return None;
        };
        Some(row)
    }

    /// Whether a stored row was soft-deleted at its own sequence.
    fn is_flagged(&self, row: u32) -> bool {
        let rows = &self.state.rows;
        let first = rows.deletes(row).next();
        first.is_some_and(|delete| self.state.pool.is_equal(delete, rows.sequence(row)))
    }

    /// Whether the table stores a delete of the key with the sequence of an event.
    fn has_stored_delete(&self, group: usize, event: u32) -> bool {
        let (rows, tombstones) = (&self.state.rows, &self.state.tombstones);
        let (deciding, others) = match self.stored.refs[group] {
            StoredRef::Row(row) => (rows.floor(row), rows.deletes(row)),
            StoredRef::Tombstone(row) => (tombstones.sequence(row), tombstones.deletes(row)),
            StoredRef::Absent
            | StoredRef::Unread
            | StoredRef::Floored(_)
            | StoredRef::Newer
            | StoredRef::Raised => return false,
        };
        let mut deletes = others.chain([deciding]);
        deletes.any(|delete| self.state.pool.is_equal(delete, event))
    }
}
