//! Values that a key change takes along (R-K6).
//!
//! A key change leaves unavailable values unset. They are those of the old key just below the change's sequence. A
//! [`Departure`] collects that state from the stored row, from events and from earlier key changes, in any order and over
//! any number of batches. The delete that is the change's other half has the change's sequence, so it hides nothing.
//!
//! A carried value is set at the change's sequence. If a later batch finds a better one, a revision replaces it.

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

/// A row leaving its key at one sequence: a key change, or a delete that may turn out to be half of one.
#[derive(Clone, Debug)]
pub struct Departure {
    sequence: SequenceBytes,
    /// None while only an insert that does not name it has arrived.
    old_key: Option<Vec<ArrayRef>>,
    change: Option<Change>,
    /// Whether the old key's delete has arrived, and with it all earlier events of an ordered source.
    is_deleted: bool,
    /// Whether the cells include what the table held of the old key.
    has_stored: bool,
    /// The greatest delete or truncate below the sequence. It clears older cells.
    cut: Option<SequenceBytes>,
    cells: Vec<Option<Cell>>,
    is_modified: bool,
}

/// The upsert half of a key change. Its lists are by leaf.
#[derive(Clone, Debug)]
struct Change {
    new_key: Vec<ArrayRef>,
    lacking: Vec<bool>,
    /// The lacking leaves that are unavailable, as opposed to absent from the source (R-N5).
    required: Vec<bool>,
    /// Whether a required column has since been dropped, or merged into another.
    has_lost_column: bool,
    status: Status,
    /// What an earlier batch gave the new key; None in the batch that first has the change.
    delivered: Option<Vec<Option<ArrayRef>>>,
}

/// How far a key change is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// All values are known.
    Complete,
    /// Events that may supply values are still expected.
    Waiting,
    /// A value is unknown and no event is expected.
    Unresolved,
}

/// What a key change gives its new key.
#[derive(Clone, Debug)]
pub struct Carried {
    sequence: SequenceBytes,
    lacking: Vec<bool>,
    values: Vec<Option<ArrayRef>>,
    /// Leaves that were delivered and are unknown now, so that they become NULL.
    withdrawn: Vec<bool>,
    /// How far the change is resolved.
    pub status: Status,
    /// Whether the status is new in this batch.
    pub is_new_status: bool,
    /// Number of columns with an unknown value.
    pub unknown: u64,
    /// Whether the values differ from those that an earlier batch delivered.
    pub is_revision: bool,
}

impl Departure {
    /// A departure of which only the sequence is known.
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

    /// Sets the old key to a row of some key columns, unless it is known.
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

    /// Whether what the table holds of the old key has yet to be taken.
    #[must_use]
    pub fn needs_stored(&self, rules: &MergeRules) -> bool {
        // A history keeps every event, so it can wait until the delete turns out to be a key change.
        let can_wait = rules.layout.history.is_some() && self.change.is_none();
        self.old_key.is_some() && !self.has_stored && !can_wait
    }

    /// Whether this batch learned something that a later batch can use.
    #[must_use]
    pub fn needs_saving(&self, rules: &MergeRules) -> bool {
        self.is_modified && (self.change.is_some() || !self.needs_stored(rules))
    }

    /// Takes the rows of the old keys; `stored.refs` has one entry per departure. A row or tombstone at or above the
    /// departure has replaced the values, which stay unknown.
    ///
    /// # Errors
    /// `INTERNAL` if the rows do not match the layout.
    pub fn take_stored(
        rules: &MergeRules,
        departures: &mut [&mut Self],
        stored: &Stored<'_>,
    ) -> Result<()> {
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

    /// Takes one SCD 2 record of the old key. [`Self::finish_stored`] follows the last one.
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

    /// Notes that all stored state of the old key was taken.
    pub fn finish_stored(&mut self) {
        (self.has_stored, self.is_modified) = (true, true);
    }

    /// Takes what key changes gave the old key, by ascending sequence. It replaces what they gave before.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn take_carried(&mut self, earlier: &[Carried]) -> Result<()> {
        for carried in earlier.iter().rev() {
            if Some(&carried.sequence) < self.cut.as_ref() {
                break;
            }
            if carried.sequence >= self.sequence {
                continue;
            }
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

    /// What the new key gets; None for a delete alone. `awaits_earlier` says that a change to the old key is waiting.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn conclude(
        &mut self,
        rules: &MergeRules,
        awaits_earlier: bool,
    ) -> Result<Option<Carried>> {
        let key = self.old_key.as_deref().or_else(|| self.new_key());
        let truncates = rules.truncates(key.and_then(|key| rules.truncated_source(key, 0)));
        let truncate = truncates.filter(|own| **own < self.sequence).max();
        self.raise_cut(truncate.cloned());
        let values = self.values();
        let Some(change) = &mut self.change else {
            return Ok(None);
        };
        let leaves = || rules.leaves.iter().enumerate();
        let is_known =
            |column| leaves().any(|(at, leaf)| leaf.column == column && values[at].is_some());
        let mut unknown: Vec<usize> = leaves()
            .filter(|(at, leaf)| change.required[*at] && !is_known(leaf.column))
            .map(|(_, leaf)| leaf.column)
            .collect();
        unknown.dedup();
        let unknown = unknown.len() as u64 + u64::from(change.has_lost_column);
        let status = if !change.required.contains(&true) && unknown == 0 {
            Status::Complete
        } else if change.has_lost_column || (self.old_key.is_some() && !self.has_stored) {
            Status::Unresolved
        } else if !self.is_deleted || (unknown > 0 && awaits_earlier) {
            Status::Waiting
        } else if unknown > 0 {
            Status::Unresolved
        } else {
            Status::Complete
        };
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

    /// The values of the leaves that the change lacks. Without the stored state any of them could be stale.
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

    /// Keeps the later cell, and in a tie the greater value (R-T3).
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
