//! Writes the events of one table to an Arrow file, in source format `database`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tidegate_change::source::SourceOperation;
use tidegate_change::temp_rows::failed;
use tidegate_change::text::Failure;
use tidegate_change::{Code, Error, Result, capture};

use super::controls::Controls;
use super::originals::Originals;
use super::source_types::ORIGINALS;
use super::staged::{Staged, StagedWriter};
use crate::{Cell, Layout, Lsn, Values};

/// A record batch ends at about this size. Each table of a spool holds one in memory.
const BATCH_BYTES: usize = 1 << 20;
/// The same for copied rows that are added by column. Only a few tables are copied at once.
const COPY_BATCH_BYTES: usize = 4 << 20;
const COPY_BATCH_ROWS: usize = 32 << 10;
/// The size of an event's control columns.
const CONTROL_BYTES: usize = 56;

/// Where an event is in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The position of its transaction.
    pub lsn: Lsn,
    /// Its number within the transaction.
    pub ordinal: i64,
    /// When the transaction committed.
    pub time_micros: i64,
    /// The transaction's id; none for a copied row.
    pub xid: Option<i64>,
}

/// One column of a block of copied rows. It must receive one value for each row.
#[derive(Debug)]
pub struct BlockColumn<'a> {
    /// Its position in the layout.
    pub position: usize,
    /// A value that is known to fit may be appended directly.
    pub values: &'a mut Values,
    field: &'a Field,
    is_key: bool,
    unrepresentable_rows: Vec<usize>,
}

impl BlockColumn<'_> {
    /// Appends the value of the block's row with this number.
    ///
    /// # Errors
    /// `INVALID_RECORD` for a value of the wrong type.
    #[inline]
    pub fn push(&mut self, row: usize, cell: Cell<'_>) -> Result<()> {
        match self.values.push(admitted(cell, self.field, self.is_key)) {
            Ok(()) => {}
            Err(Failure::Unrepresentable) => self.unrepresentable_rows.push(row),
            Err(_) => return Err(invalid_value(self.field.name())),
        }
        Ok(())
    }
}

/// A key has no substitute for a value.
#[inline]
fn admitted<'a>(cell: Cell<'a>, field: &Field, is_key: bool) -> Cell<'a> {
    if is_key && cell.is_substituted(field.data_type()) {
        Cell::Unrepresentable
    } else {
        cell
    }
}

#[cold]
fn invalid_value(column: &str) -> Error {
    let message = format!("the database sent an invalid value in column {column}");
    Error::new(Code::InvalidRecord, message)
}

fn memory_bytes(arrays: &[ArrayRef]) -> usize {
    arrays
        .iter()
        .map(|array| array.get_buffer_memory_size())
        .sum()
}

/// A file of events under construction.
pub struct EventFile {
    schema: SchemaRef,
    epoch: i64,
    columns: Vec<Values>,
    /// Whether each column is in the key.
    is_key: Vec<bool>,
    /// The position of each key column, and its previous values.
    old_keys: Vec<(usize, Values)>,
    /// The events that `old_keys` covers. It is padded when one has an old key.
    old_count: usize,
    controls: Controls,
    /// The old keys and control columns of an earlier batch of copied rows, which later ones share.
    constants: Option<(Stamp, Vec<ArrayRef>)>,
    originals: Option<Originals>,
    unrepresentable: BTreeSet<usize>,
    rounded: BTreeSet<String>,
    bytes: usize,
    /// The size of the values in the finished batches of `output`.
    flushed_bytes: usize,
    output: StagedWriter,
}

impl fmt::Debug for EventFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventFile").finish_non_exhaustive()
    }
}

