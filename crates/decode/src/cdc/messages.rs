//! Unwraps a JSON message and passes it to its format; reads the generic envelope and GoldenGate.

use tidegate_change::Result;
use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::spec::SourceFormat;
use tidegate_change::text::number;

use super::object::Object;
use super::{operation_named, parse_micros};
use crate::debezium::{Decoder, Record, RowFields, SourceBlock, unwrapped};
use crate::order::{LogEntry, PositionKind};
use crate::scan::{Malformed, Raw, Scanned, Scanner};

impl Decoder<'_> {
    /// Adds a line of any JSON format but Debezium's envelope.
    pub(crate) fn add_message(&mut self, line: &str, mut place: Place) -> Result<()> {
        let Ok(outer) = Object::parse(line) else {
            self.rows.refuse_json(place, line);
            return Ok(());
        };
        let value = outer.as_ref().and_then(Object::record_value);
        let mut record = Record::default();
        let message = match (outer, &value) {
            (Some(outer), Some(value)) => {
                (record.topic, record.key) = (outer.get("topic"), outer.get("key"));
                (record.partition, record.offset) = (outer.get("partition"), outer.get("offset"));
                (place.partition, place.offset) =
                    (outer.number("partition"), outer.number("offset"));
                record.headers = outer.get("headers");
                self.note_offset(&record);
                Object::parse(value)
            }
            (outer, _) => Ok(outer),
        };
        let format = self.plan.change.source.format;
        let is_flat_tombstone = format == SourceFormat::Flat && matches!(message, Ok(None));
        if format != SourceFormat::DebeziumFlat && !is_flat_tombstone {
            // Only Debezium's record key is known to consist of the row's key columns.
            record.key = None;
        }
        let message = message.and_then(|message| self.payload(message, &mut record));
        if matches!(&message, Ok(Some(own)) if is_ddl(own, format)) {
            self.fields.observe_ddl(line);
        }
        match (message, format) {
            (Err(Malformed), _) => {
                self.rows
                    .refuse(place, "expected a JSON object as the record's value");
                Ok(())
            }
            (Ok(None), _) => self.add_tombstone(record, place),
            (Ok(Some(message)), SourceFormat::DebeziumFlat) => {
                self.add_flattened(&message, record, place)
            }
            (Ok(Some(message)), SourceFormat::Envelope) => {
                self.add_envelope(&message, record, place)
            }
            (Ok(Some(message)), SourceFormat::Maxwell) => self.add_maxwell(&message, record, place),
            (Ok(Some(message)), SourceFormat::Dms) => self.add_dms(&message, record, place),
            (Ok(Some(message)), SourceFormat::Canal) => self.add_canal(&message, &record, place),
            (Ok(Some(message)), SourceFormat::GoldenGate) => {
                self.add_goldengate(&message, record, place)
            }
            (Ok(Some(row)), _) => {
                record.after = Some(self.row(&row));
                self.add_change(&mut record, SourceOperation::Unspecified, None, place)
            }
        }
    }

    fn payload<'a>(
        &mut self,
        message: Option<Object<'a>>,
        record: &mut Record<'_>,
    ) -> Scanned<Option<Object<'a>>> {
        let (schema, payload) = message.map_or(Ok((None, None)), Object::into_payload)?;
        if let Some(schema) = schema {
            self.values.scan(self.plan, &mut Scanner::new(schema.0))?;
            record.has_schema = true;
        }
        Ok(payload)
    }

    /// The fields of an object by column.
    pub(super) fn row<'a>(&self, object: &Object<'a>) -> RowFields<'a> {
        let mut row = RowFields::new(self.plan.columns.len());
        row.text = Raw(object.text.trim());
        let names: Vec<_> = object.fields.iter().map(|(name, _)| name).collect();
        for ((name, value), column) in object.fields.iter().zip(self.plan.names.bind(&names)) {
            match column.and_then(|column| row.slots.get_mut(column)) {
                Some(slot) => *slot = Some(*value),
                None if self.plan.change.is_control(name) => {}
                None => row.unknown.push(((**name).into(), *value)),
            }
        }
        row
    }

    /// The operation in a field. Rejects the record if there is none.
    pub(super) fn operation(
        &mut self,
        message: &Object<'_>,
        field: &str,
        place: Place,
    ) -> Option<SourceOperation> {
        let operation = message.word(field).and_then(operation_named);
        if operation.is_none() {
            let found = if message.has(field) {
                "another value"
            } else {
                "no such field"
            };
            let detail = format!(
                "expected insert, update, delete or truncate (or I, U, D, T), found {found}"
            );
            self.rows.refuse_field(place, Some(field), &detail);
        }
        operation
    }

    fn add_envelope<'a>(
        &mut self,
        message: &Object<'a>,
        record: Record<'a>,
        place: Place,
    ) -> Result<()> {
        let format = &self.plan.change;
        let operation_field = format
            .source
            .operation_field
            .as_deref()
            .unwrap_or("operation");
        let timestamp_field = format
            .source
            .timestamp_field
            .as_deref()
            .unwrap_or("timestamp");
        let Some(operation) = self.operation(message, operation_field, place) else {
            return Ok(());
        };
        let timestamp = message.word(timestamp_field);
        let entry = timestamp.and_then(timestamp_entry);
        if timestamp.is_some() && entry.is_none() && format.sequence_by.is_empty() {
            self.rows.refuse_field(
                place,
                Some(timestamp_field),
                "expected an ISO 8601 timestamp or a number",
            );
            return Ok(());
        }
        let (before, after) = format.image_fields();
        let texts = [before, after].map(|field| message.get(field).map(unwrapped));
        let [mut before, mut after] = texts
            .each_ref()
            .map(|text| Some(self.row(&Object::parse(text.as_deref()?).ok()??)));
        if operation == SourceOperation::Delete && before.is_none() {
            before = after.take();
        }
        let mut record = Record {
            op: message.get(operation_field),
            before,
            after,
            source: Some(table_of(message)),
            ..record
        };
        self.add_change(&mut record, operation, entry, place)
    }

    fn add_goldengate<'a>(
        &mut self,
        message: &Object<'a>,
        mut record: Record<'a>,
        place: Place,
    ) -> Result<()> {
        let Some(operation) = self.operation(message, "op_type", place) else {
            return Ok(());
        };
        let image = |field| Some(self.row(&without_missing(message.object(field)?)));
        (record.op, record.before, record.after) =
            (message.get("op_type"), image("before"), image("after"));
        if let (Some(before), Some(after)) = (&record.before, &mut record.after) {
            after.fill_from(before);
        }
        // GoldenGate logs only the key and the changed columns by default.
        record.is_partial = operation == SourceOperation::Update;
        let mut source = table_of(message);
        (source.commit_scn, source.pos) = (message.get("csn"), message.get("pos"));
        record.source = Some(source);
        // The number of the trail file, then ten digits for the offset in it.
        let pos = message.word("pos").and_then(|pos| pos.parse::<i128>().ok());
        let part = |of: fn(i128) -> i128| pos.and_then(|pos| i64::try_from(of(pos)).ok()).into();
        let members = [
            part(|pos| pos / 10_000_000_000),
            part(|pos| pos % 10_000_000_000),
        ];
        let mut entry = LogEntry::new(PositionKind::GoldenGate, &members);
        entry.commit_micros = message.word("op_ts").and_then(parse_micros);
        self.add_change(&mut record, operation, Some(entry), place)
    }
}

