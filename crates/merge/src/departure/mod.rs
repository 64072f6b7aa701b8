//! Finds the values that a row carries to its new key when its primary key changes (R-K6).
//!
//! A key change has two halves with the same sequence: a delete of the old key, and an upsert of the new key. The
//! source may omit unchanged values from the upsert, as PostgreSQL does for large (TOAST) columns. An ordinary update
//! would keep the stored value, but the new key has none. The omitted values are those that the old key had just below
//! the change's sequence.
//!
//! A [`Departure`] collects that state of the old key from its stored row, from events and from earlier key changes, in
//! any order and over any number of batches. For example:
//!
//! ```text
//! stored    key 1 at 10: body = "a"
//! batch 1   key 1 becomes key 2 at 30, body omitted    key 2 gets body = "a", set at sequence 30
//! batch 2   late update of key 1 at 20: body = "b"     a revision gives key 2 body = "b", still at sequence 30
//! ```
//!
//! The table keeps recent departures in a journal, which is how batch 2 finds the change although key 1 is deleted by
//! then.
//!
//! Invariant: a carried value is the latest known value of the old key below the change's sequence, unless an earlier
//! delete or truncate has cleared it. The change's own delete is not below that sequence, so it clears nothing. The
//! value is set at the change's sequence, so any later update of the new key overrides it.

mod events;
mod revisions;
mod rows;

use std::sync::Arc;

use arrow::array::ArrayRef;
use tidegate_change::sequence::SequenceBytes;

pub use events::{DepartureEvents, filled_payload, inherit};
pub use revisions::Revisions;
pub use rows::DepartureOutlines;

use crate::history::Record;
use crate::resolve::state::State;
use crate::sequences::NONE;
use crate::values::{Comparable, equal};
use crate::{Events, MergeRules, Result, Stored, StoredRef};

/// A leaf's value, as an array of one row, and the sequence that set it.
type Cell = (SequenceBytes, ArrayRef);

/// The state of a row that leaves its key at one sequence, through a key change or a delete that may turn out to be
/// half of one.
#[derive(Clone, Debug)]
pub struct Departure {
    sequence: SequenceBytes,
    /// The old key. It is `None` while only the insert half has arrived, and that does not name the old key.
    old_key: Option<Vec<ArrayRef>>,
    /// The upsert half. It is `None` while only the delete has arrived.
    change: Option<KeyChangeUpsert>,
    /// Whether the old key's delete has arrived, and with it all earlier events of an ordered source.
    is_deleted: bool,
    /// Whether `cells` includes the state that the table stored for the old key.
    has_stored: bool,
    /// The greatest delete or truncate of the old key below `sequence`. It clears older cells.
    cut: Option<SequenceBytes>,
    /// For each leaf, the old key's latest known value below `sequence`.
    cells: Vec<Option<Cell>>,
    /// Whether the departure has changed since it was created or loaded.
    is_modified: bool,
}

/// The upsert half of a key change. Except for the key, its lists have one item for each leaf.
#[derive(Clone, Debug)]
struct KeyChangeUpsert {
    new_key: Vec<ArrayRef>,
    /// The leaves that the upsert does not set.
    lacking: Vec<bool>,
    /// The lacking leaves whose values the source marks as unavailable, as opposed to columns that it does not have
    /// (R-N5).
    required: Vec<bool>,
    /// Whether a required column has since been dropped, or merged into another.
    has_lost_column: bool,
    status: KeyChangeStatus,
    /// The values that an earlier batch gave the new key. It is `None` in the batch in which the change first arrives.
    delivered: Option<Vec<Option<ArrayRef>>>,
}

/// How far a key change is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChangeStatus {
    /// All values are known.
    Complete,
    /// Events that may supply values are still expected.
    Waiting,
    /// A value is unknown and no event is expected.
    Unresolved,
}

