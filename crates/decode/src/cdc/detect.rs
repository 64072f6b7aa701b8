//! Recognizes the change format of a file from its first records.

use std::collections::BTreeMap;
use std::path::Path;

use tidegate_change::source::SourceOperation;
use tidegate_change::spec::{ResolvedSpec, SourceFormat, SourceSpec};
use tidegate_change::{Result, TableSpec};

use super::messages::table_of;
use super::object::Object;
use super::{dms, dms_messages, flattened, operation_named, parse_micros};
use crate::chunk::{Content, open};
use crate::debezium::{Record, SourceBlock, text, unwrapped};
use crate::scan::Raw;
use crate::{DecodePlan, Input};

/// Names under which DMS tasks commonly add the commit time and the change sequence.
const DMS_TIMES: [&str; 8] = [
    "ar_h_commit_timestamp",
    "commit_timestamp",
    "commit_time",
    "commit_ts",
    "dms_timestamp",
    "dms_ts",
    "dmstimestamp",
    "cdc_timestamp",
];
const DMS_SEQUENCES: [&str; 4] = [
    "ar_h_change_seq",
    "change_seq",
    "dms_change_seq",
    "transact_seq",
];

/// The start of a file.
#[derive(Clone, Copy, Debug)]
pub enum Sample<'a> {
    /// JSON lines.
    Json(&'a str),
    /// The first record of a CSV file, or the column names of a Parquet file.
    Columns(&'a [String]),
}

/// What a file appears to hold.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Detection {
    /// The format and its options; `flat` if no change format was recognized.
    pub source: SourceSpec,
    /// The key columns by table, where the source names them. An unnamed table is the empty string.
    pub keys: BTreeMap<String, Vec<String>>,
    /// The source tables, in order of appearance, as `source.table` takes them.
    pub tables: Vec<String>,
    /// The stream's order, for change events that have no usable position.
    pub sequence_by: Vec<String>,
    /// Whether the sample had any readable record.
    pub has_records: bool,
}

/// Detects the format of a sample. Pure.
#[must_use]
pub fn detect_format(file_name: &str, sample: Sample<'_>) -> Detection {
    let mut found = Detection::default();
    match sample {
        Sample::Columns(names) => {
            // Only the presence of a column is known, so each gets a value that any position accepts.
            let fields = names.iter().map(|name| (name.as_str().into(), Raw("0")));
            found.add(
                &Object {
                    text: "",
                    fields: fields.collect(),
                },
                &Object::default(),
            );
            found.tables.clear();
            if found.source.format == SourceFormat::Flat
                && let Some(source) = dms_source(file_name, names)
            {
                found.source = source;
            }
        }
        Sample::Json(lines) => {
            for outer in lines.lines().filter_map(|line| Object::parse(line).ok()?) {
                let value = outer.record_value();
                if let Some(message) = payload(value.as_deref().unwrap_or(outer.text)) {
                    found.add(
                        &message,
                        &if value.is_some() {
                            outer
                        } else {
                            Object::default()
                        },
                    );
                }
            }
        }
    }
    found
}

/// Detects the format of a file of any kind from its first chunk.
///
/// # Errors
/// As [`open`].
pub fn detect_input(name: &str, input: Input, scratch: Option<&Path>) -> Result<Detection> {
    let plan = DecodePlan::new(&ResolvedSpec::declared(TableSpec::from_yaml(
        "{name: sample, mode: append}",
    )?))?;
    let chunk = match open(&plan, None, name, input, scratch)
        .and_then(|mut chunks| chunks.next().transpose())
    {
        Ok(Some(chunk)) => chunk,
        Ok(None) => return Ok(detect_format(name, Sample::Columns(&[]))),
        // DMS writes no header by default, and a first row with equal cells is invalid as one.
        Err(_) if dms::is_load_file(name) || dms::is_change_file(name) => {
            return Ok(detect_format(name, Sample::Columns(&[])));
        }
        Err(error) => return Err(error),
    };
    Ok(match &chunk.content {
        Content::Lines(bytes) | Content::Records(bytes) => {
            detect_format(name, Sample::Json(&String::from_utf8_lossy(bytes)))
        }
        Content::Csv { header, .. } => detect_format(name, Sample::Columns(&header.names)),
        Content::Parquet { .. } | Content::Arrow(_) => {
            let fields = plan.decode(&chunk)?.findings.fields;
            detect_format(
                name,
                Sample::Columns(
                    &fields
                        .into_iter()
                        .map(|field| field.name)
                        .collect::<Vec<_>>(),
                ),
            )
        }
    })
}

fn payload(json: &str) -> Option<Object<'_>> {
    Object::parse(json).ok()??.into_payload().ok()?.1
}

