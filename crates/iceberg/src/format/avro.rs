//! Avro files whose schemas carry Iceberg's field ids.

use std::collections::HashMap;

use apache_avro::types::Value;
use apache_avro::writer::datum::GenericDatumWriter;
use apache_avro::{Reader, Schema, Writer};
use serde_json::{Value as Json, json};
use tidegate_change::{Digest, Error, Result};

const MAGIC: &[u8] = b"Obj\x01";

pub(super) fn required(name: &str, id: i32, kind: impl Into<Json>) -> Json {
    json!({"name": name, "field-id": id, "type": kind.into()})
}

pub(super) fn optional(name: &str, id: i32, kind: impl Into<Json>) -> Json {
    json!({"name": name, "field-id": id, "type": ["null", kind.into()], "default": null})
}

pub(super) fn record_type(name: &str, fields: &[Json]) -> Json {
    json!({"type": "record", "name": name, "fields": fields})
}

/// A map from field ids, which Avro can only store as an array of pairs. The value's id follows the key's.
pub(super) fn map_type(key_id: i32, kind: &str) -> Json {
    let value_id = key_id + 1;
    let pair = [
        required("key", key_id, "int"),
        required("value", value_id, kind),
    ];
    let items = record_type(&format!("k{key_id}_v{value_id}"), &pair);
    json!({"type": "array", "logicalType": "map", "items": items})
}

pub(super) fn record<const N: usize>(fields: [(&str, Value); N]) -> Value {
    Value::Record(fields.map(|(name, value)| (name.to_owned(), value)).into())
}

pub(super) fn long(number: u64) -> Value {
    Value::Long(i64::try_from(number).unwrap_or(i64::MAX))
}

/// The value of an optional field.
pub(super) fn some(value: Value) -> Value {
    Value::Union(1, Box::new(value))
}

/// The value of an optional field that may be absent.
pub(super) fn option(value: Option<Value>) -> Value {
    value.map_or_else(|| Value::Union(0, Box::new(Value::Null)), some)
}

/// A record with further fields.
pub(super) fn extended<const N: usize>(mut record: Value, fields: [(&str, Value); N]) -> Value {
    if let Value::Record(own) = &mut record {
        own.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    }
    record
}

/// The value of an optional map.
pub(super) fn map(pairs: impl Iterator<Item = (i32, Value)>) -> Value {
    let pair = |(key, value)| record([("key", Value::Int(key)), ("value", value)]);
    some(Value::Array(pairs.map(pair).collect()))
}

/// An uncompressed Avro file.
///
/// The header is written here, so that it has the schema's text with all attributes, not the library's rendering.
pub(super) fn encode(
    schema: &Json,
    metadata: &[(&str, String)],
    records: impl Iterator<Item = Value>,
) -> Result<Vec<u8>> {
    let text = schema.to_string();
    let own = [("avro.schema", text.clone()), ("avro.codec", "null".into())];
    let header = own.iter().chain(metadata);
    let header: HashMap<_, _> = header
        .map(|(key, value)| ((*key).to_owned(), Value::Bytes(value.as_bytes().to_vec())))
        .collect();
    let marker: [u8; 16] = Digest::of(text.as_bytes())
        .0
        .first_chunk()
        .copied()
        .unwrap_or_default();
    let write = || {
        let mut bytes = MAGIC.to_vec();
        let header_schema = Schema::parse(json!({"type": "map", "values": "bytes"}))?;
        let header_writer = GenericDatumWriter::builder(&header_schema).build()?;
        header_writer.write_value_ref(&mut bytes, &Value::Map(header))?;
        bytes.extend(marker);
        let schema = Schema::parse_str(&text)?;
        let mut writer = Writer::append_to(&schema, bytes, marker)?;
        for record in records {
            writer.unvalidated_append_value_ref(&record)?;
        }
        writer.into_inner()
    };
    write().map_err(|e| Error::internal("failed to encode an Iceberg manifest").with_source(e))
}

/// The records of a file.
pub(super) fn decode(path: &str, bytes: &[u8]) -> Result<Vec<Value>> {
    let read = || Reader::new(bytes)?.collect::<std::result::Result<Vec<_>, _>>();
    read().map_err(|e| Error::corrupt(format!("file {path}: invalid Avro")).with_source(e))
}

/// A field of a record.
pub(super) fn field<'a>(record: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Record(fields) = record else {
        return None;
    };
    let found = fields.iter().find(|(own, _)| own == name);
    found.map(|(_, value)| value)
}
