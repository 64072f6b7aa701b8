//! A [`SourceBatch`] under construction: events are pushed with all their cells, or staged in a `block`.
//!
//! An event at fault keeps its place until the end, so that columns stay in step; `keep` drops it then.

mod authored;
mod block;
mod event;
mod explain;
mod fault;
mod keep;
mod needed;
mod notes;
mod old_keys;
mod sparse;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::builder::BooleanBufferBuilder;
use arrow::array::{ArrayRef, Int32Array, RecordBatch, RecordBatchOptions};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Field, Schema};
use tidegate_change::position::FROM_FILE_NAME;
use tidegate_change::source::{
    FROM_PATH, HAS_UNAVAILABLE, InvalidEvent, Origin, OtherRecords, SourceOperation,
    TransactionPlace,
};
use tidegate_change::spec::AbsentFields;
use tidegate_change::text::Failure;
use tidegate_change::{Error, Result, SourceBatch};

use self::authored::Authored;
use self::block::Block;
pub(crate) use self::block::Syntax;
use self::event::Entry;
pub(crate) use self::event::{Cell, Event};
pub(crate) use self::explain::is_null_word;
use self::fault::Fault;
pub(crate) use self::fault::INVALID_ENCODING;
pub(crate) use self::keep::keep;
pub use self::notes::NANOSECONDS;
pub(crate) use self::notes::SET_TO_NULL;
use self::notes::Tally;
use self::old_keys::is_unnamed;
use self::sparse::Sparse;
use crate::column::{Column, Notes};
use crate::debezium::append_typed;
use crate::findings::{FoundAt, two_positions};
use crate::order::{OtherKind, Positions};
use crate::parquet_file::append_arrow;
use crate::paths::PathValue;
use crate::plan::DecodePlan;
use crate::records::RecordSource;
use crate::scan::Raw;
use crate::seen::Seen;

/// Most events in a batch, about: halves of a key change are not cut apart.
pub(crate) const BATCH_EVENTS: usize = 1 << 16;

/// The batch so far.
#[derive(Debug)]
pub(crate) struct Rows<'p> {
    plan: &'p DecodePlan,
    source: RecordSource,
    columns: Vec<Column>,
    authored: Vec<Authored>,
    /// Columns that are whole already, and take no cells.
    ready: Vec<Option<ArrayRef>>,
    /// Positions of the others.
    open: Vec<usize>,
    block: Block<'p>,
    operations: Vec<SourceOperation>,
    numbers: Vec<u64>,
    topics: Sparse<Arc<str>>,
    partitions: Sparse<i64>,
    offsets: Sparse<i64>,
    transactions: Sparse<TransactionPlace>,
    /// The numbers of the events at fault.
    dropped: Vec<usize>,
    positions: Option<Positions>,
    old_keys: Option<(Vec<Column>, BooleanBufferBuilder)>,
    invalid: Vec<InvalidEvent>,
    /// Other records, counted by class.
    pub(crate) other: OtherRecords,
    pub(crate) warnings: tidegate_change::Warnings,
    /// Greatest offset + 1 by `topic/partition`.
    pub(crate) next_offsets: BTreeMap<String, i64>,
    /// By column: what values that did not fit would need.
    pub(crate) misfits: Vec<Seen>,
    /// By column: whether an upsert had no such field.
    pub(crate) lacking: Vec<bool>,
    /// [`Self::lacking`] after the first upsert.
    pub(crate) lacking_first: Option<Vec<bool>>,
    /// By column: the partition directory that fills it, and whether it did.
    from_path: BTreeMap<usize, (PathValue, bool)>,
    tally: Tally,
    /// The values of [`NANOSECONDS`], up to the last one that is not 0.
    nanos: Vec<i32>,
    absent: u64,
    unrepresentable: u64,
}

impl<'p> Rows<'p> {
    pub(crate) fn new(plan: &'p DecodePlan, source: &RecordSource) -> Result<Self> {
        let columns = plan
            .columns
            .iter()
            .map(|c| c.builder())
            .collect::<Result<Vec<_>>>()?;
        Ok(Self {
            plan,
            source: source.clone(),
            authored: columns.iter().map(|_| Authored::new()).collect(),
            misfits: columns.iter().map(|_| Seen::Nothing).collect(),
            ready: columns.iter().map(|_| None).collect(),
            lacking: vec![false; columns.len()],
            lacking_first: None,
            from_path: BTreeMap::new(),
            tally: Tally::default(),
            nanos: Vec::new(),
            open: (0..columns.len()).collect(),
            columns,
            block: Block::default(),
            operations: Vec::new(),
            numbers: Vec::new(),
            topics: Sparse::new(),
            partitions: Sparse::new(),
            offsets: Sparse::new(),
            transactions: Sparse::new(),
            dropped: Vec::new(),
            positions: None,
            old_keys: None,
            invalid: Vec::new(),
            other: OtherRecords::default(),
            warnings: Default::default(),
            next_offsets: BTreeMap::new(),
            absent: 0,
            unrepresentable: 0,
        })
    }

