//! The Connect schema in a JSON Schema that a converter of Kafka Connect has registered. Pure.
//!
//! Such a converter writes the decimal 12.34 as `"BNI="` and a date as a number, and only its annotations say so:
//!
//! ```json
//! {"type": "string", "title": "org.apache.kafka.connect.data.Decimal", "connect.type": "bytes",
//!  "connect.parameters": {"scale": "2"}, "connect.index": 1}
//! ```
//!
//! Any other JSON Schema is ignored, because its records need no schema to be read.

use serde_json::{Map, Value, json};
use tidegate_decode::transcode::BinaryFormat;

/// The decoder reads no deeper schema.
const NESTING_MAX: usize = 32;

/// The start of a line up to its payload; None unless a converter wrote the schema.
pub(super) fn line_prefix(text: &str) -> Option<String> {
    let schema: Value = serde_json::from_str(text).ok()?;
    let root = non_null_branch(&schema)?;
    let mut fields = root.get("properties")?.as_object()?.values();
    if !fields.any(|field| position(field).is_some()) {
        return None;
    }
    Some(BinaryFormat::JsonSchema.line_prefix(&connect_type(&schema, 0)?))
}

fn position(field: &Value) -> Option<u64> {
    let own = |schema: &Value| schema.get("connect.index")?.as_u64();
    own(field).or_else(|| own(non_null_branch(field)?))
}

/// The type itself, or `T` of the optional type `oneOf: [null, T]`. None for any other union.
fn non_null_branch(schema: &Value) -> Option<&Value> {
    let Some(branches) = schema["oneOf"].as_array() else {
        return Some(schema);
    };
    let mut values = branches.iter().filter(|own| own["type"] != "null");
    values.next().filter(|_| values.next().is_none())
}

/// None for a type that Connect's JSON cannot describe, such as a union or a reference.
fn connect_type(outer: &Value, depth: usize) -> Option<Value> {
    let schema = non_null_branch(outer).filter(|_| depth <= NESTING_MAX)?;
    let member = |name: &str| schema.get(name).or_else(|| outer.get(name));
    let nested = |name: &str| connect_type(schema.get(name)?, depth + 1);
    let annotated = member("connect.type").and_then(Value::as_str);
    let mut connect = match (annotated, schema["type"].as_str()?) {
        (Some("map"), "object") => {
            json!({"type": "map", "values": nested("additionalProperties")?})
        }
        // A map whose keys are not strings is a list of pairs.
        (_, "array") => json!({"type": "array", "items": nested("items")?}),
        (_, "object") => {
            json!({"type": "struct", "fields": fields(schema["properties"].as_object()?, depth)})
        }
        (
            Some(name @ ("int8" | "int16" | "int32" | "int64" | "float32" | "float64" | "bytes")),
            _,
        )
        | (None, name @ ("boolean" | "string")) => json!({"type": name}),
        _ => return None,
    };
    // Glue's converter writes `connect.name`, and Confluent's writes `title`.
    let annotations = [
        ("name", member("connect.name").or_else(|| member("title"))),
        ("parameters", member("connect.parameters")),
        ("default", member("default")),
    ];
    for (name, value) in annotations {
        if let Some(value) = value {
            connect[name] = value.clone();
        }
    }
    connect["optional"] = outer.get("oneOf").is_some().into();
    Some(connect)
}

/// The fields in their declared order. One without a Connect type is left out, so its type is inferred from its values.
fn fields(properties: &Map<String, Value>, depth: usize) -> Vec<Value> {
    let mut properties = Vec::from_iter(properties);
    properties.sort_by_key(|(_, field)| position(field));
    let described = properties.into_iter().filter_map(|(name, field)| {
        let mut connect = connect_type(field, depth + 1)?;
        connect["field"] = name.as_str().into();
        Some(connect)
    });
    described.collect()
}
