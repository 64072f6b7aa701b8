//! The JSON messages that AWS DMS writes to Kafka and Kinesis: the row in `data`, the rest in `metadata`.

use tidegate_change::source::{Place, SourceOperation};
use tidegate_change::{Result, WarningCode};

use super::object::Object;
use super::{before_image, parse_micros};
use crate::debezium::{Decoder, Record, RowFields, SourceBlock};
use crate::order::{LogEntry, PositionKind};

/// Whether JSON lines hold such messages, instead of rows with an operation column.
pub(crate) fn has_dms_messages(lines: &[u8]) -> bool {
    let is_message = |line: &[u8]| {
        let outer = Object::parse(std::str::from_utf8(line).ok()?).ok()??;
        let value = outer.record_value();
        let message = Object::parse(value.as_deref().unwrap_or(outer.text)).ok()??;
        metadata_of(&message).map(drop)
    };
    memchr::memmem::find(lines, b"record-type").is_some()
        && lines
            .split(|byte| *byte == b'\n')
            .any(|line| is_message(line).is_some())
}

pub(super) fn metadata_of<'a>(message: &Object<'a>) -> Option<Object<'a>> {
    let metadata = message.object("metadata")?;
    (metadata.has("record-type") && metadata.has("operation")).then_some(metadata)
}

pub(super) fn table_of<'a>(metadata: &Object<'a>) -> SourceBlock<'a> {
    SourceBlock {
        schema: metadata.get("schema-name"),
        table: metadata.get("table-name"),
        tx_id: metadata.get("transaction-id"),
        ..SourceBlock::default()
    }
}

/// Whether a message is about one of the tables in which DMS keeps its own state.
pub(super) fn is_internal(metadata: &Object<'_>) -> bool {
    let table = metadata.word("table-name");
    table.is_some_and(|name| name.starts_with("awsdms_"))
}

impl Decoder<'_> {
    pub(super) fn add_dms<'a>(
        &mut self,
        message: &Object<'a>,
        mut record: Record<'a>,
        place: Place,
    ) -> Result<()> {
        let Some(metadata) = metadata_of(message) else {
            let detail = "expected a DMS message with a record-type and an operation";
            self.rows.refuse_field(place, Some("metadata"), detail);
            return Ok(());
        };
        if is_internal(&metadata) {
            self.rows.other.count("message");
            return Ok(());
        }
        let sent = metadata.word("timestamp").and_then(parse_micros);
        let operation = match (metadata.word("record-type"), metadata.word("operation")) {
            (_, Some("truncate-table")) => Some(SourceOperation::Truncate),
            (Some("control"), _) => {
                self.add_dms_control(&metadata, sent, place);
                None
            }
            _ => self.operation(&metadata, "operation", place),
        };
        let Some(operation) = operation else {
            return Ok(());
        };
        let data = message.object("data").map(|data| self.row(&data));
        (record.before, record.after) = match operation {
            SourceOperation::Delete => (data, None),
            SourceOperation::Update => (self.dms_old_key(message, data.as_ref()), data),
            _ => (None, data),
        };
        (record.op, record.source) = (metadata.get("operation"), Some(table_of(&metadata)));
        let committed = metadata.word("commit-timestamp").and_then(parse_micros);
        let committed = committed.or(sent);
        // A full-load row is dated when it was sent, which can be after a change that it lacks.
        let rank = committed.filter(|_| operation != SourceOperation::Copy);
        let mut entry = LogEntry::new(PositionKind::DmsMessage, &[rank.into(), sent.into()]);
        entry.commit_micros = committed;
        self.add_change(&mut record, operation, Some(entry), place)
    }

    fn add_dms_control(&mut self, metadata: &Object<'_>, sent: Option<i64>, place: Place) {
        let source = table_of(metadata);
        if source.table.is_some() && !self.takes_table(&source, place) {
            return;
        }
        self.rows.other.count("schema_change");
        let message = match (metadata.word("operation"), sent) {
            (Some("create-table"), Some(micros)) => {
                return self.tracker.observe_load(&source, micros / 1_000_000);
            }
            (Some("rename-table"), _) => {
                "the source table was renamed; add its new name to source.table, or to the pipeline's `match`"
            }
            (Some("rename-column" | "drop-column"), _) => {
                "a source column was renamed or dropped; repeat the change with ALTER TABLE"
            }
            _ => return,
        };
        self.warn(WarningCode::SourceDdl, message, place);
    }

    /// The key before an update: from the before image, whose name the task chooses, or from before-image columns.
    /// Both may list only the columns that changed.
    fn dms_old_key<'a>(
        &self,
        message: &Object<'a>,
        data: Option<&RowFields<'a>>,
    ) -> Option<RowFields<'a>> {
        let data = data?;
        let names = message.fields.iter().map(|(name, _)| &**name);
        let image = names
            .filter(|name| !matches!(*name, "data" | "metadata" | "control"))
            .find_map(|name| message.object(name));
        let image = image.map(|image| self.row(&image));
        let mut old = RowFields::new(self.plan.columns.len());
        for key in &self.plan.keys {
            let value = |row: &RowFields<'a>, column: usize| {
                (*row.slots.get(column)?).filter(|value| !value.is_null())
            };
            *old.slots.get_mut(*key)? = image
                .as_ref()
                .and_then(|image| value(image, *key))
                .or_else(|| value(data, before_image::column_of(self.plan, *key)?))
                .or_else(|| value(data, *key));
        }
        // The delete of the old key needs the sequence too.
        for ((slot, value), column) in old
            .slots
            .iter_mut()
            .zip(&data.slots)
            .zip(&self.plan.columns)
        {
            *slot = slot.or(value.filter(|_| column.strict));
        }
        Some(old)
    }
}
