//! Reduces a record to the fields that are known to be safe: the table's columns, and what its format needs for a
//! replay.

use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidegate_change::HIDDEN_PREFIX;
use tidegate_change::spec::{Hiding, SourceFormat};

use super::Guard;
use super::repeats::Texts;

/// The JSON that stands for a record whose fields cannot be identified.
pub const WITHHELD: &str = r#""withheld, because it may contain hidden values""#;

/// The fields of a Kafka record that locate it.
const LOCATION: &str = "topic partition offset routed routed_table";
/// The fields of a message that describe its operation, position, time and table.
const ENVELOPE: &str = "op op_type operation type isddl database db schema table timestamp ts ts_ms ts_us ts_ns op_ts es \
    id pos position csn gtid xid xoffset commit server_id mysqltype pknames primary_keys primary_key_columns";
/// The same in the objects `source`, `transaction` and `metadata`, and after `__` in a flattened row.
const DETAILS: &str = "op deleted connector version db schema table collection snapshot ts_ms ts_us ts_ns rs_id server_id \
    txid sequence lsn gtid file pos row commit_lsn change_lsn event_serial_no command_id commit_scn scn ssn id total_order \
    data_collection_order record-type operation schema-name table-name transaction-id timestamp commit-timestamp";
const OLD_KEY_HEADER: &str = "__debezium.oldkey";
/// Most wrappers around a row.
const DEPTH_MAX: u8 = 8;

/// The members of an object, in their order.
type Members<'a> = Vec<(String, &'a RawValue)>;

struct MembersVisitor;

impl<'de> Visitor<'de> for MembersVisitor {
    type Value = Members<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}

/// What an object of a record is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Message,
    Row,
    Details,
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

fn is_set_to(setting: Option<&String>, name: &str) -> bool {
    setting.is_some_and(|known| known.to_lowercase() == name)
}

/// The object with the members for which `keep` returns a value. It gets their lowercase names.
fn object(members: &Members<'_>, keep: impl Fn(&str, &str) -> Option<String>) -> String {
    let kept = members.iter().filter_map(|(name, value)| {
        let value = keep(&name.trim().to_lowercase(), value.get())?;
        Some(format!("{}:{value}", json!(name)))
    });
    format!("{{{}}}", Vec::from_iter(kept).join(","))
}

/// The old key among a Kafka record's headers, which are an object, a list of pairs or a flat list.
fn old_key(headers: &Value) -> Option<&Value> {
    let Some(items) = headers.as_array() else {
        return headers.get(OLD_KEY_HEADER);
    };
    items.iter().enumerate().find_map(|(at, item)| match item {
        Value::String(name) if name == OLD_KEY_HEADER => items.get(at + 1),
        _ if item["key"] == OLD_KEY_HEADER => item.get("value"),
        _ => item.get(OLD_KEY_HEADER),
    })
}

impl Guard {
    pub(super) fn safe_record(&self, text: &str) -> String {
        let is_object = text.trim_start().starts_with('{');
        let safe = is_object.then(|| self.reduce(text, Part::Message, 0));
        safe.flatten().unwrap_or_else(|| WITHHELD.to_owned())
    }

    /// Reduces an object, a list of objects, or a string that holds one. None for anything else.
    fn reduce(&self, text: &str, part: Part, depth: u8) -> Option<String> {
        let inner = |text: &str| self.reduce(text, part, depth + 1);
        let text = text.trim();
        match text.as_bytes().first().filter(|_| depth < DEPTH_MAX)? {
            b'{' => {
                let mut parser = serde_json::Deserializer::from_str(text);
                let members = parser.deserialize_map(MembersVisitor).ok()?;
                parser.end().ok()?;
                Some(self.reduce_object(&members, part, depth + 1))
            }
            b'[' => {
                let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
                let items: Option<Vec<_>> = items.iter().map(|item| inner(item.get())).collect();
                Some(format!("[{}]", items?.join(",")))
            }
            b'"' => {
                let content: String = serde_json::from_str(text).ok()?;
                Some(Value::String(inner(&content)?).to_string())
            }
            _ => (text == "null").then(|| text.to_owned()),
        }
    }

