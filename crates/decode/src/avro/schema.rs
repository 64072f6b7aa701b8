//! Avro schemas, and the Connect schemas that describe their JSON form.

use std::collections::HashMap;

use serde_json::{Value, json};
use tidegate_change::{Code, Error, Result};

use super::datum::{Datum, Invalid};
use crate::transcode::{BinaryFormat, TYPES_MAX};

/// Deepest nesting of a schema.
const NESTING_MAX: usize = 64;

/// How a value is encoded.
#[derive(Clone, Debug)]
pub(super) enum Encoding {
    Null,
    Boolean,
    Long,
    /// An instant in UTC, with this many units in a second.
    Instant(i64),
    Float,
    Double,
    Bytes,
    Fixed(usize),
    Text,
    Enum(Vec<String>),
    Array(Box<Encoding>),
    Map(Box<Encoding>),
    /// Fields, by their names as JSON strings.
    Record(Vec<(String, Encoding)>),
    Union(Vec<Encoding>),
    /// A branch of a union of several types, which is written as text.
    AsText(Box<Encoding>),
}

/// A parsed type.
#[derive(Clone, Debug)]
struct Type {
    encoding: Encoding,
    connect: Value,
}

/// The writer's schema of Avro records.
#[derive(Clone, Debug)]
pub struct AvroSchema {
    encoding: Encoding,
    /// A line up to its payload.
    prefix: String,
}

impl AvroSchema {
    /// Parses a schema. `references` are the schemas that define the named types it uses.
    ///
    /// # Errors
    /// `INVALID_RECORD` for a schema that is invalid, recursive or too large.
    pub fn parse(json: &str, references: &[String]) -> Result<Self> {
        let parse = |text: &str| {
            serde_json::from_str::<Value>(text).map_err(|e| invalid("expected JSON").with_source(e))
        };
        let references = references
            .iter()
            .map(|text| parse(text))
            .collect::<Result<Vec<_>>>()?;
        let schema = parse(json)?;
        let mut parser = Parser::default();
        references
            .iter()
            .chain([&schema])
            .for_each(|schema| parser.define(schema, ""));
        let root = parser.parse(&schema, "", 0)?;
        Ok(Self {
            encoding: root.encoding,
            prefix: BinaryFormat::Avro.line_prefix(&root.connect),
        })
    }

    /// Appends one binary-encoded record as `{"schema": …, "payload": …}`, without a line break.
    ///
    /// # Errors
    /// `INVALID_RECORD` if the bytes are not exactly one record of this schema.
    pub fn write_json(&self, datum: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let start = out.len();
        let problem = match self.transcode(datum, out) {
            Ok(length) if length == datum.len() => return Ok(()),
            Ok(_) => "found trailing bytes",
            Err(Invalid(problem)) => problem,
        };
        out.truncate(start);
        Err(Error::new(
            Code::InvalidRecord,
            format!("invalid Avro record: {problem}"),
        ))
    }

    /// Appends the first record of `bytes` and returns its length.
    pub(super) fn transcode(&self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Invalid> {
        let mut datum = Datum::new(bytes, out.len());
        out.extend_from_slice(self.prefix.as_bytes());
        datum.write(&self.encoding, out)?;
        out.push(b'}');
        Ok(bytes.len() - datum.remaining())
    }
}

fn invalid(problem: &str) -> Error {
    Error::new(
        Code::InvalidRecord,
        format!("invalid Avro schema: {problem}"),
    )
}

fn text<'a>(schema: &'a Value, member: &str) -> Option<&'a str> {
    schema.get(member)?.as_str()
}

fn required<'a>(schema: &'a Value, member: &str) -> Result<&'a Value> {
    schema
        .get(member)
        .ok_or_else(|| invalid(&format!("`{member}` is missing")))
}

fn list<'a>(schema: &'a Value, member: &str) -> Result<&'a Vec<Value>> {
    required(schema, member)?
        .as_array()
        .ok_or_else(|| invalid(&format!("expected an array in `{member}`")))
}

/// The namespace and the simple name.
fn qualify<'a>(name: &'a str, namespace: &'a str) -> (&'a str, &'a str) {
    name.rsplit_once('.').unwrap_or((namespace, name))
}

fn name_of<'a>(schema: &'a Value, enclosing: &'a str) -> Option<(&'a str, &'a str)> {
    Some(qualify(
        text(schema, "name")?,
        text(schema, "namespace").unwrap_or(enclosing),
    ))
}

