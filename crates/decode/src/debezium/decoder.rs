//! What a record is, and the events that it makes.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::datatypes::DataType;
use bytes::Bytes;
use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result, Warning};

use super::avro_json::{is_flattened_avro_json, plain_line};
use super::envelope::envelope_value;
use super::image::{Image, is_document, unwrapped};
use super::key_change::{FirstHalf, old_key_header, unnamed_old_key};
use super::record::{Known, Record, RowFields};
use super::schema::{Binding, Described, RowSchema, Schemas};
use super::shape::Shapes;
use super::source_block::{SourceBlock, plain, whole};
use super::tables::{Selection, Tables};
use crate::chunk::Chunk;
use crate::findings::{FieldOrder, Findings};
use crate::order::{LogEntry, Partitions, Position, StreamFile, Tracker};
use crate::paths::PathValue;
use crate::plan::{DecodePlan, Decoded};
use crate::records::LineRecords;
use crate::rows::{BATCH_EVENTS, Cell, Event, Rows};
use crate::scan::{Malformed, Raw, Scanned};

/// The lines of a text; None for one that is no UTF-8.
fn lines_of(bytes: &[u8]) -> Box<dyn Iterator<Item = Option<&str>> + '_> {
    match std::str::from_utf8(bytes) {
        // One look at all of them takes less than one at each.
        Ok(text) => {
            let ends = memchr::memchr_iter(b'\n', bytes).chain([bytes.len()]);
            let mut start = 0;
            Box::new(ends.map(move |end| text.get(std::mem::replace(&mut start, end + 1)..end)))
        }
        Err(_) => {
            let lines = bytes.split(|byte| *byte == b'\n');
            Box::new(lines.map(|line| std::str::from_utf8(line).ok()))
        }
    }
}

/// Decodes lines that each hold one record.
pub(crate) fn decode_lines(plan: &DecodePlan, chunk: &Chunk, bytes: &Bytes) -> Result<Decoded> {
    let source = LineRecords::of(chunk, bytes, true);
    let format = plan.change.source.format;
    // Directories supply columns only to plain rows.
    let path: &[PathValue] = if format.has_envelope() {
        &[]
    } else {
        &chunk.path
    };
    let file = StreamFile::new(&chunk.name);
    let mut decoder = Decoder {
        plan,
        path,
        rows: Rows::new(plan, &source)?.with_path(path),
        fields: FieldOrder::new(plan, &chunk.name),
        key_fields: FieldOrder::new(plan, &chunk.name),
        values: Schemas::new(match format {
            SourceFormat::Flat | SourceFormat::DebeziumFlat => Described::Row,
            _ => Described::Envelope,
        }),
        keys: Schemas::new(Described::Key),
        shapes: Shapes::default(),
        first_half: None,
        offsets: Vec::new(),
        partitions: Partitions::default(),
        has_metadata: plan.columns.iter().any(|column| column.metadata.is_some()),
        tables: Tables::new(&plan.change),
        tracker: Tracker::new(&plan.change.rules, &file),
        rewrites_deletes: false,
        has_checked_key: false,
    };
    let has_wrappers = format == SourceFormat::DebeziumFlat
        && memchr::memmem::find(bytes, b"{\"string\"").is_some();
    let mut batches = Vec::new();
    let lines = lines_of(bytes.strip_suffix(b"\n").unwrap_or(bytes));
    for ((row, line_number), line) in (chunk.first_row..).zip(chunk.lines()).zip(lines) {
        let place = Place {
            row,
            line: Some(line_number),
            ..Place::default()
        };
        decoder.fields.at(line_number);
        match line {
            Some(line) if format == SourceFormat::Debezium => decoder.add_line(line, place)?,
            Some(line) if has_wrappers && is_flattened_avro_json(line) => {
                decoder.add_avro_json(line, place)?;
            }
            Some(line) => decoder.add_message(line, place)?,
            None => decoder.rows.refuse_encoding(place),
        }
        if decoder.rows.len() >= BATCH_EVENTS && decoder.first_half.is_none() {
            batches.push(decoder.take_batch()?);
        }
    }
    batches.push(decoder.take_batch()?);
    if format == SourceFormat::Flat {
        let has_known = !decoder.fields.has_unknown()
            || batches.iter().any(|batch| batch.columns.num_columns() > 0);
        decoder
            .fields
            .require_known(has_known, path)
            .map_err(|e| e.context(&chunk.name))?;
        decoder.fields.observe_path(path);
    }
    let findings = decoder.finish().map_err(|e| e.context(&chunk.name))?;
    Ok(Decoded { batches, findings })
}

