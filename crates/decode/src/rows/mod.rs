//! A [`SourceBatch`] under construction: one push an event, column by column, faults kept apart.
//!
//! An event at fault keeps its place until the end, so that columns stay in step; `keep` drops it then.

mod explain;
mod fault;
mod keep;
mod needed;
mod notes;
mod sparse;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::builder::BooleanBufferBuilder;
use arrow::array::{ArrayRef, Int32Array, RecordBatch, RecordBatchOptions, StructArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType, Field, Fields, Schema};
use tidegate_change::position::FROM_FILE_NAME;
use tidegate_change::source::{InvalidEvent, Origin, OtherRecords, Place, SourceOperation};
use tidegate_change::spec::AbsentFields;
use tidegate_change::text::{Failure, Parsed};
use tidegate_change::{Code, Error, Result, SourceBatch};

use self::fault::Fault;
pub(crate) use self::fault::INVALID_ENCODING;
pub(crate) use self::keep::keep;
use self::notes::Tally;
pub use self::notes::{NANOSECONDS, SEQUENCE_TRUNCATED};
use self::sparse::Sparse;
use crate::column::{Column, Notes, Scalar, note};
use crate::debezium::{SourceType, append_typed};
use crate::findings::{FoundAt, two_positions};
use crate::order::{OtherKind, Position, Positions};
use crate::parquet_file::append_arrow;
use crate::paths::PathValue;
use crate::plan::DecodePlan;
use crate::records::RecordSource;
use crate::scan::Raw;
use crate::seen::Seen;

/// Most events in a batch, about: halves of a key change are not cut apart.
pub(crate) const BATCH_EVENTS: usize = 1 << 16;

/// What an event says of one column.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cell<'a> {
    /// A JSON value without type.
    Json(Raw<'a>),
    /// A JSON value of a type that the event's schema names.
    Typed(Raw<'a>, &'a SourceType),
    /// Text, of CSV.
    Text(&'a str),
    /// A value of the envelope.
    Envelope(Option<Scalar<'a>>),
    /// A value of an array.
    Arrow(&'a ArrayRef, usize),
    /// NULL.
    Null,
    /// The event has no such field.
    Absent,
    /// The event's schema has no such field (R-N5).
    NotAuthored,
    /// The source could not tell the value (R-K6).
    Unavailable,
}

impl Cell<'_> {
    /// Whether there is no such field, so that the column's default stands in.
    pub(crate) fn is_lacking(&self) -> bool {
        matches!(self, Self::Absent | Self::NotAuthored)
    }
}

/// An event apart from its columns.
pub(crate) struct Event<'a> {
    pub(crate) place: Place,
    pub(crate) operation: SourceOperation,
    pub(crate) position: Option<&'a Position<'a>>,
    pub(crate) topic: Option<&'a str>,
}

impl Event<'_> {
    /// An event of a source without envelope.
    pub(crate) fn flat(place: Place) -> Self {
        Self {
            place,
            operation: SourceOperation::Unspecified,
            position: None,
            topic: None,
        }
    }
}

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
    operations: Vec<SourceOperation>,
    numbers: Vec<u64>,
    topics: Sparse<Arc<str>>,
    partitions: Sparse<i64>,
    offsets: Sparse<i64>,
    kept: BooleanBufferBuilder,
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

/// Which events author a column, taken in runs: most author all columns.
#[derive(Debug)]
struct Authored {
    bits: Option<BooleanBufferBuilder>,
    /// What the last events do, and how many in a row; `bits` has those before.
    last: bool,
    run: usize,
    any: bool,
}

impl Authored {
    fn new() -> Self {
        Self {
            bits: None,
            last: true,
            run: 0,
            any: false,
        }
    }

    #[inline]
    fn push(&mut self, authored: bool) {
        if authored != self.last {
            self.end_run();
            self.last = authored;
        }
        self.run += 1;
        self.any |= authored;
    }

    #[inline(never)]
    fn end_run(&mut self) {
        let bits = self
            .bits
            .get_or_insert_with(|| BooleanBufferBuilder::new(0));
        bits.append_n(std::mem::take(&mut self.run), self.last);
    }

    /// None when all events do.
    fn finish(&mut self) -> Option<BooleanBuffer> {
        if self.bits.is_some() {
            self.end_run();
        }
        self.bits.as_mut().map(BooleanBufferBuilder::finish)
    }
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
            operations: Vec::new(),
            numbers: Vec::new(),
            topics: Sparse::new(),
            partitions: Sparse::new(),
            offsets: Sparse::new(),
            kept: BooleanBufferBuilder::new(0),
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