    /// Fills the columns that records lack from partition directories.
    pub(crate) fn with_path(mut self, values: &[PathValue]) -> Self {
        for value in values {
            if let Some(column) = self.plan.names.get(&value.name) {
                self.from_path
                    .entry(*column)
                    .or_insert_with(|| (value.clone(), false));
            }
        }
        self
    }

    /// The column builders, in plan order, with the values of all events so far.
    pub(crate) fn builders(&mut self) -> &mut [Column] {
        self.flush();
        &mut self.columns
    }

    /// What the records come from.
    pub(crate) fn source(&self) -> RecordSource {
        self.source.clone()
    }

    /// Gives a column whole, before the first event.
    pub(crate) fn set_ready(&mut self, index: usize, array: &ArrayRef) {
        if let Some(place) = self.ready.get_mut(index) {
            *place = Some(Arc::clone(array));
            self.open.retain(|open| *open != index);
        }
    }

    /// Declares, before the first event, that no event has a column. A partition directory may still fill it.
    pub(crate) fn set_missing(&mut self, index: usize) {
        if !self.from_path.contains_key(&index)
            && let Some(lacking) = self.lacking.get_mut(index)
        {
            *lacking = true;
            self.open.retain(|open| *open != index);
        }
    }

    /// Whether all upserts have a field for a column, or some have one whose value is unavailable.
    pub(crate) fn has_field(&self, index: usize) -> bool {
        let has_upserts =
            self.lacking_first.is_some() || matches!(self.ready.get(index), Some(Some(_)));
        self.authored
            .get(index)
            .is_some_and(|own| own.has_unavailable)
            || (has_upserts && self.lacking.get(index) == Some(&false))
    }

    /// Counts a record without a value, with the warning that it deletes nothing.
    pub(crate) fn skip_tombstone(
        &mut self,
        warning: Option<tidegate_change::Warning>,
        place: tidegate_change::source::Place,
    ) {
        self.other.count("null");
        if let Some(warning) = warning {
            self.warnings
                .push(warning.at(format!("{} {place}", self.source.file)));
        }
    }

    /// Number of events so far, those at fault included.
    pub(crate) fn len(&self) -> usize {
        self.operations.len()
    }

    /// Adds an event with its columns and, in a key change, the cells of its old key by key column. A single
    /// [`Cell::Unavailable`] stands for an old key that the event may have but does not name.
    ///
    /// # Errors
    /// `INVALID_RECORD` when positions of two kinds of source meet.
    pub(crate) fn push<'c>(
        &mut self,
        event: &Event<'_>,
        cells: impl Fn(usize) -> Cell<'c>,
        old_key: Option<&[Cell<'c>]>,
    ) -> Result<()> {
        self.flush();
        let entry = self.entry(event);
        let mut fault = None;
        for place in 0..self.open.len() {
            let Some(index) = self.open.get(place).copied() else {
                break;
            };
            let added = self.push_cell(index, cells(index), &entry);
            if added.is_some() && fault.is_none() {
                fault = added;
            }
        }
        self.note_first_upsert(&entry);
        // Only the insert half of a key change lacks values, so one that has them all changes no key.
        let is_unavailable = |index: usize| matches!(cells(index), Cell::Unavailable);
        let old_key =
            old_key.filter(|old| !is_unnamed(old) || (0..self.columns.len()).any(is_unavailable));
        self.push_old_key(old_key, &mut fault)?;
        self.push_event(event)?;
        if let Some(fault) = fault {
            self.set_apart(&entry, fault);
        }
        Ok(())
    }

    fn entry(&self, event: &Event<'_>) -> Entry {
        Entry {
            number: self.len(),
            place: event.place,
            operation: event.operation,
        }
    }

    fn note_first_upsert(&mut self, entry: &Entry) {
        if entry.is_upsert() && self.lacking_first.is_none() {
            self.lacking_first = Some(self.lacking.clone());
        }
    }

    /// Adds what an event has apart from its columns.
    fn push_event(&mut self, event: &Event<'_>) -> Result<()> {
        self.push_position(event)?;
        let before = self.len();
        self.push_topic(before, event.topic);
        self.partitions.push(before, event.place.partition);
        self.offsets.push(before, event.place.offset);
        self.transactions.push(before, event.transaction);
        self.operations.push(event.operation);
        self.numbers.push(event.place.row);
        Ok(())
    }

