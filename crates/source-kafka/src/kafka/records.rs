//! Kafka records as the JSON lines that the engine decodes, held in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::de::IgnoredAny;
use tidegate_apply::SourceInput;
use tidegate_change::json::write_string;
use tidegate_change::spec::SourceFormat;
use tidegate_change::{Error, Result};
use tidegate_decode::routing::{
    Owners, Route, Router, altered_table, is_delete, key_columns, names_its_table, routed_members,
};
use xxhash_rust::xxh3::xxh3_64;

use super::broker::Partition;
use super::events::Record;
use crate::log::{Events, SelectedLines, are_null};
use crate::registry::{Converted, Part, SchemaSubject, Schemas};

/// The only header that decoding uses.
const OLD_KEY_HEADER: &CStr = c"__debezium.oldkey";
/// Headers that hold a schema id instead of a prefix.
const KEY_SCHEMA_HEADER: &CStr = c"__key_schema_id";
const VALUE_SCHEMA_HEADER: &CStr = c"__value_schema_id";
/// A key that names no columns. The table warns about such a tombstone instead of applying it.
const UNKNOWN_KEY: &[u8] = b"{}";

/// The records of one source table in one partition.
#[derive(Debug, Default)]
pub(super) struct Records<Lines = Bytes> {
    pub(super) lines: Lines,
    /// Each record's offset, and where its line begins.
    index: Vec<(i64, usize)>,
    /// When the first record was produced.
    first_ms: Option<i64>,
}

impl From<Records<Vec<u8>>> for Records {
    fn from(records: Records<Vec<u8>>) -> Self {
        Self {
            lines: records.lines.into(),
            index: records.index,
            first_ms: records.first_ms,
        }
    }
}

impl Records {
    /// Each record's offset and line, from the last to the first.
    pub(super) fn backwards(&self) -> impl Iterator<Item = (i64, &[u8])> {
        let mut end = self.lines.len();
        self.index.iter().rev().map(move |&(offset, start)| {
            let line = &self.lines[start..end];
            end = start;
            (offset, line)
        })
    }
}

impl Events for Records {
    fn first_offset(&self) -> Option<i64> {
        self.index.first().map(|(offset, _)| *offset)
    }

    fn starting_at(&self, offset: i64) -> BoxFuture<'_, Result<Option<SelectedLines>>> {
        let skipped = self.index.partition_point(|(other, _)| *other < offset);
        let selected = self
            .index
            .get(skipped)
            .map(|&(first_offset, start)| SelectedLines {
                first_offset,
                input: SourceInput::Bytes(self.lines.slice(start..)),
                are_null: are_null(&self.lines[start..]),
            });
        Box::pin(std::future::ready(Ok(selected)))
    }

    fn count(&self) -> usize {
        self.index.len()
    }

    fn first_ms(&self) -> Option<i64> {
        self.first_ms
    }

    /// The key columns. Truncates have no key, so several records are tried.
    fn keys(&self, format: SourceFormat) -> Vec<String> {
        let mut lines = self.lines.split(|byte| *byte == b'\n').take(100);
        lines
            .find_map(|line| key_columns(format, line).filter(|keys| !keys.is_empty()))
            .unwrap_or_default()
    }

    /// Why the first record could not be converted to JSON.
    fn problem(&self) -> Option<String> {
        let line = self.lines.split(|byte| *byte == b'\n').next()?;
        let record: serde_json::Value = serde_json::from_slice(line).ok()?;
        Some(record.get("unreadable")?.as_str()?.to_owned())
    }
}

