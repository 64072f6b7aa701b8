//! Kafka records as the JSON lines that the engine decodes, held in memory.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rdkafka::Message;
use rdkafka::message::{BorrowedMessage, Headers};
use serde::de::IgnoredAny;
use tidegate_change::json::write_string;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, Result};

use super::broker::Partition;
use super::registry::Registry;
use crate::routing::{Route, Router, key_columns, names_its_table};
use crate::spec::{KafkaSpec, invalid};

/// The only header that decoding uses.
const OLD_KEY_HEADER: &str = "__debezium.oldkey";

/// The records of one source table in one partition.
#[derive(Debug, Default)]
pub(super) struct Records<Lines = Bytes> {
    lines: Lines,
    /// Each record's offset, and where its line begins.
    index: Vec<(i64, usize)>,
    /// When the first record was produced.
    pub(super) first_ms: Option<i64>,
}

impl Records {
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// The first offset at or after `offset`, and the lines from there on.
    pub(super) fn starting_at(&self, offset: i64) -> Option<(i64, Bytes)> {
        let (first, at) = self
            .index
            .get(self.index.partition_point(|(own, _)| *own < offset))?;
        Some((*first, self.lines.slice(*at..)))
    }

    /// The key columns. Truncates have no key, so several records are tried.
    pub(super) fn keys(&self, format: SourceFormat) -> Vec<String> {
        let mut lines = self.lines.split(|byte| *byte == b'\n').take(100);
        lines
            .find_map(|line| key_columns(format, line))
            .unwrap_or_default()
    }
}

/// Whether these lines hold only records without a value.
pub(super) fn are_null(lines: &[u8]) -> bool {
    lines
        .split_inclusive(|byte| *byte == b'\n')
        .all(|line| line.ends_with(b",\"value\":null}\n"))
}

/// The records of one partition since the last batch.
pub(super) struct PartitionBuffer {
    /// The beginning of every line.
    prefix: String,
    sources: BTreeMap<String, Records<Vec<u8>>>,
    /// The source table of the previous record.
    previous: String,
    pub(super) last_ms: Option<i64>,
}

impl PartitionBuffer {
    pub(super) fn new(partition: &Partition, source: Option<String>) -> Self {
        let (topic, number) = (serde_json::json!(partition.topic), partition.number);
        Self {
            prefix: format!(r#"{{"topic":{topic},"partition":{number},"offset":"#),
            sources: BTreeMap::new(),
            previous: source.unwrap_or_default(),
            last_ms: None,
        }
    }

    pub(super) fn take(&mut self) -> BTreeMap<String, Records> {
        let freeze = |Records {
                          lines,
                          index,
                          first_ms,
                      }: Records<Vec<u8>>| Records {
            lines: lines.into(),
            index,
            first_ms,
        };
        let sources = std::mem::take(&mut self.sources).into_iter();
        sources
            .map(|(source, records)| (source, freeze(records)))
            .collect()
    }
}

pub(super) struct Encoder {
    format: SourceFormat,
    router: Router,
    registry: Option<Registry>,
}

impl Encoder {
    pub(super) fn new(format: SourceFormat, spec: &KafkaSpec) -> Result<Self> {
        let registry = spec
            .schema_registry
            .as_ref()
            .map(Registry::new)
            .transpose()?;
        Ok(Self {
            format,
            router: Router::new(format),
            registry,
        })
    }

    /// Adds a record to the lines of its source table, and returns the bytes that it takes.
    pub(super) fn append(
        &mut self,
        message: &BorrowedMessage<'_>,
        buffer: &mut PartitionBuffer,
    ) -> Result<usize> {
        let placed = |e: Error| {
            e.context(format!(
                "{}/{} offset {}",
                message.topic(),
                message.partition(),
                message.offset()
            ))
        };
        let (key, value) = self.unframe(message).map_err(placed)?;
        buffer.last_ms = message.timestamp().to_millis();
        let source = match names_its_table(self.format).then(|| self.router.route(&value)) {
            None => message.topic(),
            Some(Route::Table) => {
                self.router.table().clone_into(&mut buffer.previous);
                &buffer.previous
            }
            Some(Route::Null) if !buffer.previous.is_empty() => &buffer.previous,
            Some(Route::Null | Route::Control) => return Ok(0),
            Some(Route::Unknown) => "",
        };
        let records = match buffer.sources.get_mut(source) {
            Some(records) => records,
            None => buffer.sources.entry(source.to_owned()).or_default(),
        };
        records.first_ms = records.first_ms.or(buffer.last_ms);
        let (start, line) = (records.lines.len(), &mut records.lines);
        records.index.push((message.offset(), start));
        line.extend_from_slice(buffer.prefix.as_bytes());
        serde_json::to_writer(&mut *line, &message.offset())
            .map_err(|e| Error::internal("failed to write an offset").with_source(e))?;
        let is_inline = self.format == SourceFormat::Debezium && !source.is_empty();
        // A key that is not an object names no columns.
        if key.starts_with(b"{") {
            line.extend_from_slice(b",\"key\":");
            write_part(&key, is_inline, line);
        }
        let mut headers = message.headers().into_iter().flat_map(Headers::iter);
        if let Some(old_key) = headers
            .find(|header| header.key == OLD_KEY_HEADER)
            .and_then(|header| header.value)
        {
            line.extend_from_slice(format!(",\"headers\":{{\"{OLD_KEY_HEADER}\":").as_bytes());
            write_part(old_key, false, line);
            line.push(b'}');
        }
        line.extend_from_slice(b",\"value\":");
        write_part(&value, is_inline, line);
        line.extend_from_slice(b"}\n");
        Ok(line.len() - start + size_of::<(i64, usize)>())
    }

    /// The key and the value, converted to JSON if they are in Confluent's wire format.
    fn unframe<'a>(&mut self, message: &'a BorrowedMessage<'_>) -> Result<(Part<'a>, Part<'a>)> {
        let (key, value) = (
            message.key().unwrap_or_default(),
            message.payload().unwrap_or_default(),
        );
        match (&mut self.registry, value) {
            (Some(registry), _) => Ok((registry.decode(key)?, registry.decode(value)?)),
            (None, [0, 0, _, _, _, _, ..]) => {
                Err(invalid("expected JSON, found Confluent's wire format")
                    .with_hint("set source.kafka.schema_registry"))
            }
            (None, _) => Ok((key.into(), value.into())),
        }
    }
}

/// A record's key or value.
type Part<'a> = Cow<'a, [u8]>;

/// Writes a key or value on one line: as JSON, which decodes faster, or else as a string.
fn write_part(bytes: &[u8], is_inline: bool, line: &mut Vec<u8>) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        // The engine rejects the record, and keeps this text if it quarantines it.
        return write_string(&format!("base64:{}", BASE64_STANDARD.encode(bytes)), line);
    };
    let is_one_line = memchr::memchr2(b'\n', b'\r', bytes).is_none();
    if text.is_empty() {
        line.extend_from_slice(b"null");
    } else if is_inline && is_one_line && text.ends_with('}') {
        line.extend_from_slice(bytes);
    } else if !is_one_line && serde_json::from_str::<IgnoredAny>(text).is_ok() {
        write_string(&text.replace(['\n', '\r'], " "), line);
    } else {
        write_string(text, line);
    }
}
