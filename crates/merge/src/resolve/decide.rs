//! Decides the state of each key after a batch, from the key's events and its stored state.
//!
//! Events can arrive late, repeatedly and in any batch, so their sequences decide, and not their arrival. A table
//! therefore remembers enough about each key to judge any later event:
//!
//! - A row has the sequence of its greatest upsert, and a sequence for each *leaf*, which is a column or nested field
//!   that an event can set on its own.
//! - A row also has a *floor*: the greatest delete that is not above that upsert. No value from below the floor may
//!   appear.
//! - A deleted key has a *tombstone* with the sequence of its greatest delete.
//!
//! For example, these partial updates and deletes of one key arrive in separate batches, in an SCD type 1 table:
//!
//! ```text
//! event                      state afterwards                  reason
//! upsert at 20 sets total    row at 20, note is NULL
//! upsert at 10 sets note     row at 20, note from 10           no newer event has set note (R-D3)
//! delete at 15               row at 20, floor 15, note NULL    a late delete clears only older values (R-D4)
//! upsert at 12 sets note     unchanged                         the event is below the floor
//! delete at 30               tombstone at 30                   the delete is above the greatest upsert
//! upsert at 25               unchanged                         the event is below the tombstone (R-G3)
//! upsert at 40 sets total    row at 40, floor 30, note NULL    a newer upsert revives the key (R-D6)
//! ```
//!
//! Here, an upsert wins a tie with a delete; `removals` first takes out the upserts that such a delete removes. A
//! truncate acts like a delete of every key, but the table stores it once, and not in floors or tombstones. If
//! tombstones are purged, the greatest purged sequence is the *horizon*, and events of unknown keys at or below it are
//! not applied (R-G4), unless the spec has `late_after_retention: apply` (R-G5). The ids refer to `docs/internals/rules.md`.
//!
//! Invariant: the new state is the maximum of the stored state and the events, for the upsert, the delete and each
//! leaf. Order, batching and repetition therefore do not change it, apart from the exceptions that the rules list. SCD
//! type 0 and insert-only tables keep the first upsert instead.
//!
//! SCD type 2 tables use `crate::history` instead, which inserts a late event into the key's history. After upserts at
//! 10 and 30, a late delete at 20 gives the versions `[10, 20)` and `[30, open)`. After a delete at 40, a late upsert
//! at 35 with new values ends the second version at 35, and adds `[35, 40)`.
//!
//! This module moves no values. A `u32` sequence is a position in the pool of sequences, a `u32` source identifies an
//! event or a stored row, and `NONE` ranks below every sequence. `output` later gathers the values from those sources.

use std::cmp::Ordering;
use std::ops::Range;

use tidegate_change::mutants::{Mutant, is_on};
use tidegate_change::sequence::SequenceBytes;

use crate::group::reduce::Reduced;
use crate::resolve::removals::TiedDeletes;
use crate::resolve::state::State;
use crate::resolve::ties::{StoredTies, stored_value};
use crate::sequences::{NONE, handle, position};
use crate::{EventKind, Grouped, MergeMode, MergeRules, Stored, StoredRef};

/// What the batch does to the row of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// The key has no row before or after the batch. If it has a tombstone, that remains.
    Nothing,
    /// The stored row remains and is not rewritten, because the events are older or cannot replace it (R-0, R-I1). A
    /// late delete may still raise its floor, which is then stored in a separate file that the `add` action names.
    Stays,
    /// The key has a row after the batch, which may be identical to the stored row.
    Live,
    /// The key has no row after the batch, and it loses its stored row or gets a new tombstone.
    Dead,
}