/// The offset in a record's line. Only the topic's name, which has no quotes, and the partition precede it.
pub(super) fn offset_of(line: &[u8]) -> Option<i64> {
    const FIELD: &[u8] = b",\"offset\":";
    let rest = &line[memchr::memmem::find(line, FIELD)? + FIELD.len()..];
    let digits = &rest[..memchr::memchr(b',', rest)?];
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The records of one partition since the last batch.
pub(super) struct PartitionBuffer {
    /// The beginning of every line.
    prefix: String,
    sources: BTreeMap<String, Records<Vec<u8>>>,
    /// The source table of the previous record.
    previous: String,
    /// Digest of the previous record's key, if it was a delete.
    previous_key: Option<u64>,
    /// The source tables that the topic had before it was assigned.
    known: BTreeSet<String>,
    /// Whether keys of eight bytes are in the wire format, once a key has shown it. They may be binary integers.
    has_framed_keys: Option<bool>,
    pub(super) last_ms: Option<i64>,
    /// The first tombstone that was left out, because the topic had no known table.
    pub(super) waiting: Option<i64>,
}

impl PartitionBuffer {
    /// `known` are the source tables that the topic is known to have.
    pub(super) fn new(partition: &Partition, known: impl IntoIterator<Item = String>) -> Self {
        let (topic, number) = (serde_json::json!(partition.topic), partition.number);
        Self {
            prefix: format!(r#"{{"topic":{topic},"partition":{number},"offset":"#),
            sources: BTreeMap::new(),
            previous: String::new(),
            previous_key: None,
            known: known
                .into_iter()
                .filter(|source| altered_table(source).is_none())
                .collect(),
            has_framed_keys: None,
            last_ms: None,
            waiting: None,
        }
    }

    pub(super) fn take(&mut self) -> BTreeMap<String, Records> {
        let sources = std::mem::take(&mut self.sources).into_iter();
        sources
            .map(|(source, records)| (source, records.into()))
            .collect()
    }

    /// Takes all records except schema changes and invalid ones, which the driver reads itself.
    pub(super) fn take_changes(&mut self) -> Vec<(String, Records)> {
        let changes = self.sources.extract_if(.., |source, _| {
            !source.is_empty() && altered_table(source).is_none()
        });
        changes
            .map(|(source, records)| (source, records.into()))
            .collect()
    }

    /// The memory that its records take.
    pub(super) fn bytes(&self) -> usize {
        let sources = self.sources.values();
        sources
            .map(|records| records.lines.len() + size_of_val(records.index.as_slice()))
            .sum()
    }

    /// Adds a line to the records of a source table, and returns the bytes that it takes.
    fn push(&mut self, source: Option<&str>, line: &Line<'_>) -> Result<usize> {
        let source = source.unwrap_or(&self.previous);
        let records = match self.sources.get_mut(source) {
            Some(records) => records,
            None => self.sources.entry(source.to_owned()).or_default(),
        };
        records.first_ms = records.first_ms.or(self.last_ms);
        let start = records.lines.len();
        records.index.push((line.offset, start));
        records.lines.extend_from_slice(self.prefix.as_bytes());
        line.write(&mut records.lines)?;
        Ok(records.lines.len() - start + size_of::<(i64, usize)>())
    }
}

/// The parts of a record's line.
struct Line<'a> {
    offset: i64,
    key: &'a [u8],
    old_key: Option<&'a [u8]>,
    value: &'a [u8],
    /// Why the value could not be converted. The decoder reports it as the detail of the invalid event.
    problem: Option<&'a str>,
    is_inline: bool,
    /// The source for which a DDL record or a tombstone is delivered.
    routed: Option<&'a str>,
}

impl Line<'_> {
    /// Writes the line from its offset on.
    fn write(&self, line: &mut Vec<u8>) -> Result<()> {
        serde_json::to_writer(&mut *line, &self.offset)
            .map_err(|e| Error::internal("failed to write an offset").with_source(e))?;
        // A key that is not an object names no columns.
        if self.key.starts_with(b"{") {
            line.extend_from_slice(b",\"key\":");
            write_part(self.key, self.is_inline, line);
        }
        if let Some(old_key) = self.old_key {
            line.extend([b",\"headers\":{\"", OLD_KEY_HEADER.to_bytes(), b"\":"].concat());
            write_part(old_key, false, line);
            line.push(b'}');
        }
        if let Some(source) = self.routed {
            line.push(b',');
            line.extend_from_slice(routed_members(source).as_bytes());
        }
        line.extend_from_slice(b",\"value\":");
        match self.problem {
            None => write_part(self.value, self.is_inline, line),
            Some(problem) => {
                write_binary(self.value, line);
                line.extend_from_slice(b",\"unreadable\":");
                write_string(problem, line);
            }
        }
        line.extend_from_slice(b"}\n");
        Ok(())
    }
}

pub(super) struct Encoder {
    format: SourceFormat,
    router: Router,
    schemas: Schemas,
    /// The source tables that were read, by topic.
    tables: BTreeMap<String, BTreeSet<String>>,
}

impl Encoder {
    pub(super) fn new(format: SourceFormat, schemas: Schemas) -> Self {
        Self {
            format,
            router: Router::new(format),
            schemas,
            tables: BTreeMap::new(),
        }
    }

