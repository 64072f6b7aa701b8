//! The Connect schema of a message type, which gives its columns their types. Pure.

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, Syntax};
use serde_json::{Value, json};
use tidegate_change::Result;
use tidegate_decode::transcode::{BinaryFormat, TYPES_MAX};

use super::files::Compiled;
use super::invalid_schema;

/// The most levels of messages, lists and maps. The decoder reads 32, which includes the row and a leaf.
const NESTING_MAX: usize = 30;
const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";

/// How a value is written, beyond what its type says.
#[derive(Debug)]
pub(super) enum Form {
    Plain,
    /// A message, with the form of each field in their declared order.
    Fields(Vec<Form>),
    /// A string of JSON, for a message that no column type can hold.
    Text,
    /// Confluent's decimal, as its unscaled bytes at this scale.
    Decimal(i32),
}

/// A message type that stands for a simpler value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WellKnown {
    /// A scalar that can be absent.
    Wrapper,
    /// `Struct`, `ListValue` or `Value`.
    Json,
    Timestamp,
    Date,
    TimeOfDay,
    Decimal,
    /// Glue's decimal: whole units, and a fraction in billionths.
    Billionths,
}

impl WellKnown {
    pub(super) fn of(message: &MessageDescriptor) -> Option<Self> {
        Some(match (message.package_name(), message.name()) {
            ("google.protobuf", "Struct" | "ListValue" | "Value") => Self::Json,
            ("google.protobuf", "Timestamp") => Self::Timestamp,
            (
                "google.protobuf",
                "BoolValue" | "BytesValue" | "DoubleValue" | "FloatValue" | "Int32Value"
                | "Int64Value" | "StringValue" | "UInt32Value" | "UInt64Value",
            ) => Self::Wrapper,
            ("google.type", "Date") => Self::Date,
            ("google.type", "TimeOfDay") => Self::TimeOfDay,
            ("confluent.type", "Decimal") => Self::Decimal,
            ("additionalTypes", "Decimal") => Self::Billionths,
            _ => return None,
        })
    }
}

pub(super) struct Layout {
    /// A line up to its payload.
    pub(super) prefix: String,
    pub(super) form: Form,
}

impl Layout {
    pub(super) fn of(message: &MessageDescriptor, compiled: &Compiled) -> Result<Self> {
        let mut walk = Walk {
            compiled,
            enclosing: Vec::new(),
            types: 0,
            has_nulls: message.parent_file().syntax() == Syntax::Proto2,
        };
        let (connect, form) = walk.fields(message, 0)?;
        let format = if walk.has_nulls {
            BinaryFormat::Protobuf
        } else {
            BinaryFormat::ProtobufWithoutNulls
        };
        Ok(Self {
            prefix: format.line_prefix(&connect),
            form,
        })
    }
}

struct Walk<'a> {
    compiled: &'a Compiled,
    enclosing: Vec<MessageDescriptor>,
    types: usize,
    /// Whether a field is marked `optional`, or is a wrapper.
    has_nulls: bool,
}

fn named(base: &str, name: &str) -> Value {
    json!({"type": base, "name": name})
}

fn decimal(precision: Option<&str>, scale: i32) -> Value {
    let parameters = json!({"scale": scale.to_string(), "connect.decimal.precision": precision});
    json!({"type": "bytes", "name": DECIMAL, "parameters": parameters})
}

impl Walk<'_> {
    fn fields(&mut self, message: &MessageDescriptor, depth: usize) -> Result<(Value, Form)> {
        self.enclosing.push(message.clone());
        let (mut fields, mut forms) = (Vec::new(), Vec::new());
        for field in message.fields() {
            self.types += 1 + field.name().len() / 64;
            if depth > NESTING_MAX || self.types > TYPES_MAX {
                return Err(invalid_schema("it has more than 30 levels or 65,536 types"));
            }
            self.has_nulls |= field.field_descriptor_proto().proto3_optional();
            let (mut connect, form) = self.field(&field, depth + 1)?;
            connect["field"] = field.name().into();
            fields.push(connect);
            forms.push(form);
        }
        self.enclosing.pop();
        Ok((
            json!({"type": "struct", "fields": fields}),
            Form::Fields(forms),
        ))
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Result<(Value, Form)> {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                let (values, form) =
                    self.value(field, entry.map_entry_value_field().kind(), depth + 1)?;
                Ok((json!({"type": "map", "values": values}), form))
            }
            kind if field.is_list() => {
                let (items, form) = self.value(field, kind, depth + 1)?;
                Ok((json!({"type": "array", "items": items}), form))
            }
            kind => self.value(field, kind, depth),
        }
    }

    fn parameter(&self, field: &FieldDescriptor, name: &str) -> Option<&str> {
        Some(self.compiled.parameters.get(field.full_name())?.get(name)?)
    }

    fn value(
        &mut self,
        field: &FieldDescriptor,
        kind: Kind,
        depth: usize,
    ) -> Result<(Value, Form)> {
        let name = match kind {
            Kind::Message(message) => return self.message(field, &message, depth),
            Kind::Uint64 | Kind::Fixed64 => return Ok((decimal(Some("20"), 0), Form::Plain)),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                let narrower = self.parameter(field, "connect.type");
                narrower
                    .filter(|name| matches!(*name, "int8" | "int16"))
                    .unwrap_or("int32")
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 | Kind::Uint32 | Kind::Fixed32 => "int64",
            Kind::Double => "double",
            Kind::Float => "float",
            Kind::Bool => "boolean",
            Kind::String | Kind::Enum(_) => "string",
            Kind::Bytes => "bytes",
        };
        Ok((json!({"type": name}), Form::Plain))
    }

    fn message(
        &mut self,
        field: &FieldDescriptor,
        message: &MessageDescriptor,
        depth: usize,
    ) -> Result<(Value, Form)> {
        let text = || (json!({"type": "string"}), Form::Text);
        let any_scale = || named("struct", "io.debezium.data.VariableScaleDecimal");
        let Some(first) = message.fields().next() else {
            return Ok(text());
        };
        let connect = match WellKnown::of(message) {
            Some(WellKnown::Wrapper) => {
                self.has_nulls = true;
                return self.value(field, first.kind(), depth);
            }
            Some(WellKnown::Json) => return Ok(text()),
            Some(WellKnown::Timestamp) => named("string", "io.debezium.time.ZonedTimestamp"),
            Some(WellKnown::Date) => named("string", "io.debezium.time.IsoDate"),
            Some(WellKnown::TimeOfDay) => named("int64", "io.debezium.time.NanoTime"),
            // The units have at most 19 digits.
            Some(WellKnown::Billionths) => decimal(Some("28"), 9),
            Some(WellKnown::Decimal) => match self
                .parameter(field, "scale")
                .and_then(|own| own.parse().ok())
            {
                Some(scale) => {
                    return Ok((
                        decimal(self.parameter(field, "precision"), scale),
                        Form::Decimal(scale),
                    ));
                }
                None => any_scale(),
            },
            // The converter keeps only the last part of Debezium's name for this struct.
            None if message.name() == "VariableScaleDecimal" && message.fields().len() == 2 => {
                any_scale()
            }
            // A column's type has a fixed depth.
            None if self.enclosing.contains(message) => return Ok(text()),
            None => return self.fields(message, depth),
        };
        Ok((connect, Form::Plain))
    }
}