#[derive(Default)]
struct Parser<'a> {
    named: HashMap<(&'a str, &'a str), &'a Value>,
    types: usize,
}

impl<'a> Parser<'a> {
    /// Collects the named types of a schema.
    fn define(&mut self, schema: &'a Value, mut namespace: &'a str) {
        if let Some(name) = name_of(schema, namespace) {
            self.named.insert(name, schema);
            namespace = name.0;
        }
        let fields = schema
            .get("fields")
            .and_then(Value::as_array)
            .into_iter()
            .flatten();
        let nested = ["type", "items", "values"]
            .into_iter()
            .filter_map(|member| schema.get(member));
        let branches = schema.as_array().into_iter().flatten();
        for part in fields
            .filter_map(|field| field.get("type"))
            .chain(nested)
            .chain(branches)
        {
            self.define(part, namespace);
        }
    }

    fn parse(&mut self, schema: &'a Value, namespace: &'a str, depth: usize) -> Result<Type> {
        self.types += 1;
        if depth > NESTING_MAX || self.types > TYPES_MAX {
            return Err(invalid(
                "it is recursive, or has more than 64 levels or 65,536 types",
            ));
        }
        let name = match schema.get("type").unwrap_or(schema) {
            Value::String(name) => name.as_str(),
            Value::Array(branches) => return self.union(branches, namespace, depth),
            _ => return self.parse(required(schema, "type")?, namespace, depth + 1),
        };
        let plain = |encoding, name: &str| (encoding, json!({ "type": name }));
        let (encoding, connect) = match name {
            "null" => plain(Encoding::Null, "string"),
            "boolean" => plain(Encoding::Boolean, name),
            "int" => plain(
                Encoding::Long,
                text(schema, "connect.type").unwrap_or("int32"),
            ),
            "long" => plain(Encoding::Long, "int64"),
            "float" => plain(Encoding::Float, name),
            "double" => plain(Encoding::Double, name),
            "bytes" => plain(Encoding::Bytes, name),
            "string" => plain(Encoding::Text, name),
            "fixed" => {
                let size = required(schema, "size")?
                    .as_u64()
                    .and_then(|size| usize::try_from(size).ok());
                plain(
                    Encoding::Fixed(size.ok_or_else(|| invalid("expected a number in `size`"))?),
                    "bytes",
                )
            }
            "enum" => {
                let symbols = list(schema, "symbols")?;
                self.types += symbols.len();
                plain(
                    Encoding::Enum(symbols.iter().map(Value::to_string).collect()),
                    "string",
                )
            }
            "array" => {
                let items = self.parse(required(schema, "items")?, namespace, depth + 1)?;
                (
                    Encoding::Array(Box::new(items.encoding)),
                    json!({ "type": name, "items": items.connect }),
                )
            }
            "map" => {
                let values = self.parse(required(schema, "values")?, namespace, depth + 1)?;
                (
                    Encoding::Map(Box::new(values.encoding)),
                    json!({ "type": name, "values": values.connect }),
                )
            }
            "record" | "error" => return self.record(schema, namespace, depth),
            _ => return self.reference(name, namespace, depth),
        };
        Ok(with_logical_type(schema, encoding, connect))
    }

    fn reference(&mut self, name: &'a str, namespace: &'a str, depth: usize) -> Result<Type> {
        let names = [qualify(name, namespace), ("", name)];
        let found = names
            .iter()
            .find_map(|name| Some((*self.named.get(name)?, name.0)));
        let (schema, namespace) =
            found.ok_or_else(|| invalid(&format!("unknown type {name:?}")))?;
        self.parse(schema, namespace, depth + 1)
    }

    fn record(&mut self, schema: &'a Value, namespace: &'a str, depth: usize) -> Result<Type> {
        let namespace = name_of(schema, namespace).map_or(namespace, |name| name.0);
        let (mut encodings, mut fields) = (Vec::new(), Vec::new());
        for field in list(schema, "fields")? {
            let name = text(field, "name").ok_or_else(|| invalid("a field has no name"))?;
            self.types += name.len() / 64;
            let mut own = self.parse(required(field, "type")?, namespace, depth + 1)?;
            set(&mut own.connect, "field", name.into());
            if let Some(default) = connect_default(field, &own.connect) {
                set(&mut own.connect, "default", default);
                if matches!(own.encoding, Encoding::Union(_)) {
                    set(&mut own.connect, "optional", true.into());
                }
            }
            encodings.push((Value::from(name).to_string(), own.encoding));
            fields.push(own.connect);
        }
        let connect = json!({ "type": "struct", "fields": fields });
        Ok(with_logical_type(
            schema,
            Encoding::Record(encodings),
            connect,
        ))
    }