/// The state of one key after the batch.
#[derive(Clone, Debug)]
pub(super) struct KeyOutcome {
    pub(super) fate: Fate,
    /// The sequence of the row's deciding upsert.
    pub(super) sequence: u32,
    /// The sequence of the key's deciding delete, excluding truncates. It becomes the row's floor, or the tombstone.
    pub(super) delete: u32,
    /// The source of all leaves, if they have the same one. Events are numbered first, and stored rows after them.
    source: u32,
    /// The position of the key's first leaf in [`OutcomePlan::leaf_sources`], or `NONE` if `source` supplies all.
    pub(super) slot: u32,
    /// With soft deletes: the positions in [`OutcomePlan::deletes`] of the key's deletes above the upsert.
    pub(super) deletes: Range<usize>,
    /// With soft deletes: the greatest delete or truncate above the upsert.
    pub(super) deleted_at: u32,
    /// Whether the internal columns differ from the stored ones, so that the row or tombstone must be written even if
    /// no visible value changes.
    pub(super) hidden_changed: bool,
    /// Whether the row keeps values that another engine wrote.
    pub(super) is_foreign: bool,
}

impl KeyOutcome {
    fn of(fate: Fate) -> Self {
        Self {
            fate,
            sequence: NONE,
            delete: NONE,
            source: NONE,
            slot: NONE,
            deletes: 0..0,
            deleted_at: NONE,
            hidden_changed: false,
            is_foreign: false,
        }
    }
}

/// The outcomes of all keys, in the order of their groups.
#[derive(Debug)]
pub(super) struct OutcomePlan {
    pub(super) outcomes: Vec<KeyOutcome>,
    /// The source and the sequence of each leaf, for the keys whose leaves differ in either.
    leaf_sources: Vec<u32>,
    leaf_sequences: Vec<u32>,
    pub(super) deletes: Vec<u32>,
}

impl OutcomePlan {
    /// Returns the event or stored row that supplies a leaf, or `NONE` if the leaf has no value.
    pub(super) fn leaf_source(&self, outcome: &KeyOutcome, leaf: usize) -> u32 {
        match outcome.slot {
            NONE => outcome.source,
            slot => self
                .leaf_sources
                .get(position(slot) + leaf)
                .copied()
                .unwrap_or(NONE),
        }
    }

    /// Returns the sequence at which a leaf was set.
    pub(super) fn leaf_sequence(&self, outcome: &KeyOutcome, leaf: usize) -> u32 {
        match outcome.slot {
            NONE => outcome.sequence,
            slot => self
                .leaf_sequences
                .get(position(slot) + leaf)
                .copied()
                .unwrap_or(NONE),
        }
    }

    /// Returns the soft deletes of a key that are above its upsert, in ascending order.
    pub(super) fn deletes(&self, outcome: &KeyOutcome) -> &[u32] {
        self.deletes
            .get(outcome.deletes.clone())
            .unwrap_or_default()
    }
}

/// The inputs from which the outcomes are decided.
pub(super) struct Decider<'a> {
    pub(super) rules: &'a MergeRules,
    pub(super) grouped: &'a Grouped,
    /// What the events come to, without those that `removals` leaves out.
    pub(super) reduced: &'a Reduced,
    pub(super) removals: &'a TiedDeletes,
    pub(super) stored: &'a Stored<'a>,
    pub(super) state: &'a State,
    pub(super) ties: &'a StoredTies,
    /// The purge horizon, if events of unknown keys at or below it are not applied (R-G4).
    pub(super) horizon: Option<&'a SequenceBytes>,
}

/// The two sides of one key's merge: its stored state and its events.
#[derive(Clone, Copy)]
struct Sides {
    /// The number of the key's group of events.
    group: usize,
    /// What the table stores for the key.
    own: StoredRef,
    /// The position of the stored row, if the key has one, it was read, and no tied delete removes it.
    row: Option<u32>,
    /// The sequence of that row, or `NONE`.
    stored_upsert: u32,
    /// The deciding upsert among the events, or `NONE`.
    upsert: u32,
}