impl EventFile {
    /// `epoch` is the first member of the events' sequence. The file is created when it has events.
    #[must_use]
    pub fn new(layout: &Layout, epoch: i64, directory: &Path) -> Self {
        let mut fields = layout.fields.clone();
        let columns = fields.iter().map(|own| Values::new(own.data_type()));
        let columns = columns.collect();
        let mut old_keys = Vec::new();
        for (number, position) in layout.key_positions.iter().copied().enumerate() {
            if let Some(key) = fields.get(position).cloned() {
                old_keys.push((position, Values::new(key.data_type())));
                fields.push(key.with_name(capture::old_key(number)));
            }
        }
        fields.extend(capture::controls().map(|(name, own)| Field::new(name, own, true)));
        let originals = Originals::of(layout);
        fields.extend(
            originals
                .as_ref()
                .map(|_| Field::new(ORIGINALS, DataType::Utf8, true)),
        );
        Self {
            originals,
            schema: Arc::new(Schema::new(fields)),
            epoch,
            columns,
            is_key: (0..layout.fields.len())
                .map(|position| layout.key_positions.contains(&position))
                .collect(),
            old_keys,
            old_count: 0,
            controls: Controls::default(),
            unrepresentable: BTreeSet::new(),
            rounded: BTreeSet::new(),
            bytes: 0,
            flushed_bytes: 0,
            constants: None,
            output: StagedWriter::new(directory),
        }
    }

