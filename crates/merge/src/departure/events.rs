//! What the events of a batch tell departures, and the values that go back into events.

use std::sync::Arc;

use arrow::array::ArrayRef;
use arrow::buffer::BooleanBuffer;
use arrow::row::Rows;
use tidegate_change::sequence::SequenceBytes;

use super::rows::column_of;
use super::{Carried, Departure, KeyChangeStatus, KeyChangeUpsert, one_row};
use crate::group::authored::EventLeaves;
use crate::sequences::{handle, position};
use crate::{EventKind, Events, MergeMode, MergeRules, PayloadColumn, Result, Stored};

/// Events that are key changes or belong to old keys.
#[derive(Debug)]
pub struct DepartureEvents<'a> {
    rules: &'a MergeRules,
    events: Events,
    leaves: EventLeaves,
    sequences: Rows,
}

impl<'a> DepartureEvents<'a> {
    /// Prepares some events.
    ///
    /// # Errors
    /// `INTERNAL` if they do not match the layout.
    pub fn new(rules: &'a MergeRules, events: Events) -> Result<Self> {
        events.check(rules)?;
        let events = events.with_own_payload()?;
        Ok(Self {
            rules,
            leaves: EventLeaves::new(rules, &events)?,
            sequences: rules.encoder.encode(&events.sequence)?,
            events,
        })
    }

    /// The sequence of an event.
    #[must_use]
    pub fn sequence(&self, event: u32) -> SequenceBytes {
        SequenceBytes::from_row(self.sequences.row(position(event)))
    }

    /// Sorts events in the order in which they apply (R-T1).
    pub fn sort(&self, events: &mut [u32]) {
        events.sort_by_key(|event| (self.bytes(*event), self.events.kinds[position(*event)]));
    }

    /// Makes an event the upsert half of a departure. `carried` says which payload columns the batch has (R-N5).
    pub fn give_change(&self, departure: &mut Departure, event: u32, carried: &[bool]) {
        if departure.change.is_some() {
            return;
        }
        let columns = || self.rules.leaves.iter().map(|leaf| leaf.column);
        let is_lacking = |column: usize| lacks(&self.events.payload[column], position(event));
        departure.change = Some(KeyChangeUpsert {
            new_key: one_row(&self.events.keys, position(event)),
            lacking: columns().map(is_lacking).collect(),
            required: columns().map(|at| is_lacking(at) && carried[at]).collect(),
            has_lost_column: false,
            status: KeyChangeStatus::Waiting,
            delivered: None,
        });
    }

    /// Gives a departure the sorted events of its old key.
    ///
    /// # Errors
    /// `INTERNAL` if values cannot be compared.
    pub fn give_events(&self, departure: &mut Departure, events: &[u32]) -> Result<()> {
        let is_delete = |event: &u32| self.events.kinds[position(*event)] == EventKind::Delete;
        let below = events.partition_point(|event| self.bytes(*event) < &*departure.sequence.0);
        let (below, rest) = events.split_at(below);
        if !departure.is_deleted && rest.iter().any(is_delete) {
            (departure.is_deleted, departure.is_modified) = (true, true);
        }
        let mut last_full = None;
        for event in below.iter().rev() {
            if last_full.is_some_and(|full| self.bytes(*event) < full) {
                break;
            }
            let sequence = self.sequence(*event);
            if is_delete(event) {
                let mut cells = departure.cells.iter().flatten();
                let clears = match self.rules.mode {
                    MergeMode::Last => true,
                    // A flagged row keeps its values until the next upsert (R-L0).
                    MergeMode::Flagged => cells.any(|(set_at, _)| *set_at >= sequence),
                    MergeMode::First | MergeMode::Once => false,
                };
                if clears {
                    departure.raise_cut(Some(sequence));
                    break;
                }
                continue;
            }
            for (leaf, values) in self.leaves.values.iter().enumerate() {
                if let Some(values) = values
                    .as_ref()
                    .filter(|_| self.leaves.authors(leaf, *event))
                {
                    departure.offer(leaf, (sequence.clone(), values.slice(position(*event), 1)))?;
                }
            }
            if self.leaves.is_full(*event) {
                last_full = Some(self.bytes(*event));
            }
        }
        Ok(())
    }