/// The values that a key change gives its new key, and how far the change is resolved.
#[derive(Clone, Debug)]
pub struct Carried {
    sequence: SequenceBytes,
    lacking: Vec<bool>,
    values: Vec<Option<ArrayRef>>,
    /// The leaves whose value an earlier batch delivered but is unknown now, so that they become NULL.
    withdrawn: Vec<bool>,
    /// How far the change is resolved.
    pub status: KeyChangeStatus,
    /// Whether the status is new in this batch.
    pub is_new_status: bool,
    /// The number of required columns whose value is unknown.
    pub unknown: u64,
    /// Whether the values differ from those that an earlier batch delivered.
    pub is_revision: bool,
}

impl Departure {
    /// Creates a departure of which only the sequence is known.
    #[must_use]
    pub fn new(rules: &MergeRules, sequence: SequenceBytes) -> Self {
        Self {
            sequence,
            old_key: None,
            change: None,
            is_deleted: false,
            has_stored: false,
            cut: None,
            cells: vec![None; rules.leaves.len()],
            is_modified: false,
        }
    }

    /// Joins a stored delete and a stored insert that turned out to be the halves of one change.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        let (delete, insert) = match self.old_key {
            Some(_) => (self, other),
            None => (other, self),
        };
        Self {
            change: delete.change.or(insert.change),
            is_modified: true,
            ..delete
        }
    }

    /// Sets the old key to row `row` of the key columns `keys`, unless the old key is already known.
    pub fn name_old_key(&mut self, keys: &[ArrayRef], row: usize) {
        if self.old_key.is_none() {
            self.old_key = Some(one_row(keys, row));
            self.is_modified = true;
        }
    }

    /// The old key, as columns of one row.
    #[must_use]
    pub fn old_key(&self) -> Option<&[ArrayRef]> {
        self.old_key.as_deref()
    }

    /// The new key, as columns of one row.
    #[must_use]
    pub fn new_key(&self) -> Option<&[ArrayRef]> {
        self.change.as_ref().map(|change| &*change.new_key)
    }

    /// The sequence of both halves.
    #[must_use]
    pub fn sequence(&self) -> &SequenceBytes {
        &self.sequence
    }

    /// Returns whether the caller must still read the old key's stored state, and pass it to this departure.
    #[must_use]
    pub fn needs_stored(&self, rules: &MergeRules) -> bool {
        // An SCD type 2 table keeps every event, so the read can wait until the delete turns out to be a key change.
        let can_wait = rules.layout.history.is_some() && self.change.is_none();
        self.old_key.is_some() && !self.has_stored && !can_wait
    }

    /// Returns whether this batch added information that a later batch can use, so that the departure must be saved.
    #[must_use]
    pub fn needs_saving(&self, rules: &MergeRules) -> bool {
        self.is_modified && (self.change.is_some() || !self.needs_stored(rules))
    }

    /// Adds the stored state of the old keys to their departures. `stored.refs` has one entry for each departure.
    ///
    /// If a row or tombstone is at or above the departure's sequence, it has replaced the values that the departure
    /// needs, and those stay unknown.
    ///
    /// # Errors
    /// `INTERNAL` if the rows do not match the layout.
    pub fn take_stored(
        rules: &MergeRules,
        departures: &mut [&mut Self],
        stored: &Stored<'_>,
    ) -> Result<()> {
        // The stored rows are decoded as for a merge without events.
        let none = Events {
            keys: Vec::new(),
            sequence: crate::resolve::state::null_sequences(rules, 0),
            kinds: Vec::new(),
            payload: Vec::new(),
            payload_rows: None,
        };
        let state = State::new(rules, &none, (&[], departures.len()), stored)?;
        let encoded = state.pool.encoded(&rules.encoder)?;
        let bytes =
            |at: u32| (at != NONE).then(|| SequenceBytes::from_row(encoded.row(at as usize)));

        for (departure, found) in departures.iter_mut().zip(stored.refs) {
            let is_below = |at: u32| state.pool.compare_bytes(at, &departure.sequence).is_lt();
            match *found {
                StoredRef::Absent => {}
                StoredRef::Tombstone(row) if is_below(state.tombstones.sequence(row)) => {
                    departure.raise_cut(bytes(state.tombstones.sequence(row)));
                }
                StoredRef::Row(row) if is_below(state.rows.sequence(row)) => {
                    let is_deleted = state.rows.deletes(row).any(|delete| !is_below(delete));
                    departure.is_deleted |= is_deleted;
                    departure.raise_cut(bytes(state.rows.floor(row)));
                    for (leaf, values) in state.rows.values.iter().enumerate() {
                        if let Some(sequence) = bytes(state.rows.leaf_sequence(row, leaf)) {
                            departure.offer(leaf, (sequence, values.slice(row as usize, 1)))?;
                        }
                    }
                }
                StoredRef::Row(_)
                | StoredRef::Tombstone(_)
                | StoredRef::Unread
                | StoredRef::Floored(_)
                | StoredRef::Newer
                | StoredRef::Raised => continue,
            }
            departure.finish_stored();
        }
        Ok(())
    }

    /// Adds one SCD type 2 record of the old key. The caller must call [`Self::finish_stored`] after the last record.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn take_record(&mut self, record: &Record) -> Result<()> {
        let sequence = record.sequence();
        if *sequence >= self.sequence {
            self.is_deleted |= record.deletes();
            return Ok(());
        }

        if record.deletes() {
            self.raise_cut(Some(sequence.clone()));
        }
        record
            .set_values()
            .try_for_each(|(leaf, value)| self.offer(leaf, (sequence.clone(), value)))
    }

    /// Records that all stored state of the old key has been added.
    pub fn finish_stored(&mut self) {
        (self.has_stored, self.is_modified) = (true, true);
    }

    /// Adds the values that earlier key changes carried to the old key, as when key 1 became 2 before 2 became 3.
    ///
    /// `earlier` is in ascending order of sequence. Its values replace those that the same changes carried before.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn take_carried(&mut self, earlier: &[Carried]) -> Result<()> {
        for carried in earlier.iter().rev() {
            // Only changes from the cut up to, but excluding, this departure's sequence can supply values.
            if Some(&carried.sequence) < self.cut.as_ref() {
                break;
            }
            if carried.sequence >= self.sequence {
                continue;
            }

            // A carried value replaces an older cell. A cell at the same sequence came from the same change, and is
            // revised.
            for (leaf, cell) in self.cells.iter_mut().enumerate() {
                let (at, known) = cell.as_ref().map(|(at, value)| (at, value)).unzip();
                let value = carried.values[leaf].as_ref();
                let is_replaced = match at.cmp(&Some(&carried.sequence)) {
                    _ if !carried.lacking[leaf] => false,
                    std::cmp::Ordering::Less => value.is_some(),
                    std::cmp::Ordering::Equal => differ(known, value)?,
                    std::cmp::Ordering::Greater => false,
                };
                if is_replaced {
                    *cell = value.map(|value| (carried.sequence.clone(), Arc::clone(value)));
                    self.is_modified = true;
                }
            }
        }
        Ok(())
    }

    /// Computes the values that the new key gets, and updates the change's status. Returns `None` if only a delete has
    /// arrived.
    ///
    /// `awaits_earlier` specifies that an earlier change, whose new key is this old key, is still waiting for its own
    /// values.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn conclude(
        &mut self,
        rules: &MergeRules,
        awaits_earlier: bool,
    ) -> Result<Option<Carried>> {
        // A truncate below the change clears the old key's values, as a delete does.
        let key = self.old_key.as_deref().or_else(|| self.new_key());
        let truncates = rules.truncates(key.and_then(|key| rules.truncated_source(key, 0)));
        let truncate = truncates.filter(|own| **own < self.sequence).max();
        self.raise_cut(truncate.cloned());

        let values = self.values();
        let Some(change) = &mut self.change else {
            return Ok(None);
        };

        // A required column is unknown if none of its leaves has a value.
        let leaves = || rules.leaves.iter().enumerate();
        let is_known =
            |column| leaves().any(|(at, leaf)| leaf.column == column && values[at].is_some());
        let mut unknown: Vec<usize> = leaves()
            .filter(|(at, leaf)| change.required[*at] && !is_known(leaf.column))
            .map(|(_, leaf)| leaf.column)
            .collect();
        unknown.dedup();
        let unknown = unknown.len() as u64 + u64::from(change.has_lost_column);

        // The change waits while the old key's delete, or the values of an earlier change, may still arrive. It is
        // unresolved if a column or the old key's stored state is lost, or if a value is unknown after that wait.
        let status = if !change.required.contains(&true) && unknown == 0 {
            KeyChangeStatus::Complete
        } else if change.has_lost_column || (self.old_key.is_some() && !self.has_stored) {
            KeyChangeStatus::Unresolved
        } else if !self.is_deleted || (unknown > 0 && awaits_earlier) {
            KeyChangeStatus::Waiting
        } else if unknown > 0 {
            KeyChangeStatus::Unresolved
        } else {
            KeyChangeStatus::Complete
        };

        // Any difference from the values that an earlier batch delivered is a revision.
        let (mut is_revision, mut withdrawn) = (false, vec![false; values.len()]);
        for (leaf, before) in change.delivered.iter().flatten().enumerate() {
            is_revision |= differ(before.as_ref(), values[leaf].as_ref())?;
            withdrawn[leaf] = before.is_some() && values[leaf].is_none();
        }

        let is_new_status = change.delivered.is_none() || change.status != status;
        change.status = status;
        self.is_modified |= is_new_status;
        Ok(Some(Carried {
            sequence: self.sequence.clone(),
            lacking: change.lacking.clone(),
            values,
            withdrawn,
            status,
            is_new_status,
            unknown,
            is_revision,
        }))
    }

    /// Returns, for each leaf that the change lacks, the old key's value unless the cut has cleared it.
    ///
    /// All values are `None` until the stored state has been added, because that state could hold newer ones.
    fn values(&self) -> Vec<Option<ArrayRef>> {
        let lacking = self.change.iter().flat_map(|change| &change.lacking);
        let value = |(is_lacking, cell): (&bool, &Option<Cell>)| {
            let (sequence, value) = cell.as_ref().filter(|_| *is_lacking && self.has_stored)?;
            (Some(sequence) >= self.cut.as_ref()).then(|| Arc::clone(value))
        };
        lacking.zip(&self.cells).map(value).collect()
    }

    fn raise_cut(&mut self, delete: Option<SequenceBytes>) {
        if delete > self.cut {
            (self.cut, self.is_modified) = (delete, true);
        }
    }

    /// Stores `cell` as the value of a leaf if it has a higher sequence than the known one, or a greater value in a tie
    /// (R-T3).
    fn offer(&mut self, leaf: usize, cell: Cell) -> Result<()> {
        let wins = match &self.cells[leaf] {
            None => true,
            Some(known) if known.0 != cell.0 => known.0 < cell.0,
            Some(known) => Comparable::new(&cell.1)?
                .compare(0, &Comparable::new(&known.1)?, 0)
                .is_gt(),
        };
        if wins {
            (self.cells[leaf], self.is_modified) = (Some(cell), true);
        }
        Ok(())
    }
}

fn one_row(columns: &[ArrayRef], row: usize) -> Vec<ArrayRef> {
    columns.iter().map(|column| column.slice(row, 1)).collect()
}

fn differ(left: Option<&ArrayRef>, right: Option<&ArrayRef>) -> Result<bool> {
    Ok(match (left, right) {
        (Some(left), Some(right)) => !Arc::ptr_eq(left, right) && !equal(left, right)?.value(0),
        (left, right) => left.is_some() != right.is_some(),
    })
}
