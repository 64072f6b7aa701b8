//! Connect schemas, parsed once and then recognised by their text.

use std::collections::HashSet;
use std::sync::Arc;

use arrow::datatypes::DataType;
use serde_json::Value;
use tidegate_change::json;
use tidegate_change::spec::SourceFormat;

use super::append_typed;
use super::types::SourceType;
use crate::column::{Column, TextRules};
use crate::findings::FieldOrder;
use crate::plan::DecodePlan;
use crate::scan::{Raw, Scanned, Scanner};
use crate::transcode::BinaryFormat;

/// Most schemas that are remembered; a mixed source has a few per table.
const SCHEMAS_MAX: usize = 64;
/// What Debezium puts in place of a default that the database computes, such as `now()`.
const COMPUTED_DEFAULTS: [&str; 2] = ["1970-01-01", "00000000-0000-0000-0000-000000000000"];

/// The types that a schema gives to the plan's columns; None where it lacks the column.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) types: Vec<Option<SourceType>>,
    /// Fields that no column has, with their types.
    unknown: Vec<(String, SourceType)>,
    /// Their names.
    pub(crate) unknown_names: HashSet<Box<str>>,
    /// The defaults of fields, as a spec declares them.
    pub(super) defaults: Vec<(String, Value)>,
    /// Whether the row is a flat Protobuf message. Unlike a source table's row, it also sets the columns that it lacks.
    pub(crate) is_message: bool,
}

impl Binding {
    fn new(plan: &DecodePlan, mut row: SourceType, schema: &Value, is_message: bool) -> Self {
        if is_message {
            row.equate_strings_and_bytes();
        }
        let mut types = vec![None; plan.columns.len()];
        let mut unknown = Vec::new();
        if let SourceType::Struct(members) = row {
            let columns = plan
                .names
                .bind(&members.iter().map(|(name, _)| name).collect::<Vec<_>>());
            for ((name, member), column) in members.into_iter().zip(columns) {
                let place = column.and_then(|column| types.get_mut(column));
                match place {
                    Some(place) => *place = Some(member),
                    None if plan.change.is_control(&name) => {}
                    None => unknown.push((name, member)),
                }
            }
        }
        Self {
            types,
            unknown_names: unknown
                .iter()
                .map(|(name, _)| name.as_str().into())
                .collect(),
            unknown,
            is_message,
            defaults: (schema.get("fields").and_then(Value::as_array))
                .into_iter()
                .flatten()
                .filter_map(field_default)
                .collect(),
        }
    }

    /// Reads a value as plain JSON if its column has the type of that JSON, because it was created without the schema.
    fn keep_plain_columns(&mut self, plan: &DecodePlan) {
        use SourceType::{
            Bytes, Date, Double, Float, Integer, Span, Struct, Text, Timestamp,
            VariableScaleDecimal,
        };
        for (source, column) in self.types.iter_mut().zip(&plan.columns) {
            *source = Some(match (&*source, &column.data_type) {
                (Some(Date | Timestamp(_) | Span(_)), DataType::Int64) => Integer(8),
                (Some(Bytes), DataType::Utf8) => Text,
                (Some(Float), DataType::Float64) => Double,
                (Some(VariableScaleDecimal), DataType::Struct(_)) => {
                    Struct(vec![("scale".into(), Integer(4)), ("value".into(), Text)])
                }
                _ => continue,
            });
        }
    }

    /// Tells what the schema says beyond the plan.
    pub(crate) fn report(&self, fields: &mut FieldOrder<'_>) {
        for (name, member) in &self.unknown {
            fields.observe_type(name, member.natural());
        }
        for (column, source) in self.types.iter().enumerate() {
            if let Some(source) = source {
                fields.observe_column(column, source.natural());
            }
        }
        let has = |column: usize| self.types.get(column).is_some_and(Option::is_some);
        fields.observe_defaults(&self.defaults, has);
    }
}

/// The name and default of a field, if that is a constant which a column of the field's type can read.
fn field_default(field: &Value) -> Option<(String, Value)> {
    let default = field.get("default").filter(|value| !value.is_null())?;
    let source = SourceType::parse(field)?;
    let mut column = Column::new(&source.natural(), TextRules::default()).ok()?;
    append_typed(&mut column, Raw(&default.to_string()), &source).ok()?;
    let value = json::value_at(&column.finish().ok()?, 0).ok()?;
    column.append_json(Raw(&value.to_string())).ok()?;
    let text = value.as_str().unwrap_or_default();
    let is_computed = COMPUTED_DEFAULTS.iter().any(|own| text.starts_with(own));
    let name = field.get("field")?.as_str()?;
    (!is_computed && !value.is_null()).then(|| (name.to_owned(), value))
}