pub(crate) struct Decoder<'p> {
    pub(crate) plan: &'p DecodePlan,
    pub(crate) rows: Rows<'p>,
    pub(crate) fields: FieldOrder<'p>,
    /// Keys have other fields than rows, in an order of their own; what they lack is no finding.
    pub(super) key_fields: FieldOrder<'p>,
    pub(crate) values: Schemas,
    pub(super) keys: Schemas,
    shapes: Shapes,
    path: &'p [PathValue],
    first_half: Option<FirstHalf>,
    /// Topic, partition and next offset.
    offsets: Vec<(String, i64, i64)>,
    pub(super) partitions: Partitions,
    has_metadata: bool,
    tables: Tables<'p>,
    pub(crate) tracker: Tracker<'p>,
    /// Whether flattened rows have `__deleted`, so that tombstones are redundant.
    pub(crate) rewrites_deletes: bool,
    pub(super) has_checked_key: bool,
}

/// What is common to the events of a record.
struct Context<'r, 'a> {
    record: &'r Record<'a>,
    source: &'r SourceBlock<'a>,
    place: Place,
    position: Option<&'r Position<'r>>,
    commit_micros: Option<i64>,
    binding: Option<Arc<Binding>>,
}

impl<'p> Decoder<'p> {
    fn finish(self) -> Result<Findings> {
        let mut findings = self.fields.findings();
        findings.order = self.tracker.finish();
        findings.order.partitions = self.partitions;
        self.tables.finish(&mut findings)?;
        Ok(findings)
    }

    fn take_batch(&mut self) -> Result<tidegate_change::SourceBatch> {
        let next = Rows::new(self.plan, &self.rows.source())?.with_path(self.path);
        let mut full = std::mem::replace(&mut self.rows, next);
        for (topic, partition, next) in self.offsets.drain(..) {
            full.next_offsets
                .insert(format!("{topic}/{partition}"), next);
        }
        self.fields.take(full)
    }

