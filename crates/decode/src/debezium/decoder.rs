//! Reads lines and classifies each record.

use std::borrow::Cow;

use bytes::Bytes;
use tidegate_change::source::Place;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Code, Error, Result, Warning, WarningCode, capture};

use super::avro_json::{is_flattened_avro_json, plain_line};
use super::folding::Shapes;
use super::image::is_document;
use super::key_change::FirstHalf;
use super::mongodb::Inserts;
use super::outline::LastOutline;
use super::record::{Known, Record};
use super::schema::{Described, Schemas};
use super::source_block::{SourceBlock, plain, whole};
use super::tables::{Selection, Tables};
use crate::chunk::Chunk;
use crate::findings::{FieldOrder, Findings};
use crate::order::{Partitions, StreamFile, Tracker};
use crate::paths::PathValue;
use crate::plan::{DecodePlan, Decoded};
use crate::records::{LineRecords, RecordSource};
use crate::rows::{BATCH_EVENTS, Rows, Syntax};
use crate::scan::{Raw, Scanned};
use crate::syntax::frames::line_ranges;

/// Decodes lines that each hold one record.
pub(crate) fn decode_lines(plan: &DecodePlan, chunk: &Chunk, bytes: &Bytes) -> Result<Decoded> {
    let source = LineRecords::of(chunk, bytes, true);
    let format = plan.change.source.format;
    // Directories supply columns only to plain rows.
    let path: &[PathValue] = match format.has_envelope() {
        true => &[],
        false => &chunk.path,
    };
    let file = StreamFile::new(&chunk.name);
    let all = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    // Validating all lines at once is faster than validating each.
    let text = std::str::from_utf8(all).unwrap_or_default();
    let mut decoder = Decoder {
        plan,
        path,
        text,
        rows: new_rows(plan, &source, path)?,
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
        tables: Tables::new(&plan.change),
        tracker: Tracker::new(&plan.change.rules, &file),
        rewrites_deletes: false,
        has_checked_key: false,
        outline: LastOutline::default(),
        inserts: Inserts::default(),
    };
    let has_wrappers = format == SourceFormat::DebeziumFlat
        && memchr::memmem::find(bytes, b"{\"string\"").is_some();
    let mut batches = Vec::new();
    let lines = line_ranges(all).map(|range| {
        text.get(range.clone())
            .or_else(|| std::str::from_utf8(all.get(range)?).ok())
    });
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

fn new_rows<'p>(
    plan: &'p DecodePlan,
    source: &RecordSource,
    path: &[PathValue],
) -> Result<Rows<'p>> {
    let is_field = |column: usize| {
        plan.columns
            .get(column)
            .is_some_and(|own| own.metadata.is_none())
    };
    Ok(Rows::new(plan, source)?
        .with_path(path)
        .staging(Syntax::Json, is_field))
}

pub(crate) struct Decoder<'p> {
    pub(crate) plan: &'p DecodePlan,
    /// The chunk, or nothing if it is not valid UTF-8.
    pub(super) text: &'p str,
    pub(crate) rows: Rows<'p>,
    pub(crate) fields: FieldOrder<'p>,
    /// Keys have other fields than rows, in an order of their own; what they lack is no finding.
    pub(super) key_fields: FieldOrder<'p>,
    pub(crate) values: Schemas,
    pub(super) keys: Schemas,
    shapes: Shapes,
    path: &'p [PathValue],
    pub(super) first_half: Option<FirstHalf>,
    /// Topic, partition and next offset.
    offsets: Vec<(String, i64, i64)>,
    pub(super) partitions: Partitions,
    pub(super) tables: Tables<'p>,
    pub(crate) tracker: Tracker<'p>,
    /// Whether flattened rows have `__deleted`, so that tombstones are redundant.
    pub(crate) rewrites_deletes: bool,
    pub(super) has_checked_key: bool,
    pub(super) outline: LastOutline,
    pub(super) inserts: Inserts,
}

impl Decoder<'_> {
    fn finish(self) -> Result<Findings> {
        let mut findings = self.fields.findings();
        findings.order = self.tracker.finish();
        findings.order.partitions = self.partitions;
        self.tables.finish(&mut findings)?;
        Ok(findings)
    }

    fn take_batch(&mut self) -> Result<tidegate_change::SourceBatch> {
        let next = new_rows(self.plan, &self.rows.source(), self.path)?;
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
            return match self.plan.change.holds_documents {
                true => self.add_document_tombstone(record, place),
                false => self.add_null(&record, place),
            };
        }
        if record.is_avro_json() {
            return self.add_avro_json(line, place);
        }
        let op = plain(record.op).unwrap_or_default();
        let Some(operation) = capture::operation(op) else {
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
        if plain(source.connector) == Some("mongodb") {
            return self.add_document(record, operation, place);
        }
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
        let connector = plain(source.connector).filter(|_| self.plan.change.sequence_by.is_empty());
        let Some(connector) = connector else {
            return Ok(());
        };
        let hint = "positions are known for postgresql, mysql, mariadb, sqlserver, db2, oracle and mongodb; for other \
            connectors set sequence_by, for example to _source_offset";
        let problem = format!("unsupported Debezium connector {connector:?}");
        if self.plan.change.quarantines {
            self.warn(
                WarningCode::UnknownConnector,
                &format!("{problem}; {hint}"),
                place,
            );
            return Ok(());
        }
        let message = format!(
            "{} {place}, field source: {problem}",
            self.rows.source().file
        );
        Err(Error::new(Code::NullSequence, message).with_hint(hint))
    }

    pub(crate) fn warn(&mut self, code: WarningCode, message: &str, place: Place) {
        self.report(Warning::new(code, message), place);
    }

    pub(crate) fn report(&mut self, warning: Warning, place: Place) {
        let at = format!("{} {place}", self.rows.source().file);
        self.rows.warnings.push(warning.at(at));
    }

    /// Whether `source.table` selects an event; counts it if not.
    pub(crate) fn takes_table(&mut self, source: &SourceBlock<'_>, place: Place) -> bool {
        let selection = self.tables.select(source);
        if selection == Selection::OtherCase {
            let message = "skipped a second table whose name differs from source.table only in case; list both to merge them";
            self.warn(WarningCode::TableCase, message, place);
        }
        if !selection.is_taken() {
            self.rows.other.count("other_table");
        }
        selection.is_taken()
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