    fn union(&mut self, branches: &'a [Value], namespace: &'a str, depth: usize) -> Result<Type> {
        let branches = branches
            .iter()
            .map(|branch| self.parse(branch, namespace, depth + 1));
        let branches = branches.collect::<Result<Vec<_>>>()?;
        let mut values = branches
            .iter()
            .filter(|branch| !matches!(branch.encoding, Encoding::Null));
        let only = values.next().filter(|_| values.next().is_none());
        let encodings = branches.iter().map(|branch| match only {
            Some(_) => branch.encoding.clone(),
            None => Encoding::AsText(Box::new(branch.encoding.clone())),
        });
        Ok(Type {
            encoding: Encoding::Union(encodings.collect()),
            connect: only.map_or_else(|| json!({ "type": "string" }), |only| only.connect.clone()),
        })
    }
}

/// The default of a field of a primitive type, as Connect's JSON writes it.
fn connect_default(field: &Value, connect: &Value) -> Option<Value> {
    let is_instant = text(connect, "name") == Some("io.debezium.time.ZonedTimestamp");
    match (text(connect, "type")?, field.get("default")?) {
        ("bytes", Value::String(chars)) => {
            let bytes: Option<Vec<u8>> = chars.chars().map(|c| u8::try_from(c).ok()).collect();
            let mut encoded = Vec::new();
            tidegate_change::text::binary::write_base64(&bytes?, &mut encoded);
            String::from_utf8(encoded).ok().map(Value::from)
        }
        ("string", default) => default.is_string().then(|| default.clone()),
        (_, default @ (Value::Bool(_) | Value::Number(_))) if !is_instant => Some(default.clone()),
        _ => None,
    }
}

fn set(object: &mut Value, member: &str, value: Value) {
    if let Some(members) = object.as_object_mut() {
        members.insert(member.to_owned(), value);
    }
}

/// Adds the name of the logical type: Connect's own, or the equivalent of Avro's.
fn with_logical_type(schema: &Value, mut encoding: Encoding, mut connect: Value) -> Type {
    let mut parameters = schema
        .get("connect.parameters")
        .filter(|own| own.get("scale").is_some())
        .cloned();
    let name = match (
        text(schema, "connect.name"),
        text(schema, "logicalType"),
        &encoding,
    ) {
        (_, Some("decimal"), Encoding::Bytes | Encoding::Fixed(_)) => {
            let number = |member| {
                schema
                    .get(member)
                    .and_then(Value::as_i64)
                    .unwrap_or(0)
                    .to_string()
            };
            parameters.get_or_insert_with(|| json!({ "scale": number("scale"), "connect.decimal.precision": number("precision") }));
            Some("org.apache.kafka.connect.data.Decimal")
        }
        (Some(name), ..) => Some(name),
        (None, Some(logical), Encoding::Long) => {
            let mut instant = |per_second| {
                encoding = Encoding::Instant(per_second);
                Some("io.debezium.time.ZonedTimestamp")
            };
            match logical {
                "date" => Some("io.debezium.time.Date"),
                "time-millis" => Some("io.debezium.time.Time"),
                "time-micros" => Some("io.debezium.time.MicroTime"),
                "local-timestamp-millis" => Some("io.debezium.time.Timestamp"),
                "local-timestamp-micros" => Some("io.debezium.time.MicroTimestamp"),
                "local-timestamp-nanos" => Some("io.debezium.time.NanoTimestamp"),
                "timestamp-millis" => instant(1_000),
                "timestamp-micros" => instant(1_000_000),
                "timestamp-nanos" => instant(1_000_000_000),
                _ => None,
            }
        }
        (None, ..) => None,
    };
    if let Some(name) = name {
        set(&mut connect, "name", name.into());
    }
    if let Some(parameters) = parameters {
        set(&mut connect, "parameters", parameters);
    }
    Type { encoding, connect }
}
