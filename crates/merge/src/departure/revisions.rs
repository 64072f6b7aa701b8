//! Events that correct the values which a key change carried in an earlier batch (R-K6).

use std::collections::{HashMap, HashSet};

use tidegate_change::CanonicalKeys;
use tidegate_change::sequence::SequenceBytes;

use super::Departure;
use crate::{EventKind, Events, MergeRules, Result};

/// The new keys of revised changes, by sequence. An upsert with such a key and sequence wins its tie with the stored
/// row, and is not counted.
#[derive(Debug, Default)]
pub struct Revisions(HashMap<Box<[u8]>, HashSet<Box<[u8]>>>);

impl Revisions {
    /// Adds a key change.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a key that cannot be encoded.
    pub fn add(&mut self, departure: &Departure) -> Result<()> {
        if let Some(key) = departure.new_key() {
            let SequenceBytes(sequence) = departure.sequence().clone();
            let key = CanonicalKeys::encode(key)?.get(0).into();
            self.0.entry(sequence).or_default().insert(key);
        }
        Ok(())
    }

    /// Whether nothing is revised.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The rows of the events that are revisions.
    pub(crate) fn among(&self, rules: &MergeRules, events: &Events) -> Result<HashSet<u32>> {
        if self.is_empty() {
            return Ok(HashSet::new());
        }
        let sequences = rules.encoder.encode(&events.sequence)?;
        let keys = CanonicalKeys::encode(&events.keys)?;
        let is_revision = |row: usize| {
            let revised = self.0.get(sequences.row(row).data());
            events.kinds[row] == EventKind::Upsert
                && revised.is_some_and(|revised| revised.contains(keys.get(row)))
        };
        let rows = (0u32..).zip(0..events.len());
        Ok(rows
            .filter(|(_, row)| is_revision(*row))
            .map(|(row, _)| row)
            .collect())
    }
}
