//! Avro's JSON encoding, as `kcat` and `kafka-avro-console-consumer` print it.
//!
//! A value of a union is wrapped in an object that names its type, such as `{"long": 5}`, and bytes are a string with
//! one character for each byte. Such a line is rewritten as the JSON that Kafka Connect writes without schemas.

use arrow::datatypes::DataType;
use tidegate_change::text::binary::write_base64;

use super::record::Record;
use crate::plan::{DecodePlan, PlanColumn};
use crate::scan::{Kind, Malformed, Raw, Scanned};

const TYPES: [&str; 9] = [
    "boolean", "int", "long", "float", "double", "string", "bytes", "array", "map",
];

/// The type and the value of a union's branch.
fn branch(value: Raw<'_>) -> Option<(&str, Raw<'_>)> {
    let (mut first, mut count) = (None, 0);
    if value.kind() != Kind::Object {
        return None;
    }
    let scanned = value.members(|name, value| {
        (first, count) = (name.plain().map(|name| (name, value)), count + 1);
        Ok(())
    });
    let (name, inner) = first.filter(|_| scanned.is_ok() && count == 1)?;
    // `kcat` prints the name of a record or an enum without its namespace.
    let is_named =
        name.contains('.') || name.starts_with(|c: char| c.is_ascii_uppercase()) || name == "block";
    (TYPES.contains(&name) || (is_named && matches!(inner.kind(), Kind::Object | Kind::String)))
        .then_some((name, inner))
}

/// A value without the wrapper of its union.
pub(super) fn without_branch(value: Raw<'_>) -> Raw<'_> {
    branch(value).map_or(value, |(_, inner)| inner)
}

impl Record<'_> {
    /// Whether the envelope has wrappers where Debezium's schema has unions.
    pub(super) fn is_avro_json(&self) -> bool {
        let is_object = |value: Raw<'_>| value.kind() == Kind::Object;
        let mut rows = self.after.iter().chain(&self.before);
        let is_wrapped_row = rows.any(|row| match &row.unknown[..] {
            [(name, value)] => name.ends_with(".Value") && is_object(*value),
            _ => false,
        });
        self.op.is_some()
            && !self.has_schema
            && (self.ts_ms.is_some_and(is_object) || is_wrapped_row)
    }
}

/// The first column of a plain row whose value has a wrapper, and that is not meant to hold such an object.
pub(crate) fn wrapped_column<'p>(
    plan: &'p DecodePlan,
    slots: &[Option<Raw<'_>>],
) -> Option<&'p str> {
    let is_wrapped = |column: &PlanColumn, value: Raw<'_>| {
        let first_name = value
            .0
            .strip_prefix('{')
            .and_then(|own| own.split('"').nth(1));
        first_name.is_some_and(|name| TYPES.contains(&name))
            && branch(value).is_some()
            && match &column.data_type {
                // `{"long": 5}` may be a position that lacks `lat`.
                DataType::Struct(fields) => {
                    column.rules.is_inferred
                        && fields
                            .iter()
                            .all(|own| TYPES.contains(&own.name().as_str()))
                }
                other => !other.is_nested(),
            }
    };
    let mut values = plan.columns.iter().zip(slots);
    let found = values.find(|(column, slot)| slot.is_some_and(|value| is_wrapped(column, value)));
    found.map(|(column, _)| column.name.as_str())
}

/// Whether a flattened row has wrappers around the fields that the transformation added.
pub(super) fn is_flattened_avro_json(line: &str) -> bool {
    ["\"__op\":", "\"__deleted\":"].iter().any(|name| {
        line.rsplit_once(name)
            .is_some_and(|(_, value)| value.trim_start().starts_with('{'))
    })
}

