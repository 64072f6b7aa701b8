//! The JSON that binary formats are transcoded to: one `{"schema": …, "payload": …}` line of Kafka Connect per record.

use serde_json::Value;
use tidegate_change::json::write_string;
use tidegate_change::text::{binary, time};

use crate::column::INFINITE_TIME;

/// The most types in a schema after its named types are expanded.
pub const TYPES_MAX: usize = 1 << 16;
/// The longest record as JSON. A value can take no input, so the input's length is no bound.
pub const JSON_BYTES_MAX: usize = 64 << 20;

/// The format that a line was transcoded from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryFormat {
    /// Avro.
    Avro,
    /// JSON with the JSON Schema of a Connect converter. It is decoded like Avro.
    JsonSchema,
    /// Protobuf.
    Protobuf,
    /// Protobuf with a schema in which no scalar can be absent.
    ProtobufWithoutNulls,
}

impl BinaryFormat {
    /// The start of a schema that was transcoded from it.
    pub(crate) fn schema_start(self) -> &'static str {
        match self {
            Self::Avro => r#"{"origin":"avro","#,
            Self::JsonSchema => r#"{"origin":"avro","json":true,"#,
            Self::Protobuf => r#"{"origin":"protobuf","#,
            Self::ProtobufWithoutNulls => r#"{"origin":"protobuf","nulls":false,"#,
        }
    }

    /// A line up to its payload.
    #[must_use]
    pub fn line_prefix(self, connect_schema: &Value) -> String {
        let schema = connect_schema.to_string();
        let members = schema.strip_prefix('{').unwrap_or(&schema);
        format!(r#"{{"schema":{}{members},"payload":"#, self.schema_start())
    }
}

/// Whether JSON lines hold transcoded records: by themselves, or as the text of a broker record's value.
pub(crate) fn is_transcoded(lines: &[u8], are_records: bool) -> bool {
    if !are_records {
        return lines.starts_with(br#"{"schema":{"origin":"avro","#);
    }
    let has = |start: &[u8]| {
        memchr::memmem::find_iter(lines, start).any(|at| {
            let origin = lines.get(at + start.len()..).unwrap_or_default();
            origin.starts_with(br#"avro\","#) || origin.starts_with(br#"protobuf\","#)
        })
    };
    // Tombstones have only their keys to show it.
    let starts_with_null = || {
        let first = lines.split(|byte| *byte == b'\n').next();
        first.is_some_and(|line| line.ends_with(br#""value":null}"#))
    };
    has(br#""value":"{\"schema\":{\"origin\":\""#)
        || (starts_with_null() && has(br#""key":"{\"schema\":{\"origin\":\""#))
}

/// Ends an object or an array whose members each end with a comma.
pub fn close(bracket: u8, out: &mut Vec<u8>) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

/// Writes an `f32` or an `f64`. JSON has no numbers for NaN and the infinities, so those are strings.
pub fn write_float(value: impl std::fmt::Debug, out: &mut Vec<u8>) {
    match format!("{value:?}").as_str() {
        "NaN" => write_string("NaN", out),
        "inf" => write_string("Infinity", out),
        "-inf" => write_string("-Infinity", out),
        number => out.extend(number.as_bytes()),
    }
}

/// Writes bytes as a base64 string.
pub fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    binary::write_base64(bytes, out);
    out.push(b'"');
}

/// Writes nanoseconds since the epoch as an ISO 8601 string.
pub fn write_instant(nanos: i128, out: &mut Vec<u8>) {
    let is_infinite = |unit: i128| {
        i64::try_from(nanos / unit).is_ok_and(|count| count.unsigned_abs() >= INFINITE_TIME)
    };
    if is_infinite(1_000) || is_infinite(1_000_000) {
        return write_string(if nanos < 0 { "-infinity" } else { "infinity" }, out);
    }
    // A time that a long cannot hold is as unrepresentable as the limit of a long (R-K9).
    let limit = if nanos < 0 { i64::MIN } else { i64::MAX };
    let micros = i64::try_from(nanos.div_euclid(1000)).unwrap_or(limit);
    out.push(b'"');
    time::write_timestamp(micros, false, out);
    if let rest @ 1.. = nanos.rem_euclid(1000) {
        out.extend(format!("{rest:03}").as_bytes());
    }
    out.extend(b"Z\"");
}