/// Whether a message has a DDL statement. Canal's truncate is an event instead.
fn is_ddl(message: &Object<'_>, format: SourceFormat) -> bool {
    match format {
        SourceFormat::Maxwell => message.has("sql") && !message.has("data"),
        SourceFormat::Canal => {
            message.word("isDdl") == Some("true") && message.word("type") != Some("TRUNCATE")
        }
        SourceFormat::DebeziumFlat => message.has("ddl") && message.object("source").is_some(),
        _ => false,
    }
}

/// The table that a message names, in separate fields or as `[db.]schema.table`.
pub(super) fn table_of<'a>(message: &Object<'a>) -> SourceBlock<'a> {
    let mut source = SourceBlock {
        db: message.get("database").or_else(|| message.get("db")),
        schema: message.get("schema"),
        table: message.get("table"),
        ..SourceBlock::default()
    };
    if source.db.or(source.schema).is_none()
        && let Some(name) = message.word("table").filter(|name| name.contains('.'))
    {
        let mut parts = name.rsplitn(3, '.').map(Raw);
        (source.table, source.schema, source.db) = (parts.next(), parts.next(), parts.next());
    }
    source
}

/// Drops GoldenGate's `COLUMN_isMissing` flags, and the columns that they mark.
fn without_missing(mut row: Object<'_>) -> Object<'_> {
    const SUFFIX: &str = "_isMissing";
    let flags: Vec<_> = row
        .fields
        .extract_if(.., |(name, _)| name.ends_with(SUFFIX))
        .collect();
    for (flag, _) in flags.iter().filter(|(_, value)| value.0 == "true") {
        row.fields
            .retain(|(name, _)| flag.strip_suffix(SUFFIX) != Some(name));
    }
    row
}

/// An integer orders events whatever its unit; a number with a fraction is epoch seconds.
fn timestamp_entry(text: &str) -> Option<LogEntry<'static>> {
    let (kind, value, commit_micros) = match text.parse::<i64>() {
        Ok(count) => (PositionKind::Counter, count, epoch_micros(count)),
        Err(_) => {
            let seconds = || i64::try_from(number::parse_decimal(text, 20, 9).ok()? / 1000).ok();
            let micros = parse_micros(text).or_else(seconds)?;
            (PositionKind::Timestamp, micros, Some(micros))
        }
    };
    let mut entry = LogEntry::new(kind, &[Some(value).into()]);
    entry.commit_micros = commit_micros;
    Some(entry)
}

/// The time that a count stands for, in the one unit that puts it between the years 2001 and 2286.
fn epoch_micros(count: i64) -> Option<i64> {
    match count.checked_ilog10()? {
        9 => Some(count * 1_000_000),
        12 => Some(count * 1000),
        15 => Some(count),
        18 => Some(count / 1000),
        _ => None,
    }
}