/// A value, or a dumped Kafka record, without wrappers. `is_flattened` says whether values are rows.
pub(super) fn plain_line(plan: &DecodePlan, line: &str, is_flattened: bool) -> Scanned<String> {
    let mut writer = Writer {
        plan,
        out: Vec::with_capacity(line.len()),
    };
    let (line, mut is_dump) = (crate::scan::Scanner::document(line)?, false);
    line.members(|name, value| {
        is_dump |= matches!(name.plain(), Some("value" | "payload"))
            && value.kind() == Kind::Object
            && branch(value).is_none();
        Ok(())
    })?;
    match is_dump {
        true => writer.object(line, |writer, name, value| match name {
            "value" | "payload" => writer.message(value, is_flattened),
            "key" => writer.row(value),
            _ => writer.copy(value),
        })?,
        false => writer.message(line, is_flattened)?,
    }
    String::from_utf8(writer.out).map_err(|_| Malformed)
}

struct Writer<'p> {
    plan: &'p DecodePlan,
    out: Vec<u8>,
}

impl Writer<'_> {
    fn copy(&mut self, value: Raw<'_>) -> Scanned<()> {
        self.out.extend_from_slice(value.0.as_bytes());
        Ok(())
    }

    /// Writes an object member by member, and any other value unchanged.
    fn object(
        &mut self,
        object: Raw<'_>,
        mut write: impl FnMut(&mut Self, &str, Raw<'_>) -> Scanned<()>,
    ) -> Scanned<()> {
        if object.kind() != Kind::Object {
            return self.copy(object);
        }
        self.out.push(b'{');
        let start = self.out.len();
        object.members(|name, value| {
            self.separate(start);
            let name = name.decode()?;
            tidegate_change::json::write_string(&name, &mut self.out);
            self.out.push(b':');
            write(self, &name, value)
        })?;
        self.out.push(b'}');
        Ok(())
    }

    fn separate(&mut self, start: usize) {
        if self.out.len() > start {
            self.out.push(b',');
        }
    }

    fn message(&mut self, message: Raw<'_>, is_flattened: bool) -> Scanned<()> {
        if is_flattened {
            return self.row(message);
        }
        self.object(message, |writer, name, value| match name {
            "before" | "after" => writer.row(without_branch(value)),
            _ => writer.value(value, false),
        })
    }

    fn row(&mut self, row: Raw<'_>) -> Scanned<()> {
        self.object(row, |writer, name, value| {
            let plan = writer.plan;
            let column = plan.names.bind(&[name]).into_iter().flatten().next();
            let column = column.and_then(|column| plan.columns.get(column));
            let holds_bytes = column
                .is_some_and(|own| own.data_type == DataType::Binary || own.rules.scale.is_some());
            writer.value(value, holds_bytes)
        })
    }

    /// `is_bytes` says what a string without a wrapper is: only the table's column can tell.
    fn value(&mut self, value: Raw<'_>, is_bytes: bool) -> Scanned<()> {
        let (value, is_bytes) =
            branch(value).map_or((value, is_bytes), |(name, inner)| (inner, name == "bytes"));
        match value.kind() {
            Kind::String if is_bytes => self.bytes(value),
            Kind::Object => {
                // A decimal of variable scale and a geometry have bytes that are not optional.
                let has_scale = value.0.contains("\"scale\":");
                self.object(value, |writer, name, value| {
                    writer.value(value, name == "wkb" || (has_scale && name == "value"))
                })
            }
            Kind::Array => {
                self.out.push(b'[');
                let start = self.out.len();
                value.elements(|item| {
                    self.separate(start);
                    self.value(item, is_bytes)
                })?;
                self.out.push(b']');
                Ok(())
            }
            _ => self.copy(value),
        }
    }

    fn bytes(&mut self, value: Raw<'_>) -> Scanned<()> {
        let text = value.string().ok_or(Malformed)?;
        let bytes: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
        self.out.push(b'"');
        write_base64(&bytes.map_err(|_| Malformed)?, &mut self.out);
        self.out.push(b'"');
        Ok(())
    }
}
