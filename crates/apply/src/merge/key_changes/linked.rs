//! The keys that key changes link (R-K6). They may be in different key ranges, so one task merges all their events.
//!
//! They are both keys of every key change that lacks values, in the batch or in the journal. If such a change does not
//! name its old key, they include the keys of the deletes at its log position. Everything else that `carry` does concerns
//! one key, and stays with the task of that key's range.

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayRef, BooleanArray};
use arrow::compute::filter;
use tidegate_change::sequence::normalize_floats;
use tidegate_change::spec::layout::SequenceSource;
use tidegate_change::{Error, Result};
use tidegate_merge::{DepartureOutlines, key_rows};

use super::journal::Journal;
use crate::events::event_part::EventPart;
use crate::events::ranges::key::Key;
use crate::merge::slice::SliceMeans;

/// Bytes of keys from which the whole batch is merged by one task instead, because they travel with the tasks.
const BYTES_MAX: usize = 4 << 20;

/// The keys that were found so far.
#[derive(Debug, Default)]
pub(crate) struct LinkedKeys {
    keys: BTreeSet<Key>,
    /// The sequences of key changes that do not name their old key.
    unpaired: BTreeSet<Key>,
    bytes: usize,
}

impl LinkedKeys {
    /// Adds key changes of the batch that lack values.
    pub(crate) fn add_changes(&mut self, means: &SliceMeans, changes: &EventPart) -> Result<()> {
        self.add_keys(&changes.keys, |_| true)?;
        let Some(old) = &changes.old_keys else {
            return Ok(());
        };
        self.add_keys(old.columns(), |_| true)?;
        let sequences = means.table.encoder.encode(&changes.sequence)?;
        for row in (0..changes.len()).filter(|row| !is_known(old.columns(), *row)) {
            self.add_unpaired(means, sequences.row(row).data());
        }
        Ok(())
    }

    /// Adds the journal's key changes, and then its deletes that may pair with any change found so far.
    pub(crate) async fn add_journal(&mut self, means: &SliceMeans) -> Result<()> {
        let (table, rules) = (&*means.table, &*means.rules);
        let (journal, schema) = (
            Journal::of(&table.snapshot)?,
            DepartureOutlines::schema(rules),
        );
        for file in journal.files.iter().filter(|file| file.has_changes()) {
            let rows = file.read(table, &schema, None).await?;
            let outlines = DepartureOutlines::decode(rules, &rows)?;
            let is_change = |row| is_known(&outlines.new_keys, row);
            self.add_keys(&outlines.new_keys, |_| true)?;
            self.add_keys(&outlines.old_keys, is_change)?;
            for row in 0..rows.num_rows() {
                if is_change(row) && !is_known(&outlines.old_keys, row) {
                    self.add_unpaired(means, &outlines.sequence(row).0);
                }
            }
        }
        if self.unpaired.is_empty() {
            return Ok(());
        }
        let unpaired = self.unpaired.clone();
        for file in &journal.files {
            let outlines =
                DepartureOutlines::decode(rules, &file.read(table, &schema, None).await?)?;
            let may_pair = |row| unpaired.contains(&*outlines.sequence(row).0);
            self.add_keys(&outlines.old_keys, may_pair)?;
        }
        Ok(())
    }

    /// The sequences at which the batch's deletes must be added too.
    pub(crate) fn unpaired(&self) -> &BTreeSet<Key> {
        &self.unpaired
    }

    /// Adds the known keys of the wanted rows.
    pub(crate) fn add_keys(
        &mut self,
        keys: &[ArrayRef],
        is_wanted: impl Fn(usize) -> bool,
    ) -> Result<()> {
        if self.is_full() {
            return Ok(());
        }
        let rows = 0..keys.first().map_or(0, |column| column.len());
        let kept: BooleanArray = rows
            .map(|row| Some(is_known(keys, row) && is_wanted(row)))
            .collect();
        let column = |column: &ArrayRef| match filter(column, &kept) {
            Ok(kept) => Ok(normalize_floats(&kept)),
            Err(e) => Err(Error::internal("failed to filter keys").with_source(e)),
        };
        for key in &key_rows(&keys.iter().map(column).collect::<Result<Vec<_>>>()?)? {
            self.bytes += key.data().len() * usize::from(self.keys.insert(key.data().into()));
        }
        Ok(())
    }

    /// Whether there are too many to list.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// The keys; None if there are too many.
    pub(crate) fn finish(self) -> Option<BTreeSet<Key>> {
        (!self.is_full()).then_some(self.keys)
    }

    fn add_unpaired(&mut self, means: &SliceMeans, sequence: &[u8]) {
        // Any other sequence can be equal for unrelated rows, so no halves are paired by it.
        if means.table.layout.sequence_by == SequenceSource::Position && !self.is_full() {
            self.bytes += sequence.len() * usize::from(self.unpaired.insert(sequence.into()));
        }
    }
}

fn is_known(keys: &[ArrayRef], row: usize) -> bool {
    keys.iter().all(|column| column.is_valid(row))
}