    fn scan<'a>(&mut self, line: &'a str, record: &mut Record<'a>) -> Scanned<()> {
        let mut known = Known {
            plan: self.plan,
            schemas: &mut self.values,
            shapes: &mut self.shapes,
        };
        record.scan(&mut known, line)
    }

    /// Adds one record.
    fn add_line(&mut self, line: &str, mut place: Place) -> Result<()> {
        let mut record = Record::default();
        if self.scan(line, &mut record).is_err() {
            self.rows.refuse_json(place, line);
            return Ok(());
        }
        place.partition = whole(record.partition);
        place.offset = whole(record.offset);
        if let Some(wrapped) = record.wrapped {
            return self.add_wrapped(&record, wrapped, place);
        }
        self.note_offset(&record);
        if record.is_null {
            return self.add_null(&record, place);
        }
        if record.is_avro_json() {
            return self.add_avro_json(line, place);
        }
        let op = plain(record.op).unwrap_or_default();
        let Some(operation) = operation_of(op) else {
            match other_class(&record, op) {
                Some(class) => {
                    if class == "schema_change" {
                        self.fields.observe_ddl(line);
                    }
                    self.rows.other.count(class);
                }
                None => self.rows.refuse(place, "expected a Debezium change event"),
            }
            return Ok(());
        };
        let Some(source) = &record.source else {
            self.rows.refuse_field(
                place,
                Some("source"),
                "the change event has no source object",
            );
            return Ok(());
        };
        let entry = record.entry(operation);
        if entry.is_none() && self.tables.select(source).is_taken() {
            self.check_connector(source, place)?;
        }
        if source.table.is_none() && self.plan.change.filter.is_some() {
            self.rows.refuse_field(
                place,
                Some("source"),
                "the connector names no table to compare with source.table",
            );
            return Ok(());
        }
        self.add_change(&mut record, operation, entry, place)
    }

    /// Adds a record in Avro's JSON encoding.
    fn add_avro_json(&mut self, line: &str, place: Place) -> Result<()> {
        let is_flattened = self.plan.change.source.format == SourceFormat::DebeziumFlat;
        if let Ok(line) = plain_line(self.plan, line, is_flattened) {
            if is_flattened {
                return self.add_message(&line, place);
            }
            let mut record = Record::default();
            if self.scan(&line, &mut record).is_ok() && !record.is_avro_json() {
                return self.add_line(&line, place);
            }
        }
        self.rows
            .refuse(place, "expected a valid record in Avro's JSON encoding");
        Ok(())
    }

    /// Reports a connector none of whose events can be applied.
    fn check_connector(&mut self, source: &SourceBlock<'_>, place: Place) -> Result<()> {
        let (connector, code, hint) = match plain(source.connector) {
            Some(name @ "mongodb") => (
                name,
                Code::InvalidRecord,
                "flatten its events with ExtractNewDocumentState, and use format debezium-flat with sequence_by",
            ),
            Some(name) if self.plan.change.sequence_by.is_empty() => (
                name,
                Code::NullSequence,
                "positions are known for postgresql, mysql, mariadb, sqlserver, db2 and oracle; for other connectors \
                 set sequence_by, for example to _source_offset",
            ),
            _ => return Ok(()),
        };
        let problem = format!("unsupported Debezium connector {connector:?}");
        if code == Code::NullSequence && self.plan.change.quarantines {
            self.warn("UNKNOWN_CONNECTOR", &format!("{problem}; {hint}"), place);
            return Ok(());
        }
        let message = format!(
            "{} {place}, field source: {problem}",
            self.rows.source().file
        );
        Err(Error::new(code, message).with_hint(hint))
    }

    pub(crate) fn warn(&mut self, code: &str, message: &str, place: Place) {
        let at = format!("{} {place}", self.rows.source().file);
        self.rows.warnings.push(Warning::new(code, message).at(at));
    }

    /// Whether `source.table` selects an event; counts it if not.
    pub(crate) fn takes_table(&mut self, source: &SourceBlock<'_>, place: Place) -> bool {
        let selection = self.tables.select(source);
        if selection == Selection::OtherCase {
            let message = "skipped a second table whose name differs from source.table only in case; list both to merge them";
            self.warn("TABLE_CASE", message, place);
        }
        if !selection.is_taken() {
            self.rows.other.count("other_table");
        }
        selection.is_taken()
    }

    /// Adds the events of a change in any format.
    pub(crate) fn add_change(
        &mut self,
        record: &mut Record<'_>,
        operation: SourceOperation,
        mut entry: Option<LogEntry<'_>>,
        place: Place,
    ) -> Result<()> {
        let is_own = self.takes_table(record.source.get_or_insert_default(), place);
        self.track_change(record, operation, is_own);
        if !is_own {
            return Ok(());
        }
        let Ok(binding) = self.binding(record) else {
            self.rows
                .refuse_field(place, Some("schema"), "failed to parse the row's schema");
            return Ok(());
        };
        let digests = || record.digests(operation, &self.plan.keys);
        // By reference from here on: both are large.
        let position = entry.as_mut().map(|entry| {
            entry.set_operation(operation);
            self.tracker.position(entry, &place, digests)
        });
        let Ok(position) = position.as_ref().map(|own| own.as_ref()).transpose() else {
            self.rows.other.count("superseded");
            return Ok(());
        };
        if let Some((run, _)) = self.run_of(record) {
            run.add_own(position);
        }
        if operation == SourceOperation::Update && record.before.is_none() {
            self.check_update_key(record, place);
        }
        let (before, after) = (record.before.take(), record.after.take());
        let context = Context {
            record,
            source: record
                .source
                .as_ref()
                .ok_or_else(|| Error::internal("a change has no source"))?,
            place,
            position,
            commit_micros: entry.as_ref().and_then(|entry| entry.commit_micros),
            binding,
        };
        let (field, added) = match operation {
            SourceOperation::Delete => ("before", self.add_delete(&context, before)?),
            SourceOperation::Truncate => ("op", self.add_truncate(&context)?),
            _ => (
                "after",
                match after {
                    Some(after) => self.add_upsert(&context, operation, before, after)?,
                    None => Err(Malformed),
                },
            ),
        };
        if added.is_err() {
            let (before, after) = self.plan.change.image_fields();
            let field = match (self.plan.change.source.format, field) {
                (SourceFormat::Maxwell | SourceFormat::Canal, _) => "data",
                (_, "before") => before,
                _ => after,
            };
            let detail = "the change event has no row";
            self.rows.refuse_field(place, Some(field), detail);
        }
        Ok(())
    }

    /// Dumps of some tools hold key and value as text: they are put in as JSON and read again.
    fn add_wrapped(&mut self, record: &Record<'_>, wrapped: Raw<'_>, place: Place) -> Result<()> {
        let value = wrapped.string().filter(|text| is_document(text));
        let Some(value) = value else {
            self.rows.refuse(place, "expected a Debezium change event");
            return Ok(());
        };
        let value = if value.trim().is_empty() {
            Cow::Borrowed("null")
        } else {
            value
        };
        let mut line = format!("{{\"value\":{value}");
        let key = record
            .key
            .and_then(Raw::string)
            .filter(|text| is_document(text));
        let key = key.as_deref().or_else(|| record.key.map(|key| key.0));
        let key = key.filter(|key| !key.trim().is_empty());
        let parts = [
            ("key", key),
            ("topic", record.topic.map(|raw| raw.0)),
            ("partition", record.partition.map(|raw| raw.0)),
            ("offset", record.offset.map(|raw| raw.0)),
            ("headers", record.headers.map(|raw| raw.0)),
        ];
        for (name, part) in parts {
            if let Some(part) = part {
                line.push_str(&format!(",\"{name}\":{part}"));
            }
        }
        line.push('}');
        let mut inner = Record::default();
        match self.scan(&line, &mut inner) {
            // A value that is text again would go on for ever.
            Ok(()) if inner.wrapped.is_none() => self.add_line(&line, place),
            _ => {
                self.rows.refuse(place, "expected a Debezium change event");
                Ok(())
            }
        }
    }

    pub(crate) fn note_offset(&mut self, record: &Record<'_>) {
        let (Some(topic), Some(offset)) = (plain(record.topic), whole(record.offset)) else {
            return;
        };
        let partition = whole(record.partition).unwrap_or(0);
        let next = offset.saturating_add(1);
        let same = |known: &&mut (String, i64, i64)| known.0 == topic && known.1 == partition;
        match self.offsets.iter_mut().find(same) {
            Some(known) => known.2 = known.2.max(next),
            None => self.offsets.push((topic.to_owned(), partition, next)),
        }
    }

    /// The types of a record's row, where it has a schema that tells them.
    fn binding(&mut self, record: &Record<'_>) -> Scanned<Option<Arc<Binding>>> {
        let Some(schema) = self.values.current().filter(|_| record.has_schema) else {
            return Ok(None);
        };
        let binding = match &schema.row {
            RowSchema::Untyped => return Ok(None),
            RowSchema::Unreadable => return Err(Malformed),
            RowSchema::Typed(binding) => Arc::clone(binding),
        };
        if !schema.reported {
            schema.reported = true;
            binding.report(&mut self.fields);
        }
        Ok(Some(binding))
    }

    fn add_upsert<'a>(
        &mut self,
        context: &Context<'_, 'a>,
        operation: SourceOperation,
        before: Option<RowFields<'a>>,
        after: RowFields<'a>,
    ) -> Result<Scanned<()>> {
        let record = context.record;
        let binding = context.binding.clone();
        let image = self.image(after, binding.clone());
        let header = record.headers.and_then(old_key_header).map(unwrapped);
        let half = self
            .first_half
            .take()
            .filter(|_| plain(record.op) == Some("c"));
        if let Some(header) = &header {
            let old = self.key_image(Raw(header), binding);
            let Ok(old) = old else {
                return Ok(Err(Malformed));
            };
            return self
                .push(context, operation, |column| image.cell(column), Some(&old))
                .map(Ok);
        }
        if let Some(half) = half.filter(|half| context.source.tie().as_ref() == Some(&half.tie)) {
            let Ok(old) = self.key_image(Raw(&half.key), half.binding.clone()) else {
                return Ok(Err(Malformed));
            };
            if self.is_other_key(&old, &image) {
                let old = Some(&old);
                return self
                    .push(context, operation, |column| image.cell(column), old)
                    .map(Ok);
            }
        }
        if let Some(before) = before {
            let old = self.image(before, binding);
            if self.is_other_key(&old, &image) {
                self.push(
                    context,
                    SourceOperation::Delete,
                    |column| old.cell(column),
                    None,
                )?;
                let old = Some(&old);
                return self
                    .push(context, operation, |column| image.cell(column), old)
                    .map(Ok);
            }
        }
        self.push(context, operation, |column| image.cell(column), None)
            .map(Ok)
    }

    fn add_delete<'a>(
        &mut self,
        context: &Context<'_, 'a>,
        before: Option<RowFields<'a>>,
    ) -> Result<Scanned<()>> {
        let record = context.record;
        let binding = context.binding.clone();
        if before.is_none() && record.key.is_none() {
            return Ok(Err(Malformed));
        }
        let before_text = before.as_ref().map(|before| before.text.0);
        let row = match before {
            Some(before) => self.image(before, binding.clone()),
            None => Image {
                slots: Vec::new(),
                binding: binding.clone(),
            },
        };
        let key_text = record.key.map(unwrapped);
        let key = match &key_text {
            Some(key) => self.key_image(Raw(key), binding.clone()).map(Some),
            None => Ok(None),
        };
        let Ok(key) = key else {
            return Ok(Err(Malformed));
        };
        let columns = &self.plan.columns;
        if let Some(column) = self.filler_key(record, key.as_ref(), &row, before_text) {
            let detail = "the delete has a filler in this key column, which is not in the source's replica identity; use \
                the primary key as `keys`, or set REPLICA IDENTITY FULL and `source.check_delete_keys: false`";
            self.rows.refuse_field(
                context.place,
                columns.get(column).map(|column| column.name.as_str()),
                detail,
            );
            return Ok(Ok(()));
        }
        let is_key = |column: usize| self.plan.keys.contains(&column);
        let from_key = |column: usize| {
            is_key(column) && key.as_ref().is_some_and(|key| key.raw(column).is_some())
        };
        let cells: Vec<Cell<'_>> = (0..columns.len())
            .map(|column| match &key {
                Some(key) if from_key(column) => key.cell(column),
                _ => match row.cell(column) {
                    Cell::Absent => Cell::NotAuthored,
                    cell => cell,
                },
            })
            .collect();
        let cell = |column: usize| cells.get(column).copied().unwrap_or(Cell::NotAuthored);
        self.push(context, SourceOperation::Delete, cell, None)?;
        let key = key_text.as_deref().or(before_text);
        let half = key.zip(context.source.tie());
        self.first_half = half.map(|(key, tie)| FirstHalf {
            key: key.to_owned(),
            binding,
            tie,
        });
        Ok(Ok(()))
    }

    /// Adds a delete of which only the key is known.
    pub(super) fn delete_key(
        &mut self,
        record: &Record<'_>,
        place: Place,
        position: Option<&Position<'_>>,
        key: &Image<'_>,
    ) -> Result<()> {
        self.first_half = None;
        let context = Context {
            record,
            source: &SourceBlock::default(),
            place,
            position,
            commit_micros: None,
            binding: None,
        };
        let keys = &self.plan.keys;
        let cell = |column: usize| match keys.contains(&column) {
            true => key.cell(column),
            false => Cell::NotAuthored,
        };
        self.push(&context, SourceOperation::Delete, cell, None)
    }

    fn add_truncate(&mut self, context: &Context<'_, '_>) -> Result<Scanned<()>> {
        self.first_half = None;
        let cell = |_: usize| Cell::NotAuthored;
        self.push(context, SourceOperation::Truncate, cell, None)
            .map(Ok)
    }

    fn push<'c>(
        &mut self,
        context: &Context<'_, 'c>,
        operation: SourceOperation,
        cells: impl Fn(usize) -> Cell<'c>,
        old_key: Option<&'c Image<'c>>,
    ) -> Result<()> {
        let plan = self.plan;
        let record = context.record;
        if operation != SourceOperation::Delete {
            self.first_half = None;
        }
        let old_cells = old_key.and_then(|image| old_cells(plan, context, image));
        let event = Event {
            place: context.place,
            operation,
            position: context.position,
            topic: plain(record.topic),
        };
        let has_metadata = self.has_metadata;
        let format = plan.change.source.format;
        let cell = |index: usize| {
            let planned = plan.columns.get(index);
            if has_metadata && let Some(field) = planned.and_then(|column| column.metadata) {
                return Cell::Envelope(envelope_value(
                    field,
                    record,
                    context.source,
                    context.commit_micros,
                ));
            }
            let cell = cells(index);
            match cell {
                _ if format == SourceFormat::Flat => cell,
                Cell::Absent if record.is_partial => Cell::Unavailable,
                Cell::Typed(raw, source) => {
                    let bytes = matches!(source, super::SourceType::Bytes);
                    if plan.placeholder.matches(raw, bytes) {
                        Cell::Unavailable
                    } else {
                        cell
                    }
                }
                Cell::Json(raw) if is_decimal_for_text(plan, index, raw) => {
                    Cell::Typed(raw, &VARIABLE_SCALE)
                }
                Cell::Json(raw) => {
                    let bytes = planned.is_some_and(|c| matches!(c.data_type, DataType::Binary));
                    if plan.placeholder.matches(raw, bytes) {
                        Cell::Unavailable
                    } else {
                        cell
                    }
                }
                other => other,
            }
        };
        let unnamed = unnamed_old_key(record, context.source);
        self.rows
            .push(&event, cell, old_cells.as_deref().or(unnamed))
    }
}