impl Detection {
    fn add<'a>(&mut self, message: &Object<'a>, outer: &Object<'a>) {
        self.has_records |= !message.fields.is_empty();
        let Some(source) = source_of(message) else {
            return;
        };
        if self.source.format == SourceFormat::Flat {
            self.source = source;
        }
        let mut record = Record {
            topic: outer.get("topic"),
            ..Record::default()
        };
        match self.source.format {
            SourceFormat::Debezium if message.word("op") == Some("m") => return,
            SourceFormat::Debezium => {
                record.source = message
                    .get("source")
                    .and_then(|block| SourceBlock::parse(block).ok());
            }
            SourceFormat::DebeziumFlat => flattened::restore(message, &mut record),
            SourceFormat::SqlServerCdc => return,
            SourceFormat::Dms => match dms_messages::metadata_of(message) {
                Some(metadata) if !dms_messages::is_internal(&metadata) => {
                    record.source = Some(dms_messages::table_of(&metadata));
                }
                _ => return,
            },
            _ => record.source = Some(table_of(message)),
        }
        let table = record.source.as_ref().and_then(|source| {
            let qualifier = text(source.schema.or(source.db)).map(|name| format!("{name}."));
            Some(qualifier.unwrap_or_default() + &text(source.table)?)
        });
        self.tables
            .extend(table.clone().filter(|table| !self.tables.contains(table)));
        let is_debezium = matches!(
            self.source.format,
            SourceFormat::Debezium | SourceFormat::DebeziumFlat
        );
        if is_debezium
            && !record
                .entry(SourceOperation::Upsert)
                .is_some_and(|entry| entry.has_position())
        {
            let names: &[&str] = if outer.has("offset") {
                &["_source_offset"]
            } else {
                &["_source_file", "_source_row"]
            };
            self.sequence_by = names.iter().map(|name| (*name).to_owned()).collect();
        }
        let table = table.unwrap_or_default();
        if !self.keys.contains_key(&table) {
            let keys = keys_of(message, outer.get("key").filter(|_| is_debezium));
            self.keys.extend(
                keys.filter(|keys| !keys.is_empty())
                    .map(|keys| (table, keys)),
            );
        }
    }
}

fn keys_of(message: &Object<'_>, key: Option<Raw<'_>>) -> Option<Vec<String>> {
    if let Some(key) = key {
        return Some(
            payload(&unwrapped(key))?
                .fields
                .into_iter()
                .map(|(name, _)| name.into_owned())
                .collect(),
        );
    }
    let names = ["pkNames", "primary_keys", "primary_key_columns"]
        .iter()
        .find_map(|field| message.list(field))
        .or_else(|| {
            message
                .object("control")?
                .object("table-def")?
                .list("primary-key")
        })?;
    names
        .into_iter()
        .map(|name| Some(name.string()?.into_owned()))
        .collect()
}

/// The format of a change event; None for plain rows and for records such as heartbeats.
fn source_of(message: &Object<'_>) -> Option<SourceSpec> {
    let has_all = |names: &[&str]| names.iter().all(|name| message.has(name));
    let has_image = message
        .object("after")
        .or_else(|| message.object("before"))
        .is_some();
    let mut source = SourceSpec::default();
    source.format = if message.has("op")
        && message
            .object("source")
            .is_some_and(|block| has_image || block.has("connector"))
    {
        SourceFormat::Debezium
    } else if message.has("__op") || message.has("__deleted") {
        SourceFormat::DebeziumFlat
    } else if dms_messages::metadata_of(message).is_some() {
        SourceFormat::Dms
    } else if has_all(&["__$operation", "__$start_lsn"]) {
        SourceFormat::SqlServerCdc
    } else if has_all(&["type", "table", "es"]) && message.list("data").is_some() {
        SourceFormat::Canal
    } else if has_all(&["type", "table", "database", "ts"]) && message.object("data").is_some() {
        SourceFormat::Maxwell
    } else if has_image && has_all(&["op_type", "pos"]) {
        SourceFormat::GoldenGate
    } else if has_image {
        let operations = [
            "operation",
            "op",
            "op_type",
            "type",
            "action",
            "change_type",
        ];
        let operation = operations
            .into_iter()
            .find(|name| message.word(name).and_then(operation_named).is_some())?;
        let times = [
            "timestamp",
            "ts",
            "ts_ms",
            "op_ts",
            "event_time",
            "commit_time",
            "time",
        ];
        let time = times.into_iter().find(|name| message.has(name));
        source.operation_field = (operation != "operation").then(|| operation.to_owned());
        source.timestamp_field = time.filter(|name| *name != "timestamp").map(str::to_owned);
        SourceFormat::Envelope
    } else {
        return None;
    };
    Some(source)
}

fn dms_source(file_name: &str, names: &[String]) -> Option<SourceSpec> {
    let first = names.first().map(|name| name.trim());
    let has_op = matches!(first, Some("Op" | "I" | "U" | "D"));
    if !(has_op
        || dms::is_load_file(file_name)
        || (first.is_none() && dms::is_change_file(file_name)))
    {
        return None;
    }
    let named = |known: &[&str]| {
        names
            .iter()
            .find(|name| {
                known.contains(&name.trim_matches(['_', ' ']).to_ascii_lowercase().as_str())
            })
            .cloned()
    };
    // Without a header, the commit time directly follows the operation.
    let unnamed = names
        .get(usize::from(has_op))
        .filter(|cell| cell.contains(':') && parse_micros(cell).is_some());
    Some(SourceSpec {
        format: SourceFormat::Dms,
        commit_time_column: named(&DMS_TIMES).or_else(|| unnamed.map(|_| "commit_time".to_owned())),
        change_seq_column: named(&DMS_SEQUENCES),
        ..SourceSpec::default()
    })
}