    /// The column builders, in plan order.
    pub(crate) fn builders(&mut self) -> &mut [Column] {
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
        let upsert = matches!(
            event.operation,
            SourceOperation::Unspecified
                | SourceOperation::Upsert
                | SourceOperation::Update
                | SourceOperation::Copy
        );
        let mut fault = None;
        for place in 0..self.open.len() {
            let Some(index) = self.open.get(place).copied() else {
                break;
            };
            let cell = cells(index);
            if let Cell::Json(raw) = cell
                && let Some(builder) = self.columns.get_mut(index)
                && let Some(authors) = self.authored.get_mut(index)
                && builder.append_plain(raw)
            {
                authors.push(true);
                continue;
            }
            let added = self.push_cell(index, cell, event, upsert);
            if added.is_some() && fault.is_none() {
                fault = added;
            }
        }
        if upsert && self.lacking_first.is_none() {
            self.lacking_first = Some(self.lacking.clone());
        }
        // Only the insert half of a key change lacks values, so one that has them all changes no key.
        let is_unavailable = |index: usize| matches!(cells(index), Cell::Unavailable);
        let old_key =
            old_key.filter(|old| !is_unnamed(old) || (0..self.columns.len()).any(is_unavailable));
        if old_key.is_some() {
            // The batch has such a column even if no event sets it, unlike one that the source lacks (R-N5).
            for (index, authors) in self.authored.iter_mut().enumerate() {
                authors.any |= is_unavailable(index);
            }
        }
        self.push_old_key(old_key, &mut fault)?;
        self.push_position(event)?;
        let before = self.len();
        self.push_topic(before, event.topic);
        self.partitions.push(before, event.place.partition);
        self.offsets.push(before, event.place.offset);
        self.operations.push(event.operation);
        self.numbers.push(event.place.row);
        self.kept.append(fault.is_none());
        if let Some(fault) = fault {
            self.set_apart(event.place, fault);
        }
        Ok(())
    }

    /// Adds records of a source without envelope, from `first_row` on, if every column is ready; says whether it did.
    pub(crate) fn push_ready(&mut self, first_row: u64, count: usize) -> bool {
        let is_ready = self.open.is_empty() && self.positions.is_none() && self.old_keys.is_none();
        if is_ready {
            let length = self.len() + count;
            self.operations.resize(length, SourceOperation::Unspecified);
            self.numbers.extend((first_row..).take(count));
            self.kept.append_n(count, true);
        }
        is_ready
    }

