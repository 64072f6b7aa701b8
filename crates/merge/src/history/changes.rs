//! The events of a batch as the history resolver takes them.

use std::sync::Arc;

use arrow::array::{Array, AsArray, TimestampMicrosecondArray};
use arrow::row::Rows;
use tidegate_change::sequence::SequenceBytes;

use super::image::{Image, Page};
use super::record::Bound;
use super::{HistoryRules, Reach};
use crate::sequences::position;
use crate::{ArrivalOf, EventKind, Events, Grouped, Result, group_by_arrival};

/// Events grouped by key.
#[derive(Debug)]
pub struct Changes {
    grouped: Grouped,
    page: Arc<Page>,
    leaves: usize,
    authors_future: bool,
    /// Whether the values of deletes matter (R-T8).
    compares_deletes: bool,
    sequences: Rows,
    times: Option<TimestampMicrosecondArray>,
}

/// An upsert or a delete.
#[derive(Debug)]
pub struct Event {
    /// Its row among the grouped events.
    pub row: u32,
    pub(super) at: Bound,
    /// None for a delete.
    pub(super) image: Option<Image>,
    /// The values of a delete that can remove a tied upsert (R-T8).
    pub(super) deleted: Option<Image>,
    /// Whether it repeats another event of the batch (R-U1).
    pub(super) is_copy: bool,
    /// Whether it replaces values that a key change carried (R-K6).
    pub(super) is_revision: bool,
    /// Whether it is a row of a full load, which loses a tie with a stored record (R-T7).
    pub(super) is_loaded: bool,
}

impl Event {
    /// The event's sequence.
    #[must_use]
    pub fn sequence(&self) -> &SequenceBytes {
        &self.at.sequence
    }
}

impl Changes {
    /// Groups events by key.
    ///
    /// # Errors
    /// `TABLE_WOULD_DIFFER` for a tie without an order; `INTERNAL` if the events do not match the layout.
    pub fn new(rules: &HistoryRules, events: Events, arrival: ArrivalOf<'_>) -> Result<Self> {
        let grouped = group_by_arrival(&rules.merge, events.with_own_payload()?, arrival)?;
        // Every instant is a row version.
        if grouped
            .instants
            .list
            .iter()
            .any(|instant| instant.is_undecided)
        {
            return Err(rules.merge.ties.unordered());
        }
        let values = &grouped.leaves.values;
        let leaves = rules
            .leaves
            .iter()
            .zip(values)
            .map(|(leaf, values)| match values {
                Some(values) => rules.merge.as_stored(leaf.column, values),
                None => leaf.nulls(grouped.events.len()),
            });
        let times = values.get(rules.leaves.len()).and_then(Option::as_ref);
        Ok(Self {
            page: Page::new(leaves.collect()),
            leaves: rules.leaves.len(),
            authors_future: rules.merge.layout.authors_future_columns,
            compares_deletes: rules.merge.ties.removes(),
            sequences: rules.merge.encoder.encode(&grouped.events.sequence)?,
            times: times.and_then(|times| times.as_primitive_opt().cloned()),
            grouped,
        })
    }

    /// The keys and their events.
    #[must_use]
    pub fn grouped(&self) -> &Grouped {
        &self.grouped
    }

    /// The events of a key, by ascending sequence.
    pub fn events(&self, key: usize) -> impl Iterator<Item = Event> + '_ {
        self.grouped.event_rows(key).map(|row| {
            let at = position(row);
            let times = self.times.as_ref().filter(|times| times.is_valid(at));
            let is_upsert = self.grouped.events.kinds[at] == EventKind::Upsert;
            let image = || Image::new(&self.page, at, self.inherited(row), self.authors_future);
            Event {
                row,
                at: Bound {
                    sequence: SequenceBytes::from_row(self.sequences.row(at)),
                    time: times.map(|times| times.value(at)),
                },
                image: is_upsert.then(image),
                deleted: (!is_upsert && self.compares_deletes).then(image),
                is_copy: self.grouped.instants.is_copy(row),
                is_revision: self.grouped.revisions.contains(&row),
                is_loaded: self.grouped.is_loaded(row),
            }
        })
    }

    /// What the events of a key can affect.
    #[must_use]
    pub fn reach(&self, rules: &HistoryRules, key: usize) -> Reach {
        // An event that opens a version clears the seeded leaves of those after it.
        let spared = |image: Option<Image>| {
            let mut leaves = image.map(|own| own.inherited).unwrap_or_default();
            leaves.retain(|leaf| !rules.seeded.contains(leaf));
            leaves
        };
        Reach::new(
            rules,
            self.events(key)
                .map(|event| (event.at.sequence, spared(event.image))),
        )
    }

    fn inherited(&self, row: u32) -> Vec<usize> {
        let leaves = &self.grouped.leaves;
        match leaves.is_full(row) {
            true => Vec::new(),
            false => (0..self.leaves)
                .filter(|leaf| !leaves.authors(*leaf, row))
                .collect(),
        }
    }
}