    /// The layout's fields, then the previous values of its key, then the control columns.
    #[must_use]
    pub fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    /// Adds an event. Columns beyond `row` are NULL. With an `old` row, it inherits unchanged values from that key.
    ///
    /// # Errors
    /// `INVALID_RECORD` for a value of the wrong type, or `IO`.
    pub fn push(
        &mut self,
        operation: SourceOperation,
        stamp: Stamp,
        row: &[Cell<'_>],
        old: Option<&[Cell<'_>]>,
    ) -> Result<()> {
        let (mut unchanged, mut unrepresentable) = (Vec::new(), Vec::new());
        let columns = self.columns.iter_mut().zip(self.schema.fields());
        for (position, (values, field)) in columns.enumerate() {
            let cell = row.get(position).copied().unwrap_or(Cell::Null);
            let name = field.name().as_str();
            self.bytes += cell.size();
            if matches!(cell, Cell::Unchanged) {
                unchanged.push(name);
            }
            match values.push(admitted(cell, field, self.is_key[position])) {
                Ok(()) => {}
                Err(Failure::Unrepresentable) => {
                    unrepresentable.push(name);
                    self.unrepresentable.insert(position);
                }
                Err(_) => return Err(invalid_value(name)),
            }
        }
        self.controls
            .push(operation, stamp, &unchanged, &unrepresentable);
        if let Some(originals) = &mut self.originals {
            originals.push(row, &unrepresentable);
        }
        if let Some(old) = old {
            self.push_old_key(old);
        }
        self.bytes += CONTROL_BYTES;
        match self.bytes >= BATCH_BYTES {
            true => self.flush(BATCH_BYTES),
            false => Ok(()),
        }
    }

    /// Adds copied rows column by column. The layout must have no filter, which needs whole rows.
    pub(super) fn push_block(
        &mut self,
        stamp: Stamp,
        count: usize,
        mut fill: impl FnMut(&mut BlockColumn<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut unrepresentable = BTreeMap::<usize, Vec<String>>::new();
        let columns = self.columns.iter_mut().zip(self.schema.fields());
        for (position, (values, field)) in columns.enumerate() {
            let mut column = BlockColumn {
                position,
                values,
                field,
                is_key: self.is_key[position],
                unrepresentable_rows: Vec::new(),
            };
            fill(&mut column)?;
            for row in column.unrepresentable_rows {
                unrepresentable
                    .entry(row)
                    .or_default()
                    .push(field.name().clone());
                self.unrepresentable.insert(position);
            }
        }
        self.controls.push_copied(stamp, count, &unrepresentable);
        self.bytes = self.pending_bytes();
        if self.bytes >= COPY_BATCH_BYTES || self.controls.count >= COPY_BATCH_ROWS {
            self.flush(COPY_BATCH_BYTES)?;
        }
        Ok(())
    }

    fn pending_bytes(&self) -> usize {
        self.columns.iter().map(Values::bytes).sum()
    }

    /// The size of the values since the last [`Self::switch_to`], without control columns.
    pub(super) fn value_bytes(&self) -> usize {
        self.flushed_bytes + self.pending_bytes()
    }

    /// Adds the delete of a row's key.
    ///
    /// # Errors
    /// As for [`Self::push`].
    pub fn delete(&mut self, stamp: Stamp, row: &[Cell<'_>]) -> Result<()> {
        let mut key = vec![Cell::Null; row.len()];
        for (position, _) in &self.old_keys {
            if let Some((own, cell)) = key.get_mut(*position).zip(row.get(*position)) {
                *own = *cell;
            }
        }
        self.push(SourceOperation::Delete, stamp, &key, None)
    }

    /// Gives the last event the key of this row, and those before it none.
    fn push_old_key(&mut self, old: &[Cell<'_>]) {
        let missing = self.controls.count - self.old_count;
        for (position, values) in &mut self.old_keys {
            for later in (0..missing).rev() {
                let cell = old.get(*position).filter(|_| later == 0);
                // The delete of the old key reports a value that does not fit.
                let cell = cell.copied().unwrap_or(Cell::Null);
                let _ = values.push(admitted(cell, self.schema.field(*position), true));
            }
        }
        self.old_count = self.controls.count;
    }

    /// Ends a batch. The next one is expected to have up to `next_bytes`.
    fn flush(&mut self, next_bytes: usize) -> Result<()> {
        let count = self.controls.count;
        if count == 0 {
            return Ok(());
        }
        if self.old_count > 0 {
            self.push_old_key(&[]);
        }
        for (values, field) in self.columns.iter().zip(self.schema.fields()) {
            if values.has_rounded() {
                self.rounded.insert(field.name().clone());
            }
        }
        self.flushed_bytes += self.pending_bytes();
        let mut arrays: Vec<_> = self.columns.iter_mut().map(Values::finish).collect();
        // The next batch is likely as large, unless this one had an outsized row.
        if self.bytes < 2 * next_bytes {
            self.columns = arrays.iter().map(Values::sized_like).collect();
        }
        let (controls, control_bytes) = self.take_controls();
        let originals = self.originals.as_mut().map(Originals::finish);
        let bytes = memory_bytes(&arrays) + control_bytes + memory_bytes(originals.as_slice());
        arrays.extend(controls);
        arrays.extend(originals);
        (self.bytes, self.old_count) = (0, 0);
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), arrays).map_err(failed)?;
        self.output.hold_or_write(batch, bytes)
    }

    /// The old keys and control columns of a batch, and the memory that was allocated for them.
    fn take_controls(&mut self) -> (Vec<ArrayRef>, usize) {
        let controls = std::mem::take(&mut self.controls);
        let count = controls.count;
        let stamp = controls.constant_stamp().filter(|_| self.old_count == 0);
        if let Some((known, arrays)) = &self.constants
            && stamp == Some(*known)
            && arrays.iter().all(|array| array.len() >= count)
        {
            return (
                arrays.iter().map(|array| array.slice(0, count)).collect(),
                0,
            );
        }
        let old_keys = self
            .old_keys
            .iter_mut()
            .map(|(_, values)| match values.finish() {
                none if none.is_empty() => new_null_array(none.data_type(), count),
                keys => keys,
            });
        let arrays: Vec<_> = old_keys.chain(controls.columns(self.epoch)).collect();
        self.constants = stamp.map(|stamp| (stamp, arrays.clone()));
        let bytes = memory_bytes(&arrays);
        (arrays, bytes)
    }

    /// The same, with another writer. It must have no events yet.
    pub(super) fn with_output(self, output: StagedWriter) -> Self {
        Self { output, ..self }
    }

    /// Returns the events so far, and passes later ones to another writer.
    pub(super) fn switch_to(&mut self, next: StagedWriter) -> Result<Option<Staged>> {
        self.flush(0)?;
        self.flushed_bytes = 0;
        let file = std::mem::replace(&mut self.output, next).finish()?;
        Ok(file.map(|file| Staged {
            unrepresentable: std::mem::take(&mut self.unrepresentable),
            rounded: std::mem::take(&mut self.rounded),
            ..file
        }))
    }

    /// The file; none if it has no events.
    ///
    /// # Errors
    /// `IO`.
    pub fn finish(mut self) -> Result<Option<Staged>> {
        self.flush(0)?;
        Ok(self.output.finish()?.map(|file| Staged {
            unrepresentable: self.unrepresentable,
            rounded: self.rounded,
            ..file
        }))
    }
}