    fn reduce_object(&self, members: &Members<'_>, part: Part, depth: u8) -> String {
        let has = |name: &str| members.iter().any(|(own, _)| own == name);
        let is_row = part == Part::Row
            || match self.spec.source.format {
                SourceFormat::Debezium
                | SourceFormat::Envelope
                | SourceFormat::Maxwell
                | SourceFormat::Canal
                | SourceFormat::GoldenGate => false,
                SourceFormat::Dms => {
                    !(has("metadata") && has("data")) || self.has_column("metadata")
                }
                SourceFormat::Flat
                | SourceFormat::DebeziumFlat
                | SourceFormat::SqlServerCdc
                | SourceFormat::Delta
                | SourceFormat::Postgres => true,
            };
        let has_extra = |name: &str| has(name) && !(is_row && self.has_column(name));
        let is_located =
            has("topic") && has("offset") && (has_extra("topic") || has_extra("offset"));
        let is_wrapper = (has("value") || has("payload"))
            && !has("op")
            && (is_located
                || (members.len() <= 2
                    && ["schema", "key", "value", "payload"]
                        .into_iter()
                        .any(has_extra))
                || (has_extra("key") && has_extra("value")));
        // Avro's JSON encoding wraps an optional record in its type name.
        let is_union = matches!(&members[..], [(name, value)]
            if value.get().starts_with('{') && !self.has_column(name) && (name.contains('.') || is_among("Value block", name)));
        match part {
            _ if is_union => object(members, |_, value| self.reduce(value, part, depth)),
            Part::Details => object(members, |name, value| {
                is_among(DETAILS, name).then(|| value.to_owned())
            }),
            _ if is_row && !is_wrapper => self.row(members),
            _ => object(members, |name, value| {
                let wrapped = self.wrapper_field(name, value, part, depth);
                wrapped.or_else(|| self.message_field(name, value, depth).filter(|_| !is_row))
            }),
        }
    }

    /// A field of a Kafka record, or of Kafka Connect's `{"schema": …, "payload": …}`.
    fn wrapper_field(&self, name: &str, value: &str, part: Part, depth: u8) -> Option<String> {
        match name {
            "value" | "payload" => self.reduce(value, part, depth),
            "key" => self.reduce(value, Part::Row, depth),
            "headers" => {
                let headers: Value = serde_json::from_str(value).ok()?;
                let key = self.reduce(&old_key(&headers)?.to_string(), Part::Row, depth)?;
                Some(format!("{{\"{OLD_KEY_HEADER}\":{key}}}"))
            }
            _ => (name == "schema" || is_among(LOCATION, name)).then(|| value.to_owned()),
        }
    }

    fn message_field(&self, name: &str, value: &str, depth: u8) -> Option<String> {
        let source = &self.spec.source;
        let is_image = is_among("before after data old", name)
            || is_set_to(source.before_field.as_ref(), name)
            || is_set_to(source.after_field.as_ref(), name);
        let is_safe = is_among(ENVELOPE, name)
            || is_set_to(source.operation_field.as_ref(), name)
            || is_set_to(source.timestamp_field.as_ref(), name);
        match name {
            _ if is_image => self.reduce(value, Part::Row, depth),
            _ if is_safe => Some(value.to_owned()),
            "source" | "transaction" | "metadata" => self.reduce(value, Part::Details, depth),
            _ => None,
        }
    }

    fn row(&self, members: &Members<'_>) -> String {
        let mut secrets = Texts::default();
        for (name, value) in members {
            if self.hidden.get(name).is_some()
                && let Ok(value) = serde_json::from_str(value.get())
            {
                secrets.add_json(&value);
            }
        }
        object(members, |name, value| {
            let Some(column) = self.columns.get(name) else {
                let is_safe = self.is_control_field(name, value)
                    || (self.keeps_unknown && self.hidden.get(name).is_none());
                return is_safe.then(|| value.to_owned());
            };
            match self.hidden.get(column) {
                Some(Hiding::Masked(mask)) => {
                    let masked = self
                        .masks
                        .as_ref()?
                        .value(mask, serde_json::from_str(value).ok()?);
                    Some(masked.to_string())
                }
                Some(Hiding::Excluded) if !self.is_control_field(name, value) => {
                    Some("null".to_owned())
                }
                None if self.spec.is_marked_new(column) => {
                    let mut texts = Texts::default();
                    texts.add_json(&serde_json::from_str(value).ok()?);
                    (!texts.repeats(&secrets)).then(|| value.to_owned())
                }
                _ => Some(value.to_owned()),
            }
        })
    }

    fn has_column(&self, field: &str) -> bool {
        self.columns.contains_key(&field.to_lowercase())
    }

    /// Whether the format adds this field to its rows.
    fn is_control_field(&self, name: &str, value: &str) -> bool {
        let source = &self.spec.source;
        match source.format {
            SourceFormat::Postgres => name.starts_with(HIDDEN_PREFIX),
            SourceFormat::SqlServerCdc => name.starts_with("__$"),
            SourceFormat::Delta => is_among("_change_type _commit_version _commit_timestamp", name),
            SourceFormat::GoldenGate => {
                name.ends_with("_ismissing") && is_among("true false", value)
            }
            SourceFormat::DebeziumFlat => ["__", "__source_", "__transaction_"]
                .iter()
                .filter_map(|prefix| name.strip_prefix(prefix))
                .any(|detail| is_among(DETAILS, detail)),
            SourceFormat::Dms => {
                let settings = [
                    &source.op_column,
                    &source.commit_time_column,
                    &source.change_seq_column,
                ];
                is_among("op __dms_table __dms_schema", name)
                    || settings
                        .iter()
                        .any(|setting| is_set_to(setting.as_ref(), name))
            }
            _ => false,
        }
    }
}
