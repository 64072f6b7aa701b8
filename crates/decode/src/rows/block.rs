//! Events whose values wait as text, to be converted a column at a time.
//!
//! A value that needs more than parsing goes to `push_cell`, like every value of an event that is not staged, so both
//! ways give the same batch.

use std::collections::BTreeMap;

use tidegate_change::Result;
use tidegate_change::source::SourceOperation;

use super::fault::Fault;
use super::{Cell, Entry, Event, Rows};
use crate::scan::Raw;

/// Few enough values that their text is still in the processor's cache when they are converted.
const BLOCK_VALUES: usize = 2048;

/// How staged values are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Syntax {
    /// JSON. An event without a value has no such field.
    #[default]
    Json,
    /// CSV cells. An event without a value has NULL.
    Text,
}

/// The staged events of a batch, which are its last ones.
#[derive(Debug, Default)]
pub(super) struct Block<'p> {
    syntax: Syntax,
    /// The columns whose values wait.
    staged: Vec<usize>,
    /// The other columns, which take their cells at once.
    direct: Vec<usize>,
    entries: Vec<Entry>,
    /// For each event, a value for each column of the plan.
    values: Vec<Option<&'p str>>,
    /// By event number: the first column at fault.
    faults: BTreeMap<usize, (Entry, usize, Fault)>,
}

impl Block<'_> {
    #[cold]
    fn add_fault(&mut self, entry: &Entry, column: usize, fault: Fault) {
        let known = self.faults.get(&entry.number);
        if known.is_none_or(|(_, first, _)| column < *first) {
            self.faults.insert(entry.number, (*entry, column, fault));
        }
    }
}

impl<'p> Rows<'p> {
    /// Chooses, before the first event, the columns whose values [`Self::stage`] takes as text.
    pub(crate) fn staging(mut self, syntax: Syntax, is_staged: impl Fn(usize) -> bool) -> Self {
        self.block.syntax = syntax;
        (self.block.staged, self.block.direct) =
            self.open.iter().partition(|column| is_staged(**column));
        self
    }

    /// Adds an event that changes no key. `values` has one item for each column of the plan, and `cells` gives the
    /// columns that are not staged.
    ///
    /// # Errors
    /// As [`Self::push`].
    pub(crate) fn stage<'c>(
        &mut self,
        event: &Event<'_>,
        values: impl Iterator<Item = Option<&'p str>>,
        cells: impl Fn(usize) -> Cell<'c>,
    ) -> Result<()> {
        let entry = self.entry(event);
        for nth in 0..self.block.direct.len() {
            if let Some(column) = self.block.direct.get(nth).copied()
                && let Some(fault) = self.push_cell(column, cells(column), &entry)
            {
                self.block.add_fault(&entry, column, fault);
            }
        }
        self.block.values.extend(values);
        self.block.entries.push(entry);
        self.push_old_key(None, &mut None)?;
        self.push_event(event)?;
        let is_first_upsert = self.lacking_first.is_none() && entry.is_upsert();
        if is_first_upsert || self.block.values.len() >= BLOCK_VALUES {
            self.flush();
            self.note_first_upsert(&entry);
        }
        Ok(())
    }

    /// Converts the staged values.
    #[inline]
    pub(super) fn flush(&mut self) {
        if !self.block.entries.is_empty() {
            self.convert_block();
        }
    }

    fn convert_block(&mut self) {
        let mut block = std::mem::take(&mut self.block);
        for nth in 0..block.staged.len() {
            if let Some(column) = block.staged.get(nth).copied() {
                self.convert_column(&mut block, column);
            }
        }
        for (entry, _, fault) in std::mem::take(&mut block.faults).into_values() {
            self.set_apart(&entry, fault);
        }
        block.entries.clear();
        block.values.clear();
        self.block = block;
    }

    fn convert_column(&mut self, block: &mut Block<'p>, column: usize) -> Option<()> {
        let (width, mut done) = (self.columns.len(), 0);
        loop {
            let rest = block.values.get(done * width + column..)?;
            let values = rest.iter().step_by(width).copied();
            let builder = self.columns.get_mut(column)?;
            let plain = match block.syntax {
                Syntax::Json => builder.extend_json(values),
                Syntax::Text => builder.extend_text(values),
            };
            self.authored.get_mut(column)?.extend(plain);
            done += plain;
            let entry = *block.entries.get(done)?;
            let cell = match (block.syntax, *block.values.get(done * width + column)?) {
                (Syntax::Json, Some(text)) => Cell::Json(Raw(text)),
                (Syntax::Json, None) if entry.operation == SourceOperation::Delete => {
                    Cell::NotAuthored
                }
                (Syntax::Json, None) => Cell::Absent,
                (Syntax::Text, text) => text.map_or(Cell::Null, Cell::Text),
            };
            if let Some(fault) = self.push_cell(column, cell, &entry) {
                block.add_fault(&entry, column, fault);
            }
            done += 1;
        }
    }
}