    /// Adds records of a source without envelope, from `first_row` on, if every column is ready; says whether it did.
    pub(crate) fn push_ready(&mut self, first_row: u64, count: usize) -> bool {
        let is_ready = self.open.is_empty() && self.positions.is_none() && self.old_keys.is_none();
        if is_ready {
            let length = self.len() + count;
            self.operations.resize(length, SourceOperation::Unspecified);
            self.numbers.extend((first_row..).take(count));
        }
        is_ready
    }

    #[inline(always)]
    fn push_cell(&mut self, index: usize, cell: Cell<'_>, entry: &Entry) -> Option<Fault> {
        let builder = self.columns.get_mut(index)?;
        let is_plain = match cell {
            Cell::Json(raw) => builder.append_plain(raw),
            Cell::Envelope(Some(value)) => builder.append_same(value),
            _ => false,
        };
        if is_plain {
            self.authored.get_mut(index)?.push(true);
            return None;
        }
        self.convert_cell(index, cell, entry)
    }

    fn convert_cell(&mut self, index: usize, cell: Cell<'_>, entry: &Entry) -> Option<Fault> {
        let (plan, operation, upsert) = (self.plan, entry.operation, entry.is_upsert());
        let column = plan.columns.get(index)?;
        let builder = self.columns.get_mut(index)?;
        let mut authored = true;
        let appended = match cell {
            Cell::Json(raw) => builder.append_json(raw),
            Cell::Typed(raw, source) => append_typed(builder, raw, source),
            Cell::Text(text) if builder.holds_blank() || !text.trim_ascii_start().is_empty() => {
                builder.append_text(text)
            }
            Cell::Absent | Cell::NotAuthored if self.from_path.contains_key(&index) => {
                return self.push_path_value(index, entry);
            }
            Cell::Envelope(Some(value)) => builder.append(value),
            Cell::Arrow(array, row) => append_arrow(builder, array, row),
            Cell::Null | Cell::Text(_) | Cell::Envelope(None) => {
                builder.append_null();
                Ok(())
            }
            Cell::Absent | Cell::NotAuthored | Cell::Unavailable | Cell::Omitted => match &column
                .default
            {
                Some(default) if operation != SourceOperation::Truncate && cell.is_lacking() => {
                    // Conditions see the default either way. The merge gives it to a row that has no value to keep.
                    authored =
                        plan.absent == AbsentFields::Null || column.strict || plan.keys.is_empty();
                    self.authored.get_mut(index)?.any = true;
                    builder.append_json(Raw(default))
                }
                _ => {
                    let counted = upsert && plan.absent == AbsentFields::Null && !column.is_seeded;
                    authored = counted && matches!(cell, Cell::Absent);
                    self.absent += u64::from(authored);
                    let is_unavailable = matches!(cell, Cell::Unavailable);
                    *self.lacking.get_mut(index)? |= upsert && !is_unavailable;
                    let authors = self.authored.get_mut(index)?;
                    authors.has_unavailable |= upsert && is_unavailable;
                    // A column that is missing from the batch would take its default in every event.
                    authors.any |= authors.has_unavailable || column.default.is_some();
                    builder.append_null();
                    Ok(())
                }
            },
        };
        let notes = builder.take_notes();
        // What a delete says of other columns than its key is filler (zero values under NOT NULL).
        let lenient = operation == SourceOperation::Delete && !column.strict;
        if appended.is_err() && lenient {
            authored = false;
        }
        self.authored.get_mut(index)?.push(authored);
        match appended {
            Ok(()) if notes == Notes::NONE => None,
            _ if lenient => None,
            Ok(()) => {
                self.note(index, notes, entry);
                None
            }
            Err(Failure::Invalid) => Some(self.misfit(index, cell, notes)),
            Err(Failure::Unrepresentable) => self.unrepresentable(index, entry.place),
        }
    }

    #[cold]
    fn note(&mut self, index: usize, notes: Notes, entry: &Entry) {
        self.tally.add(index, notes, entry.place);
        self.unrepresentable += u64::from(notes.has(Notes::SET_TO_NULL));
        if self
            .plan
            .columns
            .get(index)
            .is_some_and(|column| column.rules.keeps_nanos)
        {
            self.nanos.resize(entry.number, 0);
            self.nanos.extend(
                self.columns
                    .get(index)
                    .map(|builder| builder.truncated_nanos),
            );
        }
    }

    #[inline(never)]
    fn push_path_value(&mut self, index: usize, entry: &Entry) -> Option<Fault> {
        let (directory, is_used) = self.from_path.get_mut(&index)?;
        *is_used = true;
        let value = directory.value.clone();
        let cell = value.as_deref().map_or(Cell::Null, Cell::Text);
        self.convert_cell(index, cell, entry)
    }