/// What a schema says of rows.
#[derive(Clone, Debug)]
pub(crate) enum RowSchema {
    /// Nothing: values are read by their declared types.
    Untyped,
    Typed(Arc<Binding>),
    /// It describes the row in a way that is not understood.
    Unreadable,
}

/// What schemas describe.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Described {
    /// The envelope of a change event, which has the row in `after` and `before`.
    Envelope,
    /// A key, which has its columns as fields.
    Key,
    /// A row without an envelope.
    Row,
}

/// A schema with its text.
#[derive(Debug)]
pub(crate) struct KnownSchema {
    text: String,
    pub(crate) row: RowSchema,
    /// Whether what it says beyond the plan was told.
    pub(crate) reported: bool,
    /// A field whose NULL a converter can replace with its default, until that has been reported.
    pub(super) nullable_with_default: Option<String>,
}

impl KnownSchema {
    /// Whether its producer writes NULL as a type's zero value.
    pub(crate) fn lacks_nulls(&self) -> bool {
        self.text
            .starts_with(BinaryFormat::ProtobufWithoutNulls.schema_start())
    }
}

/// The schemas met so far, the last one used first.
#[derive(Debug)]
pub(crate) struct Schemas {
    described: Described,
    known: Vec<KnownSchema>,
}

impl Schemas {
    pub(crate) fn new(described: Described) -> Self {
        Self {
            described,
            known: Vec::new(),
        }
    }

    /// Scans a schema that stands here; afterwards it is the first one.
    pub(crate) fn scan(&mut self, plan: &DecodePlan, scanner: &mut Scanner<'_>) -> Scanned<()> {
        let found = self
            .known
            .iter()
            .position(|schema| scanner.skip_known(&schema.text));
        match found {
            Some(0) => {}
            Some(place) => {
                if let Some(front) = self.known.get_mut(..=place) {
                    front.rotate_right(1);
                }
            }
            None => {
                let text = scanner.value()?.0.to_owned();
                let parsed = serde_json::from_str::<Value>(&text).ok();
                let row = parsed.as_ref().map_or(RowSchema::Unreadable, |schema| {
                    self.described.row(plan, schema, &text)
                });
                self.known.truncate(SCHEMAS_MAX - 1);
                self.known.insert(
                    0,
                    KnownSchema {
                        text,
                        row,
                        reported: false,
                        nullable_with_default: parsed.as_ref().and_then(nullable_with_default),
                    },
                );
            }
        }
        Ok(())
    }

    /// The schema that was scanned last.
    pub(crate) fn current(&mut self) -> Option<&mut KnownSchema> {
        self.known.first_mut()
    }
}

impl Described {
    /// What a schema says of the table's columns.
    fn row(self, plan: &DecodePlan, schema: &Value, text: &str) -> RowSchema {
        let row = match self {
            Self::Key | Self::Row => Some(schema),
            // Parts of the envelope may be left out of its schema; the payload tells what it is.
            Self::Envelope => {
                let (before, after) = plan.change.image_fields();
                member(schema, after).or_else(|| member(schema, before))
            }
        };
        match (row.map(|row| (SourceType::parse(row), row)), self) {
            (Some((Some(row), schema)), _) => {
                let is_message = plan.change.source.format == SourceFormat::Flat
                    && text.starts_with(BinaryFormat::Protobuf.schema_start());
                let mut binding = Binding::new(plan, row, schema, is_message);
                if text.starts_with(BinaryFormat::JsonSchema.schema_start()) {
                    binding.keep_plain_columns(plan);
                }
                RowSchema::Typed(Arc::new(binding))
            }
            (None, _) | (_, Self::Key) => RowSchema::Untyped,
            (Some((None, _)), Self::Envelope | Self::Row) => RowSchema::Unreadable,
        }
    }
}

/// The first optional field of an envelope's row that has a default. None unless `source.snapshot` has a default too, which
/// shows whether the converter uses defaults.
fn nullable_with_default(envelope: &Value) -> Option<String> {
    let has_default = |field: &&Value| field.get("default").is_some_and(|value| !value.is_null());
    member(member(envelope, "source")?, "snapshot").filter(has_default)?;
    let fields = member(envelope, "after")?.get("fields")?.as_array()?;
    let is_optional = |field: &&Value| field.get("optional") == Some(&Value::Bool(true));
    let field = fields.iter().filter(has_default).find(is_optional)?;
    Some(field.get("field")?.as_str()?.to_owned())
}

/// The schema of a field of a struct.
fn member<'a>(schema: &'a Value, wanted: &str) -> Option<&'a Value> {
    let fields = schema.get("fields")?.as_array()?;
    fields
        .iter()
        .find(|field| field.get("field").and_then(Value::as_str) == Some(wanted))
}