impl Decider<'_> {
    /// Decides the outcome of every key.
    pub(super) fn plan(&self) -> OutcomePlan {
        let groups = self.grouped.len();
        let mut plan = OutcomePlan {
            outcomes: Vec::with_capacity(groups),
            leaf_sources: Vec::new(),
            leaf_sequences: Vec::new(),
            deletes: Vec::new(),
        };

        let mut deletes = Vec::new();
        for (group, own) in self.stored.refs.iter().enumerate() {
            let outcome = self.decide(&mut plan, &mut deletes, group, *own);
            plan.outcomes.push(outcome);
        }
        plan
    }

    /// Decides the outcome of one key by the table's merge mode. `deletes` is a buffer that is reused across keys.
    fn decide(
        &self,
        plan: &mut OutcomePlan,
        deletes: &mut Vec<u32>,
        group: usize,
        own: StoredRef,
    ) -> KeyOutcome {
        // The lookup may already have found that all events are older than the stored row, and change none of its
        // values. The row then stays, and a late delete above its floor (`Raised`) only becomes the new floor. The
        // lookup never decides this for a partially updated row, whose leaves have sequences of their own.
        let row = match own {
            StoredRef::Newer => return KeyOutcome::of(Fate::Stays),
            StoredRef::Raised => {
                let delete = self.reduced.delete.get(group);
                return KeyOutcome {
                    delete: delete.copied().unwrap_or(NONE),
                    ..KeyOutcome::of(Fate::Stays)
                };
            }
            StoredRef::Row(row) => (!self.removals.of(group).drops_row).then_some(row),
            StoredRef::Absent
            | StoredRef::Unread
            | StoredRef::Floored(_)
            | StoredRef::Tombstone(_) => None,
        };

        let upsert = self.reduced.upsert.get(group).copied().unwrap_or(NONE);
        let sides = Sides {
            group,
            own,
            row,
            stored_upsert: row.map_or(NONE, |row| self.state.rows.sequence(row)),
            upsert: self.taken(own, upsert),
        };

        match self.rules.mode {
            MergeMode::Last => self.decide_last(plan, sides),
            MergeMode::Flagged => self.decide_flagged(plan, deletes, sides),
            MergeMode::First => self.decide_first(plan, sides),
            MergeMode::Once => match own {
                StoredRef::Row(_)
                | StoredRef::Unread
                | StoredRef::Floored(_)
                | StoredRef::Newer
                | StoredRef::Raised => KeyOutcome::of(Fate::Stays),
                StoredRef::Absent | StoredRef::Tombstone(_) => self.decide_first(plan, sides),
            },
        }
    }

    /// Returns `event`, or `NONE` if its key is unknown and it is at or below the purge horizon.
    ///
    /// Such an upsert is rejected, because the key may have had a later delete whose tombstone was purged (R-G4). Such
    /// a delete is ignored, because the horizon already rejects everything that its tombstone would.
    fn taken(&self, own: StoredRef, event: u32) -> u32 {
        match self.horizon {
            Some(horizon) if own == StoredRef::Absent && event != NONE => {
                let order = self.state.pool.compare_bytes(event, horizon);
                if order.is_lt() || (order.is_eq() && !is_on(Mutant::HorizonIsOpen)) {
                    NONE
                } else {
                    event
                }
            }
            Some(_) | None => event,
        }
    }

    /// Decides a key whose upsert with the lowest sequence wins, and whose deletes are ignored (R-0).
    fn decide_first(&self, plan: &mut OutcomePlan, sides: Sides) -> KeyOutcome {
        let stays = matches!(sides.own, StoredRef::Row(_) | StoredRef::Unread);
        if sides.upsert == NONE || sides.own == StoredRef::Unread {
            return KeyOutcome::of(if stays { Fate::Stays } else { Fate::Nothing });
        }

        match (
            sides.row,
            self.state.pool.compare(sides.upsert, sides.stored_upsert),
        ) {
            (Some(_), Ordering::Greater) => KeyOutcome::of(Fate::Stays),
            (Some(_), Ordering::Equal) => self.live(plan, sides, NONE, NONE),
            (Some(_), Ordering::Less) | (None, _) => {
                // An older upsert replaces the stored row completely, so the row is built as if none were stored.
                let sides = Sides {
                    row: None,
                    stored_upsert: NONE,
                    ..sides
                };
                self.live(plan, sides, NONE, NONE)
            }
        }
    }

    /// Decides a key of an SCD type 1 table. The key has a row unless a delete or truncate is above its greatest upsert
    /// (R-D3 to R-D6, R-X2).
    fn decide_last(&self, plan: &mut OutcomePlan, sides: Sides) -> KeyOutcome {
        let pool = &self.state.pool;

        // The key's delete is the greater of the stored one, which is a floor or a tombstone, and the batch's.
        let stored_delete = match sides.own {
            StoredRef::Row(row) => self.state.rows.floor(row),
            StoredRef::Tombstone(row) | StoredRef::Floored(row) => {
                self.state.tombstones.sequence(row)
            }
            StoredRef::Absent | StoredRef::Unread | StoredRef::Newer | StoredRef::Raised => NONE,
        };
        let delete = self
            .reduced
            .delete
            .get(sides.group)
            .copied()
            .unwrap_or(NONE);
        let delete = pool.greater(stored_delete, self.taken(sides.own, delete));

        // If the greatest upsert is not below the cut, the key has a row, and the delete becomes its floor.
        let cut = pool.greater(delete, self.state.truncates(sides.group).greatest());
        let upsert = pool.greater(sides.stored_upsert, sides.upsert);
        let spoiled = is_on(Mutant::DeleteWinsTie) && pool.is_equal(upsert, cut);
        if upsert != NONE && !pool.is_below(upsert, cut) && !spoiled {
            return self.live(plan, sides, delete, cut);
        }

        // Otherwise the key has no row. It needs a new tombstone if it has a delete that no stored tombstone records.
        let hidden_changed = match sides.own {
            StoredRef::Tombstone(_) => !pool.is_equal(delete, stored_delete),
            StoredRef::Absent
            | StoredRef::Unread
            | StoredRef::Floored(_)
            | StoredRef::Newer
            | StoredRef::Raised
            | StoredRef::Row(_) => delete != NONE,
        };
        let had_row = matches!(
            sides.own,
            StoredRef::Row(_) | StoredRef::Unread | StoredRef::Floored(_)
        );
        let fate = if had_row || hidden_changed {
            Fate::Dead
        } else {
            Fate::Nothing
        };
        KeyOutcome {
            delete,
            hidden_changed,
            ..KeyOutcome::of(fate)
        }
    }

    /// Decides a key of a table with soft deletes. The row shows the greatest upsert, and is flagged as deleted if a
    /// delete or truncate is above that upsert (R-L0, R-L1).
    fn decide_flagged(
        &self,
        plan: &mut OutcomePlan,
        deletes: &mut Vec<u32>,
        sides: Sides,
    ) -> KeyOutcome {
        let pool = &self.state.pool;
        self.collect_deletes(deletes, sides);
        let upsert = pool.greater(sides.stored_upsert, sides.upsert);
        let start = plan.deletes.len();

        // A key without any upsert has no row to flag, so its tombstone keeps all its deletes for a late upsert.
        if upsert == NONE {
            let Some(greatest) = deletes.last().copied() else {
                return KeyOutcome::of(Fate::Nothing);
            };
            let hidden_changed = match sides.own {
                // `deletes` includes the stored deletes, so it differs from them only if it is longer.
                StoredRef::Tombstone(row) => {
                    self.state.tombstones.deletes(row).len() < deletes.len()
                }
                StoredRef::Absent
                | StoredRef::Unread
                | StoredRef::Floored(_)
                | StoredRef::Newer
                | StoredRef::Raised
                | StoredRef::Row(_) => true,
            };
            plan.deletes.append(deletes);
            let fate = if hidden_changed {
                Fate::Dead
            } else {
                Fate::Nothing
            };
            let deletes = start..plan.deletes.len();
            return KeyOutcome {
                delete: greatest,
                deletes,
                hidden_changed,
                ..KeyOutcome::of(fate)
            };
        }

        // The greatest delete at or below the upsert is the floor. It, or a greater such truncate, clears older leaves.
        // A delete that follows its tied upsert counts as above it (R-T8).
        let tied = self.removals.of(sides.group);
        let floors = deletes.partition_point(|own| match pool.compare(*own, upsert) {
            Ordering::Equal => !tied.is_flagged,
            Ordering::Less => true,
            Ordering::Greater => false,
        });
        let floor = match tied.has_tied_floor {
            true => upsert,
            false => floors.checked_sub(1).map_or(NONE, |at| deletes[at]),
        };
        let mut truncates = self.state.truncates(sides.group).all.clone();
        let truncated = truncates.rfind(|own| !pool.is_below(upsert, *own));
        let cut = pool.greater(floor, truncated.unwrap_or(NONE));

        // The row keeps all deletes above the upsert, because a late upsert can turn any of them into the floor.
        plan.deletes.extend(deletes.iter().skip(floors));
        let own = start..plan.deletes.len();
        let greatest = deletes.last().copied().unwrap_or(NONE);
        let greatest = pool.greater(greatest, self.state.truncates(sides.group).greatest());
        let stored = sides
            .row
            .map_or(0, |row| self.state.rows.deletes(row).len());

        let mut outcome = self.live(plan, sides, floor, cut);
        // If the upsert is unchanged, these deletes include the stored ones, so comparing their number is enough.
        outcome.hidden_changed |= own.len() != stored;
        outcome.deleted_at = if tied.is_flagged || pool.is_below(upsert, greatest) {
            greatest
        } else {
            NONE
        };
        outcome.deletes = own;
        outcome
    }

    /// Fills `deletes` with the key's distinct deletes, both stored and from the batch, in ascending order.
    fn collect_deletes(&self, deletes: &mut Vec<u32>, sides: Sides) {
        deletes.clear();
        match sides.own {
            StoredRef::Row(row) => {
                deletes.push(self.state.rows.floor(row));
                deletes.extend(self.state.rows.deletes(row));
            }
            StoredRef::Tombstone(row) => {
                deletes.extend(self.state.tombstones.deletes(row));
                deletes.push(self.state.tombstones.sequence(row));
            }
            StoredRef::Absent
            | StoredRef::Unread
            | StoredRef::Floored(_)
            | StoredRef::Newer
            | StoredRef::Raised => {}
        }

        let kinds = &self.grouped.events.kinds;
        let is_delete = |row: &&u32| {
            kinds.get(position(**row)) == Some(&EventKind::Delete)
                && self.taken(sides.own, **row) != NONE
        };
        deletes.extend(self.grouped.rows(sides.group).iter().filter(is_delete));

        deletes.retain(|own| *own != NONE);
        deletes.sort_by(|a, b| self.state.pool.compare(*a, *b));
        deletes.dedup_by(|a, b| self.state.pool.is_equal(*a, *b));
    }

    /// Returns the outcome of a key that has a row after the batch.
    ///
    /// `delete` becomes the row's floor. `cut` is the greater of that delete and the applicable truncate, and leaves
    /// that were set below it are cleared (R-N4).
    fn live(&self, plan: &mut OutcomePlan, sides: Sides, delete: u32, cut: u32) -> KeyOutcome {
        // An unknown key may have had a delete whose tombstone was purged. Its floor is therefore at least the horizon,
        // which keeps older events from filling the leaves that no event has set.
        let delete = match sides.own == StoredRef::Absent {
            true => self.state.pool.greater(delete, self.state.horizon),
            false => delete,
        };

        let mut outcome = self.supplied(plan, sides, delete, cut);
        let foreign = sides.row.filter(|row| self.state.rows.is_foreign(*row));
        outcome.is_foreign = foreign.is_some_and(|row| {
            let own = stored_value(self.grouped, row);
            (0..self.rules.leaves.len()).any(|leaf| plan.leaf_source(&outcome, leaf) == own)
        });
        outcome
    }

    /// Chooses the sources of a live row's leaves. It takes the whole row from one source if it can, and otherwise
    /// calls `mix`.
    fn supplied(&self, plan: &mut OutcomePlan, sides: Sides, delete: u32, cut: u32) -> KeyOutcome {
        let pool = &self.state.pool;
        let sequence = pool.greater(sides.stored_upsert, sides.upsert);
        let mut outcome = KeyOutcome {
            sequence,
            delete,
            ..KeyOutcome::of(Fate::Live)
        };

        // `whole` is the event that supplies every leaf on the side of the batch, if there is one.
        let whole = self.reduced.whole.get(sides.group).copied().unwrap_or(NONE);

        // Without a stored row, only the events supply values.
        let Some(row) = sides.row else {
            outcome.hidden_changed = true;
            outcome.source = whole;
            if whole == NONE {
                self.mix(plan, &mut outcome, sides, cut);
            }
            return outcome;
        };

        // With a stored row, the newer side supplies everything if it has set every leaf at its own sequence. In row
        // mode, a tie between two such sides is decided by their whole payloads (R-T2).
        outcome.hidden_changed = !pool.is_equal(sequence, sides.stored_upsert)
            || !pool.is_equal(delete, self.state.rows.floor(row));
        let own = stored_value(self.grouped, row);
        let full = self.state.rows.is_full(row);
        match pool.compare(sides.upsert, sides.stored_upsert) {
            Ordering::Less if full => outcome.source = own,
            Ordering::Greater if whole != NONE => outcome.source = whole,
            Ordering::Equal if self.rules.row_mode && whole != NONE && full => {
                let wins = self
                    .against_stored(self.ties.compare_payload(whole))
                    .is_gt()
                    && !self.state.rows.is_foreign(row)
                    && !is_on(Mutant::StoredWinsTie);
                outcome.source = if wins { whole } else { own };
            }
            Ordering::Less | Ordering::Equal | Ordering::Greater => {
                self.mix(plan, &mut outcome, sides, cut);
            }
        }
        outcome
    }

    /// Ranks an event against a stored value with the same sequence, given the order of their values.
    ///
    /// With `ties: later_batch`, the values do not matter (R-T7, R-T9).
    fn against_stored(&self, values: Ordering) -> Ordering {
        if self.rules.ties.later_wins {
            Ordering::Greater
        } else if self.rules.ties.stored_wins() {
            Ordering::Less
        } else {
            values
        }
    }

    /// Takes each leaf from the event or stored row that set it at the greatest sequence (R-N3, R-T3).
    fn mix(&self, plan: &mut OutcomePlan, outcome: &mut KeyOutcome, sides: Sides, cut: u32) {
        let pool = &self.state.pool;
        let start = plan.leaf_sources.len();

        for leaf in 0..self.rules.leaves.len() {
            let event = self.taken(sides.own, self.reduced.leaf_row(sides.group, leaf));
            let stored = sides
                .row
                .map_or(NONE, |row| self.state.rows.leaf_sequence(row, leaf));
            let foreign = sides.row.is_some_and(|row| self.state.rows.is_foreign(row));

            // In a tie, another engine's value stays, a revised key change wins, and otherwise the values decide.
            let order = pool.compare(event, stored).then_with(|| match event {
                NONE => Ordering::Equal,
                _ if foreign => Ordering::Less,
                event if self.grouped.revisions.contains(&event) => Ordering::Greater,
                event => self.against_stored(self.ties.compare_leaf(event, leaf)),
            });
            let (source, sequence) = match (order, sides.row) {
                (Ordering::Greater, _) => (event, event),
                (Ordering::Less | Ordering::Equal, Some(row)) if stored != NONE => {
                    (stored_value(self.grouped, row), stored)
                }
                (Ordering::Less | Ordering::Equal, _) => (NONE, NONE),
            };

            // A value that was set before a delete or truncate does not survive it (R-N4).
            let cleared = pool.is_below(sequence, cut) && !is_on(Mutant::LeavesOutliveDeletes);
            let (source, sequence) = if cleared {
                (NONE, NONE)
            } else {
                (source, sequence)
            };

            outcome.hidden_changed |= sides.row.is_some() && !pool.is_equal(sequence, stored);
            plan.leaf_sources.push(source);
            plan.leaf_sequences.push(sequence);
        }

        // If all leaves have the same source and the row's sequence, the outcome needs no entries for single leaves.
        let sources = plan.leaf_sources.get(start..).unwrap_or_default();
        let sequences = plan.leaf_sequences.get(start..).unwrap_or_default();
        let first = sources.first().copied().unwrap_or(NONE);
        let one = sources.iter().all(|source| *source == first)
            && sequences
                .iter()
                .all(|own| pool.is_equal(*own, outcome.sequence));
        if one {
            plan.leaf_sources.truncate(start);
            plan.leaf_sequences.truncate(start);
            outcome.source = first;
        } else {
            outcome.slot = handle(start);
        }
    }
}