    /// Records of one topic share its name.
    fn push_topic(&mut self, before: usize, topic: Option<&str>) {
        let Some(topic) = topic else { return };
        let same = self.topics.last().filter(|last| &***last == topic).cloned();
        self.topics
            .push(before, same.or_else(|| Some(topic.into())));
    }

    fn push_position(&mut self, event: &Event<'_>) -> Result<()> {
        let position = event.position;
        let line = event.place.line.unwrap_or(event.place.row + 1);
        if let (None, Some(position)) = (&self.positions, position) {
            self.positions = Some(Positions::new(position.kind, self.operations.len())?);
        }
        match &mut self.positions {
            Some(positions) => positions.push(position, line).map_err(|OtherKind| {
                two_positions(&FoundAt {
                    file: Arc::clone(&self.source.file),
                    line,
                })
            }),
            None => Ok(()),
        }
    }

    /// Type of the positions, if there is one.
    pub(crate) fn position_type(&self) -> Option<DataType> {
        self.positions.as_ref().map(Positions::data_type)
    }

    /// Line of the first event that has one.
    pub(crate) fn first_position(&self) -> Option<u64> {
        self.positions.as_ref()?.first_line()
    }

    /// The batch; empties the builder.
    ///
    /// # Errors
    /// `INTERNAL` when columns fell out of step.
    pub(crate) fn finish(mut self) -> Result<SourceBatch> {
        self.flush();
        let length = self.operations.len();
        let (columns, authored) = self.finish_columns(length)?;
        let position = self.positions.as_mut().map(Positions::finish).transpose()?;
        let old_keys = self.finish_old_keys()?;
        for (index, _) in self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| column.has_base64())
        {
            self.tally.remove(index, Notes::DECIMAL_TEXT);
        }
        self.tally
            .report(self.plan, &self.source, &mut self.warnings);
        let batch = SourceBatch {
            columns,
            authored,
            operations: self.operations,
            position,
            commit_times: self.positions.as_mut().map(Positions::finish_commit_times),
            old_keys,
            origin: Origin {
                file: self.source.file,
                rows: self.numbers,
                topics: self.topics.finish(length),
                partitions: self.partitions.finish(length),
                offsets: self.offsets.finish(length),
                transactions: self.transactions.finish(length),
                numbers: None,
                records: Some(self.source.records),
            },
            invalid: self.invalid,
            other: self.other,
            warnings: self.warnings,
            absent: self.absent,
            unrepresentable: self.unrepresentable,
            offsets: self.next_offsets,
        };
        if self.dropped.is_empty() {
            return Ok(batch);
        }
        let mut kept = BooleanBufferBuilder::new(length);
        kept.append_n(length, true);
        for number in self.dropped {
            kept.set_bit(number, false);
        }
        keep(batch, kept.finish())
    }

    fn finish_columns(
        &mut self,
        length: usize,
    ) -> Result<(RecordBatch, Vec<Option<BooleanBuffer>>)> {
        let mut fields = Vec::new();
        let mut arrays: Vec<ArrayRef> = Vec::new();
        let mut authored = Vec::new();
        let parts = self.plan.columns.iter().zip(&mut self.columns);
        let parts = parts.zip(&mut self.authored).zip(&self.ready);
        for (index, (((column, builder), authors), ready)) in parts.enumerate() {
            if let Some(ready) = ready {
                fields.push(Field::new(&column.name, column.data_type.clone(), true));
                arrays.push(Arc::clone(ready));
                authored.push(None);
            } else if authors.any {
                let mut field = Field::new(&column.name, column.data_type.clone(), true);
                if let Some((directory, true)) = self.from_path.get(&index) {
                    field.metadata_mut().insert(FROM_PATH, String::new());
                    if directory.is_in_name {
                        field.metadata_mut().insert(FROM_FILE_NAME, String::new());
                    }
                }
                if authors.has_unavailable {
                    let metadata = field.metadata_mut();
                    metadata.insert(HAS_UNAVAILABLE, String::new());
                }
                fields.push(field);
                arrays.push(builder.finish()?);
                authored.push(authors.finish());
            }
        }
        if !self.nanos.is_empty() {
            self.nanos.resize(length, 0);
            fields.push(Field::new(NANOSECONDS, DataType::Int32, true));
            arrays.push(Arc::new(Int32Array::from(std::mem::take(&mut self.nanos))));
            authored.push(None);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(length));
        let schema = Arc::new(Schema::new(fields));
        let columns = RecordBatch::try_new_with_options(schema, arrays, &options)
            .map_err(|e| Error::internal("decoded columns are out of step").with_source(e))?;
        Ok((columns, authored))
    }
}
