//! Tracks whether events arrive in key order. Every key is checked.

use arrow::array::ArrayRef;
use tidegate_change::Result;
use tidegate_merge::{KeyOrder, key_rows};

use super::key::Key;
use crate::events::event_part::EventPart;

/// The order of the events so far.
#[derive(Debug, Default)]
pub(crate) struct ArrivalOrder {
    is_unsorted: bool,
    /// The latest key, while they are sorted.
    last: Key,
    /// The greatest key that is merged already.
    merged_until: Option<Key>,
    has_merged_key: bool,
}

impl ArrivalOrder {
    /// The order of events that were checked already, and end with these.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub(crate) fn sorted_until(part: &EventPart) -> Result<Self> {
        Ok(Self {
            last: last_key(part)?,
            ..Self::default()
        })
    }

    /// Checks the next events, of which there is at least one.
    ///
    /// # Errors
    /// `INTERNAL` for keys without an order.
    pub(crate) fn add(&mut self, part: &EventPart) -> Result<()> {
        self.is_unsorted = self.is_unsorted
            || part.keys.is_empty()
            || !KeyOrder::of(&part.keys)?.is_sorted()
            || first_key(part)? < self.last;
        if !self.is_unsorted {
            self.last = last_key(part)?;
        } else if let Some(bound) = &self.merged_until {
            let keys = key_rows(&part.keys)?;
            self.has_merged_key |= keys.iter().any(|key| *key.data() <= **bound);
        }
        Ok(())
    }

    pub(crate) fn is_sorted(&self) -> bool {
        !self.is_unsorted
    }

    /// Whether an event arrived for a key range that is merged already.
    pub(crate) fn has_merged_key(&self) -> bool {
        self.has_merged_key
    }

    /// Counts the leading sorted parts whose keys are all less than the next part's, and marks their range as merged.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub(crate) fn release(&mut self, parts: &[EventPart]) -> Result<usize> {
        for count in (1..parts.len()).rev() {
            let last = last_key(&parts[count - 1])?;
            if last < first_key(&parts[count])? {
                self.merged_until = Some(last);
                return Ok(count);
            }
        }
        Ok(0)
    }
}

/// The key of the first event, which must exist.
pub(super) fn first_key(part: &EventPart) -> Result<Key> {
    key_at(&part.keys, 0)
}

/// The key of the last event, which must exist.
pub(super) fn last_key(part: &EventPart) -> Result<Key> {
    key_at(&part.keys, part.len() - 1)
}

fn key_at(keys: &[ArrayRef], event: usize) -> Result<Key> {
    let columns: Vec<_> = keys.iter().map(|column| column.slice(event, 1)).collect();
    Ok(key_rows(&columns)?.row(0).data().into())
}