    /// Adds a record to the lines of its source table, and returns the bytes that it takes. A record that cannot be
    /// read is added too, so that `on_invalid` applies; only a failure of the schema registry is an error.
    pub(super) fn append(
        &mut self,
        message: &Record<'_>,
        buffer: &mut PartitionBuffer,
    ) -> Result<usize> {
        let (topic, offset) = (message.topic(), message.offset());
        let (key, value) = self
            .unframe(message, buffer)
            .map_err(|e| e.context(format!("{topic}/{} offset {offset}", message.partition())))?;
        buffer.last_ms = message.time_ms();
        let mut line = Line {
            offset,
            key: &key,
            old_key: message.header(OLD_KEY_HEADER),
            value: value
                .as_deref()
                .unwrap_or_else(|_| message.payload().unwrap_or_default()),
            problem: value.as_ref().err().map(String::as_str),
            is_inline: false,
            routed: None,
        };
        if !names_its_table(self.format) && self.format != SourceFormat::Dms {
            return buffer.push(Some(topic), &line);
        }
        let route = line
            .problem
            .map_or_else(|| self.router.route(line.value), |_| Route::Unknown);
        let is_debezium = self.format == SourceFormat::Debezium;
        line.is_inline = is_debezium && route != Route::Unknown;
        let digest = message.key().filter(|_| is_debezium).map(xxh3_64);
        match route {
            Route::Ddl => {
                let sources = self
                    .router
                    .altered()
                    .iter()
                    .map(|source| Some(source.as_str()));
                sources
                    .map(|routed| buffer.push(routed, &Line { routed, ..line }))
                    .sum()
            }
            Route::Table => {
                if buffer.previous != self.router.table() {
                    self.router.table().clone_into(&mut buffer.previous);
                    let tables = self.tables.entry(topic.to_owned()).or_default();
                    tables.insert(buffer.previous.clone());
                }
                buffer.previous_key = digest.filter(|_| is_delete(line.value));
                buffer.push(None, &line)
            }
            Route::Null if digest.is_some() && digest != buffer.previous_key => {
                self.append_tombstone(topic, line, buffer)
            }
            Route::Null if !buffer.previous.is_empty() => buffer.push(None, &line),
            Route::Null | Route::Control => Ok(0),
            Route::Unknown => buffer.push(Some(""), &line),
        }
    }

    /// Adds a tombstone that does not follow a delete of its key. If it could belong to several tables, each gets it
    /// without its key.
    fn append_tombstone(
        &self,
        topic: &str,
        mut line: Line<'_>,
        buffer: &mut PartitionBuffer,
    ) -> Result<usize> {
        let mut known = buffer.known.clone();
        known.extend(self.tables.get(topic).into_iter().flatten().cloned());
        if known.is_empty() {
            buffer.waiting.get_or_insert(line.offset);
        }
        let owners = Owners::of(line.key, &known);
        if !owners.is_certain || !line.key.starts_with(b"{") {
            line.key = UNKNOWN_KEY;
        }
        let tables = owners.tables.into_iter().map(|own| Some(own.as_str()));
        tables
            .map(|routed| buffer.push(routed, &Line { routed, ..line }))
            .sum()
    }

    /// The key and the value, converted to JSON if they name their schema. A key that cannot be
    /// converted is empty.
    fn unframe<'a>(
        &mut self,
        message: &'a Record<'_>,
        buffer: &mut PartitionBuffer,
    ) -> Result<(Part<'a>, Converted<'a>)> {
        let topic = message.topic();
        let subject = |part| SchemaSubject { topic, part };
        let id = message.header(VALUE_SCHEMA_HEADER);
        let value = self
            .schemas
            .convert(subject("value"), message.payload(), id)?;
        let (bytes, id) = (
            message.key().unwrap_or_default(),
            message.header(KEY_SCHEMA_HEADER),
        );
        let is_prefixed = id.is_none() && bytes.starts_with(&[0]);
        let may_be_integer = is_prefixed && bytes.len() == size_of::<i64>();
        if may_be_integer && buffer.has_framed_keys == Some(false) {
            return Ok((Part::default(), value));
        }
        let mut key = self
            .schemas
            .convert(subject("key"), message.key(), id)?
            .ok();
        match (&key, &value) {
            (Some(_), _) if is_prefixed && !may_be_integer => buffer.has_framed_keys = Some(true),
            _ if !may_be_integer || buffer.has_framed_keys.is_some() => {}
            (None, _) => buffer.has_framed_keys = Some(false),
            (Some(_), Ok(value)) if value.is_empty() => {}
            (Some(json), Ok(value)) if repeats_key(value, json) => {
                buffer.has_framed_keys = Some(true);
            }
            (Some(_), _) => key = None,
        }
        Ok((key.unwrap_or_default(), value))
    }
}

/// Whether a value has the fields of a short encoded key, which shows that the key is not a binary integer.
fn repeats_key(value: &[u8], key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key);
    let fields = key
        .rsplit_once("\"payload\":{")
        .map(|(_, fields)| fields.trim_end_matches('}'));
    let has = |field: &str| {
        let mut found = memchr::memmem::find_iter(value, field);
        found.any(|at| matches!(value.get(at + field.len()), Some(b',' | b'}')))
    };
    fields.is_some_and(|fields| fields.split(',').all(has))
}

/// The engine rejects such a record, and keeps this text if it quarantines it.
fn write_binary(bytes: &[u8], line: &mut Vec<u8>) {
    write_string(&format!("base64:{}", BASE64_STANDARD.encode(bytes)), line);
}

/// Writes a key or value on one line: as JSON, which decodes faster, or else as a string.
fn write_part(bytes: &[u8], is_inline: bool, line: &mut Vec<u8>) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return write_binary(bytes, line);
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