    fn bytes(&self, event: u32) -> &[u8] {
        self.sequences.row(position(event)).data()
    }
}

/// Fills the columns that upserts of distinct keys lack from their own older rows; `stored.refs` has one entry per event.
///
/// # Errors
/// `INTERNAL` if the events or rows do not match the layout.
pub fn inherit(rules: &MergeRules, events: Events, stored: &Stored<'_>) -> Result<Events> {
    let is_whole = |column: &PayloadColumn| column.values.is_some() && column.authored.is_none();
    if events.payload.iter().all(is_whole) {
        return Ok(events);
    }
    let known = DepartureEvents::new(rules, events)?;
    let required = vec![false; rules.payload.len()];
    let departure = |event| {
        let mut departure = Departure::new(rules, known.sequence(event));
        known.give_change(&mut departure, event, &required);
        departure
    };
    let mut departures: Vec<Departure> = (0..handle(known.events.len())).map(departure).collect();
    Departure::take_stored(
        rules,
        &mut departures.iter_mut().collect::<Vec<_>>(),
        stored,
    )?;
    let mut carried = Vec::with_capacity(departures.len());
    for mut departure in departures {
        carried.extend(departure.conclude(rules, false)?);
    }
    let payload = filled_payload(
        rules,
        &known.events.payload,
        &carried.iter().collect::<Vec<_>>(),
    )?;
    Ok(Events {
        payload,
        ..known.events
    })
}

fn lacks(column: &PayloadColumn, row: usize) -> bool {
    column.values.is_none()
        || column
            .authored
            .as_ref()
            .is_some_and(|bits| !bits.value(row))
}

/// The payload of some events with the columns that they lack filled in; `carried` has one entry per event.
///
/// # Errors
/// `INTERNAL` if the payload does not match the layout.
pub fn filled_payload(
    rules: &MergeRules,
    payload: &[PayloadColumn],
    carried: &[&Carried],
) -> Result<Vec<PayloadColumn>> {
    let fill = |(at, column): (usize, &PayloadColumn)| {
        let leaves = || rules.leaves.iter().enumerate();
        let is_filled = BooleanBuffer::collect_bool(carried.len(), |row| {
            let is_given =
                |leaf: usize| carried[row].values[leaf].is_some() || carried[row].withdrawn[leaf];
            lacks(column, row)
                && leaves().any(|(number, leaf)| leaf.column == at && is_given(number))
        });
        if is_filled.count_set_bits() == 0 {
            return Ok(column.clone());
        }
        let mut parts: Vec<ArrayRef> = Vec::with_capacity(rules.leaves.len());
        for (number, leaf) in leaves() {
            if leaf.column != at {
                parts.push(leaf.nulls(0));
                continue;
            }
            let own = column
                .values
                .as_ref()
                .map(|all| leaf.values(all))
                .transpose()?;
            let value = |row: usize| match is_filled.value(row) {
                true => carried[row].values[number].as_ref().map(Arc::clone),
                false => own.as_ref().map(|own| own.slice(row, 1)),
            };
            let values: Vec<_> = (0..carried.len()).map(value).collect();
            parts.push(column_of(
                &leaf.data_type,
                values.iter().map(Option::as_ref),
            )?);
        }
        let is_set = |row| is_filled.value(row) || !lacks(column, row);
        Ok(PayloadColumn {
            values: Some(
                rules
                    .leaves
                    .assemble(at, &rules.payload[at].data_type, &parts)?,
            ),
            authored: Some(BooleanBuffer::collect_bool(carried.len(), is_set)),
        })
    };
    payload.iter().enumerate().map(fill).collect()
}
