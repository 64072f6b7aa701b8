//! Turns the logged changes of one table into events.

use std::path::Path;

use tidegate_change::source::SourceOperation;
use tidegate_change::{Error, Result};
use tidegate_privacy::row_ids::RowIds;

use super::multiset::{self, Multiset};
use super::row_ids::RowHasher;
use crate::ParentChanges;
use crate::{Cell, EventFile, Layout, Staged, Stamp};

/// One table's share of a batch.
#[derive(Debug)]
pub struct Changes {
    layout: Layout,
    /// The events so far.
    pub file: EventFile,
    multiset: Multiset,
    hasher: RowHasher,
    /// Why the table must be copied again instead.
    pub doubt: Option<String>,
    /// Why its changes could not be read. The other tables continue.
    pub failure: Option<Error>,
    /// What happened to the rows that its foreign keys refer to.
    pub parents: ParentChanges,
    /// Whether a generated value was read from a row that may have changed again.
    pub has_later_values: bool,
}

impl Changes {
    /// `epoch` is the first member of the events' sequence.
    #[must_use]
    pub fn new(layout: Layout, epoch: i64, directory: &Path) -> Self {
        Self {
            file: EventFile::new(&layout, epoch, directory),
            layout,
            multiset: Multiset::default(),
            hasher: RowHasher::default(),
            doubt: None,
            failure: None,
            has_later_values: false,
            parents: ParentChanges::default(),
        }
    }

    /// Sets how the rows of a table without a key are identified.
    #[must_use]
    pub fn with_row_ids(mut self, ids: RowIds) -> Self {
        self.hasher = RowHasher::new(ids);
        self
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Removes all earlier rows.
    ///
    /// # Errors
    /// `IO`.
    pub fn truncate(&mut self, stamp: Stamp) -> Result<()> {
        self.multiset = Multiset::default();
        self.multiset.is_truncated = true;
        self.file.push(SourceOperation::Truncate, stamp, &[], None)
    }

    /// Whether two rows have different keys.
    #[must_use]
    pub fn changes_key(&self, old: &[Cell<'_>], new: &[Cell<'_>]) -> bool {
        let mut keys = self.layout.key_positions.iter();
        keys.any(|at| old.get(*at) != new.get(*at))
    }

    /// Adds an insert, update or delete. A key change is a delete and an upsert.
    ///
    /// # Errors
    /// As for [`EventFile::push`].
    pub fn change(
        &mut self,
        stamp: Stamp,
        old: Option<&[Cell<'_>]>,
        new: Option<&[Cell<'_>]>,
        is_update: bool,
    ) -> Result<()> {
        let operation = match is_update {
            true => SourceOperation::Update,
            false => SourceOperation::Upsert,
        };
        if !self.layout.has_key {
            return self.change_keyless(operation, stamp, old, new);
        }
        let old = old.filter(|old| new.is_none_or(|new| self.changes_key(old, new)));
        if let Some(old) = old {
            self.file.delete(stamp, old)?;
        }
        let Some(new) = new else { return Ok(()) };
        let old = old.filter(|_| new.contains(&Cell::Unchanged));
        self.file.push(operation, stamp, new, old)
    }

    fn change_keyless(
        &mut self,
        operation: SourceOperation,
        stamp: Stamp,
        old: Option<&[Cell<'_>]>,
        new: Option<&[Cell<'_>]>,
    ) -> Result<()> {
        if let Some(old) = old {
            self.multiset.delete(self.hasher.hash(old)?, stamp);
        }
        if let Some(new) = new {
            let hash = self.hasher.hash(new)?;
            self.multiset.insert(hash, stamp);
            let id = multiset::row_id(hash, stamp.lsn, stamp.ordinal);
            let row = [new, &[Cell::Text(&id)]].concat();
            self.file.push(operation, stamp, &row, None)?;
        }
        Ok(())
    }

    /// Takes the reason why the table must be copied again, if there is one.
    pub fn take_doubt(&mut self) -> Option<String> {
        let is_lost = self.multiset.has_overflowed && self.multiset.open > 0;
        let overflow = || "it has no key, and a batch changed too many rows".to_owned();
        self.doubt.take().or_else(|| is_lost.then(overflow))
    }

    /// Whether deletes without a key wait for [`Self::offer`].
    #[must_use]
    pub fn needs_rows(&self) -> bool {
        self.multiset.open > 0 && !self.multiset.is_truncated
    }

    /// Deletes the row with this id, if a delete has its values. Offer each row of the target table.
    ///
    /// # Errors
    /// `IO`.
    pub fn offer(&mut self, id: &str) -> Result<()> {
        let Some(stamp) = self.multiset.claim(id) else {
            return Ok(());
        };
        let mut row = vec![Cell::Null; self.layout.fields.len() - 1];
        row.push(Cell::Text(id));
        self.file.delete(stamp, &row)
    }

    /// The events, and the number of deletes that found no row.
    ///
    /// # Errors
    /// `IO`.
    pub fn finish(mut self) -> Result<(Option<Staged>, usize)> {
        if self.multiset.open > 0 {
            for id in self.multiset.take_inserts() {
                self.offer(&id)?;
            }
        }
        Ok((self.file.finish()?, self.multiset.open))
    }
}