/// The table's old key, of a record that changes its own; None where the table's is another one, of which the
/// old record tells nothing.
fn old_cells<'c>(
    plan: &DecodePlan,
    context: &Context<'_, 'c>,
    old: &'c Image<'c>,
) -> Option<Vec<Cell<'c>>> {
    let cell = |key: &usize| {
        let column = plan.columns.get(*key)?;
        if let Some(field) = column.metadata {
            let value =
                envelope_value(field, context.record, context.source, context.commit_micros);
            return Some(Cell::Envelope(value));
        }
        let cell = old.cell(*key);
        (column.default.is_some() || !cell.is_lacking()).then_some(cell)
    };
    plan.keys.iter().map(cell).collect()
}

static VARIABLE_SCALE: super::SourceType = super::SourceType::VariableScaleDecimal;

/// Whether a schema-less value is a `VariableScaleDecimal` for a string column, which then gets its digits. Keys,
/// sequences and the rows of append tables keep the JSON text, because stored rows are identified by it.
fn is_decimal_for_text(plan: &DecodePlan, column: usize, raw: Raw<'_>) -> bool {
    raw.0.starts_with('{')
        && matches!(
            plan.change.source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        )
        && !plan.keys.is_empty()
        && plan
            .columns
            .get(column)
            .is_some_and(|own| own.data_type == DataType::Utf8 && !own.strict)
        && raw.0.matches(':').count() == 2
        && crate::column::variable_scale(raw).is_ok()
}

/// The operation that Debezium's letter stands for.
fn operation_of(op: &str) -> Option<SourceOperation> {
    Some(match op {
        "c" => SourceOperation::Upsert,
        "u" => SourceOperation::Update,
        "r" => SourceOperation::Copy,
        "d" => SourceOperation::Delete,
        "t" => SourceOperation::Truncate,
        _ => return None,
    })
}

/// The class of a record that is no row event.
///
/// Rows without envelope may have columns of the same names: they lack `source`, or have other columns too.
fn other_class(record: &Record<'_>, op: &str) -> Option<&'static str> {
    let signs = &record.signs;
    let is_alone = !signs.other && (record.is_dumped() || !signs.outer);
    if op == "m" && record.source.is_some() {
        Some("message")
    } else if !op.is_empty() {
        None
    } else if signs.ddl && record.source.is_some() {
        Some("schema_change")
    } else if signs.status && signs.id && is_alone {
        Some("transaction")
    } else if record.ts_ms.is_some() && is_alone && !signs.any() {
        Some("heartbeat")
    } else {
        None
    }
}
