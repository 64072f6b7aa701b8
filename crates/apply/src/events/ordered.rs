//! Events whose parts cover disjoint key ranges, as those of a sorted export do. They need no hash partitioning.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::row::{RowConverter, SortField};
use tidegate_change::{Error, Result};

use crate::events::backlog::EventReader;
use crate::events::event_part::EventPart;
use crate::spill::SpilledBatch;

/// A key in Arrow's row format.
pub(crate) type Key = Box<[u8]>;

/// Disjoint key ranges: the last key of each by its first.
#[derive(Debug, Default)]
pub(crate) struct KeyRanges(BTreeMap<Key, Key>);

impl KeyRanges {
    /// Adds the ranges of parts and returns their first keys; None if one of them overlaps another range.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn add_all(&mut self, parts: &[EventPart]) -> Result<Option<Vec<Key>>> {
        parts
            .iter()
            .map(|part| Ok(range_of(part)?.and_then(|range| self.add(range))))
            .collect()
    }

    fn add(&mut self, (first, last): (Key, Key)) -> Option<Key> {
        let before = self.0.range::<Key, _>(..=&last).next_back();
        if before.is_some_and(|(_, end)| *end >= first) {
            return None;
        }
        self.0.insert(first.clone(), last);
        Some(first)
    }
}

/// The least and the greatest key of a part; None without events.
///
/// # Errors
/// `INTERNAL` for keys without an order.
pub(crate) fn range_of(part: &EventPart) -> Result<Option<(Key, Key)>> {
    let fields = part
        .keys
        .iter()
        .map(|key| SortField::new(key.data_type().clone()));
    let rows = RowConverter::new(fields.collect())
        .and_then(|converter| converter.convert_columns(&part.keys))
        .map_err(|e| Error::internal("failed to encode keys").with_source(e))?;
    let range = rows.iter().min().zip(rows.iter().max());
    Ok(range.map(|(first, last)| (first.data().into(), last.data().into())))
}

/// All events of one key range.
#[derive(Debug)]
pub(crate) enum OrderedPart {
    Held(Box<EventPart>),
    Spilled(SpilledBatch),
}

impl OrderedPart {
    /// The size of the events in memory.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Held(part) => part.bytes(),
            Self::Spilled(batch) => batch.bytes,
        }
    }

    /// # Errors
    /// Disk errors.
    pub(crate) fn load(self, reader: &EventReader) -> Result<EventPart> {
        match self {
            Self::Held(part) => Ok(*part),
            Self::Spilled(batch) => reader.load(&batch),
        }
    }
}

/// The events of a batch, in the order of their key ranges.
#[derive(Debug)]
pub(crate) struct OrderedEvents {
    pub parts: Vec<OrderedPart>,
    pub reader: Arc<EventReader>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_that_share_a_key_overlap() {
        let mut ranges = KeyRanges::default();
        let mut add = |first: u8, last: u8| ranges.add(([first].into(), [last].into())).is_some();
        assert!(add(30, 39) && add(10, 19));
        for (first, last) in [(19, 20), (25, 30), (12, 13), (0, 50), (10, 10), (39, 39)] {
            assert!(!add(first, last), "{first} to {last}");
        }
        assert!(add(20, 29) && add(0, 9) && add(40, 40));
    }
}