    fn push_cell(
        &mut self,
        index: usize,
        cell: Cell<'_>,
        event: &Event<'_>,
        upsert: bool,
    ) -> Option<Fault> {
        let (plan, operation) = (self.plan, event.operation);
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
                return self.push_path_value(index, event, upsert);
            }
            Cell::Envelope(Some(value)) => builder.append(value),
            Cell::Arrow(array, row) => append_arrow(builder, array, row),
            Cell::Null | Cell::Text(_) | Cell::Envelope(None) => {
                builder.append_null();
                Ok(())
            }
            Cell::Absent | Cell::NotAuthored | Cell::Unavailable => match &column.default {
                Some(default) if operation != SourceOperation::Truncate && cell.is_lacking() => {
                    builder.append_json(Raw(default))
                }
                _ => {
                    let counted = upsert && plan.absent == AbsentFields::Null;
                    authored = counted && matches!(cell, Cell::Absent);
                    self.absent += u64::from(authored);
                    *self.lacking.get_mut(index)? |= upsert && cell.is_lacking();
                    // A column that is missing from the batch would take its default in every event.
                    self.authored.get_mut(index)?.any |= column.default.is_some();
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
        if let Some(authors) = self.authored.get_mut(index) {
            authors.push(authored);
        }
        match appended {
            Ok(()) if notes == Notes::NONE => None,
            _ if lenient => None,
            Ok(()) => {
                self.note(index, notes, event.place);
                None
            }
            Err(Failure::Invalid) => Some(self.misfit(index, cell, notes)),
            Err(Failure::Unrepresentable) => self.unrepresentable(index, event.place),
        }
    }

    #[cold]
    fn note(&mut self, index: usize, notes: Notes, place: Place) {
        self.tally.add(index, notes, place);
        if self
            .plan
            .columns
            .get(index)
            .is_some_and(|column| column.rules.keeps_nanos)
        {
            self.nanos.resize(self.operations.len(), 0);
            self.nanos.extend(
                self.columns
                    .get(index)
                    .map(|builder| builder.truncated_nanos),
            );
        }
    }

    #[inline(never)]
    fn push_path_value(&mut self, index: usize, event: &Event<'_>, upsert: bool) -> Option<Fault> {
        let (directory, is_used) = self.from_path.get_mut(&index)?;
        *is_used = true;
        let value = directory.value.clone();
        self.push_cell(
            index,
            value.as_deref().map_or(Cell::Null, Cell::Text),
            event,
            upsert,
        )
    }

    fn push_old_key(
        &mut self,
        cells: Option<&[Cell<'_>]>,
        fault: &mut Option<Fault>,
    ) -> Result<()> {
        let plan = self.plan;
        let Some(cells) = cells else {
            if let Some((keys, validity)) = &mut self.old_keys {
                keys.iter_mut().for_each(Column::append_null);
                validity.append(false);
            }
            return Ok(());
        };
        if self.old_keys.is_none() {
            let columns = plan.keys.iter().filter_map(|key| plan.columns.get(*key));
            let mut keys = columns.map(|c| c.builder()).collect::<Result<Vec<_>>>()?;
            let length = self.operations.len();
            keys.iter_mut()
                .for_each(|key| (0..length).for_each(|_| key.append_null()));
            let mut validity = BooleanBufferBuilder::new(length);
            validity.append_n(length, false);
            self.old_keys = Some((keys, validity));
        }
        let Some((keys, validity)) = &mut self.old_keys else {
            return Err(Error::internal("old keys have no columns"));
        };
        if is_unnamed(cells) {
            keys.iter_mut().for_each(Column::append_null);
            validity.append(true);
            return Ok(());
        }
        let mut whole = Ok(());
        for (position, key) in keys.iter_mut().enumerate() {
            let default = plan
                .keys
                .get(position)
                .and_then(|key| plan.columns.get(*key));
            let default = default.and_then(|column| column.default.as_deref());
            let cell = cells.get(position).copied().unwrap_or(Cell::Absent);
            note(&mut whole, append_key(key, cell, default));
        }
        validity.append(whole.is_ok());
        if whole.is_err() && fault.is_none() {
            *fault = Some(Fault {
                field: "__debezium.oldkey".into(),
                code: Code::InvalidValue,
                detail: "failed to read the old key of a key change".into(),
                policy: None,
            });
        }
        Ok(())
    }

    /// Records of one topic share its name.
    fn push_topic(&mut self, before: usize, topic: Option<&str>) {
        let last = self.topics.last().cloned();
        let same = last.filter(|last| Some(&**last) == topic);
        self.topics
            .push(before, same.or_else(|| topic.map(Arc::from)));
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
        notes::report_similar_names(
            self.plan,
            &self.lacking,
            &self.source.file,
            &mut self.warnings,
        );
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
                records: Some(self.source.records),
            },
            invalid: self.invalid,
            other: self.other,
            warnings: self.warnings,
            absent: self.absent,
            unrepresentable: self.unrepresentable,
            offsets: self.next_offsets,
        };
        let kept = self.kept.finish();
        if kept.count_set_bits() == length {
            Ok(batch)
        } else {
            keep(batch, kept)
        }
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
                if self
                    .from_path
                    .get(&index)
                    .is_some_and(|(directory, is_used)| *is_used && directory.is_in_name)
                {
                    field
                        .metadata_mut()
                        .insert(FROM_FILE_NAME.into(), String::new());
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

    fn finish_old_keys(&mut self) -> Result<Option<StructArray>> {
        let plan = self.plan;
        let Some((mut keys, mut validity)) = self.old_keys.take() else {
            return Ok(None);
        };
        let planned = plan.keys.iter().filter_map(|key| plan.columns.get(*key));
        let fields: Fields = planned
            .map(|c| Field::new(&c.name, c.data_type.clone(), true))
            .collect();
        let arrays = keys
            .iter_mut()
            .map(Column::finish)
            .collect::<Result<Vec<_>>>()?;
        let length = validity.len();
        let nulls = Some(NullBuffer::new(validity.finish()));
        StructArray::try_new_with_length(fields, arrays, nulls, length)
            .map(Some)
            .map_err(|e| Error::internal("old keys are out of step").with_source(e))
    }
}

fn is_unnamed(old_key: &[Cell<'_>]) -> bool {
    matches!(old_key, [Cell::Unavailable])
}

fn append_key(key: &mut Column, cell: Cell<'_>, default: Option<&str>) -> Parsed<()> {
    match (cell, default) {
        (Cell::Json(raw), _) if !raw.is_null() => key.append_json(raw),
        (Cell::Typed(raw, source), _) if !raw.is_null() => append_typed(key, raw, source),
        (Cell::Envelope(Some(value)), _) => key.append(value),
        (Cell::Absent | Cell::NotAuthored, Some(default)) => key.append_json(Raw(default)),
        _ => {
            key.append_null();
            Err(Failure::Invalid)
        }
    }
}
