//! Columns under construction: every append adds exactly one entry, NULL when the value does not fit,
//! so that columns never fall out of step and nested values need no way back.
//!
//! - [`Column::append`]: values of a known source type, cast without loss (R-K8) (`cast`).
//! - [`Column::append_json`], [`Column::append_text`]: text, parsed by the declared type (`untyped`).
//! - `lenient`, `numbers`, `dates`: other spellings, tried when those fail.

mod cast;
mod dates;
mod lenient;
mod numbers;
mod reader;
mod rules;
mod substitutes;
mod untyped;

use std::sync::Arc;

use arrow::array::builder::{
    BinaryBuilder, BooleanBufferBuilder, BooleanBuilder, Date32Builder, Decimal128Builder,
    Float32Builder, Float64Builder, Int8Builder, Int16Builder, Int32Builder, Int64Builder,
    StringBuilder, TimestampMicrosecondBuilder,
};
use arrow::array::{Array, ArrayRef, ListArray, MapArray, StructArray};
use arrow::buffer::{NullBuffer, OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{DataType, FieldRef, Fields, TimeUnit};
use tidegate_change::text::{Failure, Parsed};
use tidegate_change::{Code, Error, Result};

use crate::members;
use crate::names::same_name;
use crate::scan::Raw;
use crate::seen::{Seen, observe_member};

pub(crate) use cast::Scalar;
pub use dates::parse_instant;
pub(crate) use dates::parse_lenient;
pub(crate) use numbers::{decimal_separator_of, fits_double, has_prefix, is_ambiguous, normalize};
pub use reader::ValueReader;
pub(crate) use rules::TextRules;
pub(crate) use substitutes::INFINITE_TIME;
pub(crate) use untyped::{epoch_micros, last_members, variable_scale};

/// A set of remarks on the last value, including its nested values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Notes(u8);

impl Notes {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const SET_TO_NULL: Self = Self(1);
    /// It has digits beyond microseconds.
    pub(crate) const TRUNCATED: Self = Self(2);
    /// It was read as base64, but is also a decimal number.
    pub(crate) const DECIMAL_TEXT: Self = Self(4);
    /// Two of its fields match one struct field.
    pub(crate) const NAME_CONFLICT: Self = Self(8);
    /// One of its fields has an empty name.
    pub(crate) const UNNAMED_FIELD: Self = Self(16);

    pub(crate) fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    fn add(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

/// A column of one type.
#[derive(Debug)]
pub(crate) struct Column {
    values: Values,
    rules: TextRules,
    /// Keys of maps are never NULL: a refused one leaves a placeholder, as its row is dropped.
    never_null: bool,
    scratch: Vec<u8>,
    notes: Notes,
    /// What the last truncation dropped.
    pub(crate) truncated_nanos: i32,
    /// Whether a decimal arrived that can only be base64.
    has_base64: bool,
    /// Whether a value contradicted the inferred type: a fraction for a long, or other JSON than a string for a string.
    is_mistyped: bool,
    /// The type of the JSON values in a string, if [`TextRules::has_empty_fields`].
    received: Seen,
    /// Fields of JSON objects that the struct does not have.
    unknown: Vec<(String, Seen)>,
}

#[derive(Debug)]
enum Values {
    Boolean(BooleanBuilder),
    Byte(Int8Builder),
    Short(Int16Builder),
    Integer(Int32Builder),
    Long(Int64Builder),
    Float(Float32Builder),
    Double(Float64Builder),
    Decimal {
        values: Decimal128Builder,
        precision: u8,
        scale: i8,
    },
    Date(Date32Builder),
    Timestamp {
        values: TimestampMicrosecondBuilder,
        zoned: bool,
    },
    Text(StringBuilder),
    Binary(BinaryBuilder),
    List {
        field: FieldRef,
        slots: Slots,
        items: Box<Column>,
    },
    Map {
        entries: FieldRef,
        slots: Slots,
        pair: Box<(Column, Column)>,
    },
    Struct {
        fields: Fields,
        validity: BooleanBufferBuilder,
        members: Vec<Column>,
    },
}

/// Which items belong to which list.
#[derive(Debug)]
struct Slots {
    offsets: Vec<i32>,
    validity: BooleanBufferBuilder,
}

impl Slots {
    fn new() -> Self {
        Self {
            offsets: vec![0],
            validity: BooleanBufferBuilder::new(0),
        }
    }

    fn push(&mut self, end: usize, valid: bool) {
        self.offsets.push(i32::try_from(end).unwrap_or(i32::MAX));
        self.validity.append(valid);
    }

    fn finish(&mut self) -> (OffsetBuffer<i32>, Option<NullBuffer>) {
        let offsets = std::mem::replace(&mut self.offsets, vec![0]);
        // Offsets only rise, because they are lengths of a column that only grows.
        (
            OffsetBuffer::new(ScalarBuffer::from(offsets)),
            finish_validity(&mut self.validity),
        )
    }
}

fn finish_validity(validity: &mut BooleanBufferBuilder) -> Option<NullBuffer> {
    let nulls = NullBuffer::new(validity.finish());
    (nulls.null_count() > 0).then_some(nulls)
}

impl Column {
    /// An empty column.
    ///
    /// # Errors
    /// `UNSUPPORTED` for a type that no Delta type stands for.
    pub(crate) fn new(data_type: &DataType, rules: TextRules) -> Result<Self> {
        // By default, a builder reserves 1,024 values, so a few rows of a wide table would count as a large batch.
        let values = match data_type {
            DataType::Boolean => Values::Boolean(BooleanBuilder::with_capacity(0)),
            DataType::Int8 => Values::Byte(Int8Builder::with_capacity(0)),
            DataType::Int16 => Values::Short(Int16Builder::with_capacity(0)),
            DataType::Int32 => Values::Integer(Int32Builder::with_capacity(0)),
            DataType::Int64 => Values::Long(Int64Builder::with_capacity(0)),
            DataType::Float32 => Values::Float(Float32Builder::with_capacity(0)),
            DataType::Float64 => Values::Double(Float64Builder::with_capacity(0)),
            DataType::Decimal128(precision, scale) => Values::Decimal {
                values: Decimal128Builder::with_capacity(0).with_data_type(data_type.clone()),
                precision: *precision,
                scale: *scale,
            },
            DataType::Date32 => Values::Date(Date32Builder::with_capacity(0)),
            DataType::Timestamp(TimeUnit::Microsecond, zone) => Values::Timestamp {
                values: TimestampMicrosecondBuilder::with_capacity(0)
                    .with_data_type(data_type.clone()),
                zoned: zone.is_some(),
            },
            DataType::Utf8 => Values::Text(StringBuilder::with_capacity(0, 0)),
            DataType::Binary => Values::Binary(BinaryBuilder::with_capacity(0, 0)),
            DataType::List(field) => Values::List {
                field: Arc::clone(field),
                slots: Slots::new(),
                items: Box::new(Self::new(field.data_type(), rules.clone())?),
            },
            DataType::Map(entries, _) => {
                let (key, value) = map_types(entries).ok_or_else(|| unsupported(data_type))?;
                if key.is_nested() {
                    return Err(unsupported(data_type));
                }
                let mut pair = (
                    Self::new(key, rules.clone())?,
                    Self::new(value, rules.clone())?,
                );
                pair.0.never_null = true;
                Values::Map {
                    entries: Arc::clone(entries),
                    slots: Slots::new(),
                    pair: Box::new(pair),
                }
            }
            DataType::Struct(fields) => {
                let members = fields
                    .iter()
                    .map(|field| Self::new(field.data_type(), rules.clone()));
                Values::Struct {
                    fields: fields.clone(),
                    validity: BooleanBufferBuilder::new(0),
                    members: members.collect::<Result<_>>()?,
                }
            }
            _ => return Err(unsupported(data_type)),
        };
        Ok(Self {
            values,
            rules,
            never_null: false,
            scratch: Vec::new(),
            notes: Notes::NONE,
            truncated_nanos: 0,
            has_base64: false,
            is_mistyped: false,
            received: Seen::Nothing,
            unknown: Vec::new(),
        })
    }

    /// Number of entries.
    pub(crate) fn len(&self) -> usize {
        use arrow::array::ArrayBuilder as _;
        match &self.values {
            Values::Boolean(values) => values.len(),
            Values::Byte(values) => values.len(),
            Values::Short(values) => values.len(),
            Values::Integer(values) => values.len(),
            Values::Long(values) => values.len(),
            Values::Float(values) => values.len(),
            Values::Double(values) => values.len(),
            Values::Decimal { values, .. } => values.len(),
            Values::Date(values) => values.len(),
            Values::Timestamp { values, .. } => values.len(),
            Values::Text(values) => values.len(),
            Values::Binary(values) => values.len(),
            Values::List { slots, .. } | Values::Map { slots, .. } => slots.validity.len(),
            Values::Struct { validity, .. } => validity.len(),
        }
    }

    /// Adds NULL.
    pub(crate) fn append_null(&mut self) {
        if self.never_null {
            return self.append_placeholder();
        }
        match &mut self.values {
            Values::Boolean(values) => values.append_null(),
            Values::Byte(values) => values.append_null(),
            Values::Short(values) => values.append_null(),
            Values::Integer(values) => values.append_null(),
            Values::Long(values) => values.append_null(),
            Values::Float(values) => values.append_null(),
            Values::Double(values) => values.append_null(),
            Values::Decimal { values, .. } => values.append_null(),
            Values::Date(values) => values.append_null(),
            Values::Timestamp { values, .. } => values.append_null(),
            Values::Text(values) => values.append_null(),
            Values::Binary(values) => values.append_null(),
            Values::List { slots, items, .. } => slots.push(items.len(), false),
            Values::Map { slots, pair, .. } => slots.push(pair.0.len(), false),
            Values::Struct {
                validity, members, ..
            } => {
                members.iter_mut().for_each(Self::append_null);
                validity.append(false);
            }
        }
    }

    fn append_placeholder(&mut self) {
        match &mut self.values {
            Values::Boolean(values) => values.append_value(false),
            Values::Byte(values) => values.append_value(0),
            Values::Short(values) => values.append_value(0),
            Values::Integer(values) => values.append_value(0),
            Values::Long(values) => values.append_value(0),
            Values::Float(values) => values.append_value(0.0),
            Values::Double(values) => values.append_value(0.0),
            Values::Decimal { values, .. } => values.append_value(0),
            Values::Date(values) => values.append_value(0),
            Values::Timestamp { values, .. } => values.append_value(0),
            Values::Text(values) => values.append_value(""),
            Values::Binary(values) => values.append_value(b""),
            Values::List { .. } | Values::Map { .. } | Values::Struct { .. } => {}
        }
    }

    /// Adds a list whose items the callback appends.
    pub(crate) fn append_list(&mut self, fill: impl FnOnce(&mut Self) -> Parsed<()>) -> Parsed<()> {
        let Values::List { slots, items, .. } = &mut self.values else {
            self.append_null();
            return Err(Failure::Invalid);
        };
        let filled = fill(items);
        self.notes.add(items.take_notes());
        slots.push(items.len(), filled != Err(Failure::Invalid));
        filled
    }

    /// Adds a map whose entries the callback appends: one key, one value, in turn.
    pub(crate) fn append_map(
        &mut self,
        fill: impl FnOnce(&mut Self, &mut Self) -> Parsed<()>,
    ) -> Parsed<()> {
        let Values::Map { slots, pair, .. } = &mut self.values else {
            self.append_null();
            return Err(Failure::Invalid);
        };
        let filled = fill(&mut pair.0, &mut pair.1);
        self.notes.add(pair.0.take_notes());
        self.notes.add(pair.1.take_notes());
        slots.push(pair.0.len(), filled.is_ok());
        filled
    }

    /// Adds a struct from named values. The callback appends the value that matches a field; other fields are NULL.
    pub(crate) fn append_struct<N: AsRef<str>, V>(
        &mut self,
        found: &[(N, V)],
        mut fill: impl FnMut(&str, &V, &mut Self) -> Parsed<()>,
    ) -> Parsed<()> {
        let Values::Struct {
            fields,
            validity,
            members,
        } = &mut self.values
        else {
            self.append_null();
            return Err(Failure::Invalid);
        };
        let mut filled = Ok(());
        let is_aligned = is_aligned(fields, found);
        for (position, (field, member)) in fields.iter().zip(members).enumerate() {
            let value = if is_aligned {
                found.get(position)
            } else {
                // A value belongs to the field with exactly its name, if there is one.
                let matches = |name: &str| {
                    name == field.name()
                        || (same_name(name, field.name()) && fields.find(name).is_none())
                };
                let mut matching = found.iter().filter(|(name, _)| matches(name.as_ref()));
                let first = matching.next();
                if matching.next().is_some() {
                    self.notes.add(Notes::NAME_CONFLICT);
                    filled = Err(Failure::Invalid);
                }
                first
            };
            match value {
                Some((name, value)) => note(&mut filled, fill(name.as_ref(), value, member)),
                None => member.append_null(),
            }
            self.notes.add(member.take_notes());
        }
        validity.append(filled != Err(Failure::Invalid));
        filled
    }

    /// Records the members of a JSON object that the struct does not have. Fails if one cannot be added.
    fn observe_unknown(&mut self, found: &[(impl AsRef<str>, Raw<'_>)]) -> Parsed<()> {
        if let Values::Struct { fields, .. } = &self.values
            && !is_aligned(fields, found)
        {
            for (name, value) in found {
                if !value.is_null()
                    && !fields
                        .iter()
                        .any(|field| same_name(field.name(), name.as_ref()))
                {
                    if name.as_ref().is_empty() && self.rules.stores_new_fields {
                        self.notes.add(Notes::UNNAMED_FIELD);
                        return Err(Failure::Invalid);
                    }
                    observe_member(&mut self.unknown, name.as_ref(), *value);
                }
            }
        }
        Ok(())
    }

    /// The struct fields that values had and the type does not; see [`members`].
    pub(crate) fn new_members(&self) -> Seen {
        match &self.values {
            Values::List { items, .. } => members::in_elements(items.new_members()),
            Values::Map { pair, .. } => members::in_elements(pair.1.new_members()),
            Values::Struct {
                fields, members, ..
            } => {
                let names = fields.iter().map(|field| field.name().clone());
                let known = names.zip(members.iter().map(Self::new_members));
                members::in_struct(known.chain(self.unknown.iter().cloned()))
            }
            _ => Seen::Nothing,
        }
    }

    /// The fields whose values contradicted the inferred type, each with the type that holds those values.
    pub(crate) fn mistyped(&self) -> Seen {
        if !self.rules.is_inferred {
            return Seen::Nothing;
        }
        self.by_leaf(|leaf| match leaf.values {
            Values::Long(_) if leaf.is_mistyped => Seen::Double,
            Values::Text(_) if leaf.is_mistyped => Seen::Text,
            _ => Seen::Nothing,
        })
    }

    /// The types of the values that the strings received, if some of those strings have had none so far.
    pub(crate) fn filled(&self) -> Seen {
        if !self.rules.has_empty_fields {
            return Seen::Nothing;
        }
        self.by_leaf(|leaf| match (&leaf.values, &leaf.received) {
            // The values of other formats than JSON are not observed.
            (Values::Text(texts), Seen::Nothing) if !texts.values_slice().is_empty() => Seen::Text,
            (_, received) => received.clone(),
        })
    }

    fn by_leaf(&self, describe: fn(&Self) -> Seen) -> Seen {
        match &self.values {
            Values::List { items, .. } => members::in_elements(items.by_leaf(describe)),
            Values::Map { pair, .. } => members::in_elements(pair.1.by_leaf(describe)),
            Values::Struct {
                fields, members, ..
            } => {
                let names = fields.iter().map(|field| field.name().clone());
                let described = members.iter().map(|member| member.by_leaf(describe));
                members::in_struct(names.zip(described))
            }
            _ => describe(self),
        }
    }

    /// Whether any decimal arrived that can only be base64.
    pub(crate) fn has_base64(&self) -> bool {
        match &self.values {
            Values::List { items, .. } => items.has_base64(),
            Values::Map { pair, .. } => pair.1.has_base64(),
            Values::Struct { members, .. } => members.iter().any(Self::has_base64),
            _ => self.has_base64,
        }
    }

    /// Returns and clears the notes.
    pub(crate) fn take_notes(&mut self) -> Notes {
        std::mem::take(&mut self.notes)
    }

    /// Applies what a CSV file shows about its numbers.
    pub(crate) fn set_number_style(
        &mut self,
        decimal_separator: Option<char>,
        may_group_by_point: bool,
    ) {
        self.rules.decimal_separator = decimal_separator;
        self.rules.may_group_by_point = may_group_by_point;
    }

    /// Whether a blank text can be a value.
    pub(crate) fn holds_blank(&self) -> bool {
        matches!(self.values, Values::Text(_) | Values::Binary(_))
    }

    /// Whether any value fits, as text.
    pub(crate) fn is_text(&self) -> bool {
        matches!(self.values, Values::Text(_))
    }

    pub(crate) fn is_binary(&self) -> bool {
        matches!(self.values, Values::Binary(_))
    }

    /// Whether values are arrays, maps or structs.
    pub(crate) fn is_nested(&self) -> bool {
        matches!(
            self.values,
            Values::List { .. } | Values::Map { .. } | Values::Struct { .. }
        )
    }

    /// The column so far; the builder is empty afterwards.
    ///
    /// # Errors
    /// `INTERNAL` when nested parts fell out of step.
    pub(crate) fn finish(&mut self) -> Result<ArrayRef> {
        let broken = |e| Error::internal("a nested column is out of step").with_source(e);
        Ok(match &mut self.values {
            Values::Boolean(values) => Arc::new(values.finish()),
            Values::Byte(values) => Arc::new(values.finish()),
            Values::Short(values) => Arc::new(values.finish()),
            Values::Integer(values) => Arc::new(values.finish()),
            Values::Long(values) => Arc::new(values.finish()),
            Values::Float(values) => Arc::new(values.finish()),
            Values::Double(values) => Arc::new(values.finish()),
            Values::Decimal { values, .. } => Arc::new(values.finish()),
            Values::Date(values) => Arc::new(values.finish()),
            Values::Timestamp { values, .. } => Arc::new(values.finish()),
            Values::Text(values) => Arc::new(values.finish()),
            Values::Binary(values) => Arc::new(values.finish()),
            Values::List {
                field,
                slots,
                items,
            } => {
                let (offsets, nulls) = slots.finish();
                let array = ListArray::try_new(Arc::clone(field), offsets, items.finish()?, nulls);
                Arc::new(array.map_err(broken)?)
            }
            Values::Map {
                entries,
                slots,
                pair,
            } => {
                let (offsets, nulls) = slots.finish();
                let DataType::Struct(fields) = entries.data_type() else {
                    return Err(Error::internal("map entries are not a struct"));
                };
                let columns = vec![pair.0.finish()?, pair.1.finish()?];
                let pairs = StructArray::try_new(fields.clone(), columns, None).map_err(broken)?;
                let array = MapArray::try_new(Arc::clone(entries), offsets, pairs, nulls, false);
                Arc::new(array.map_err(broken)?)
            }
            Values::Struct {
                fields,
                validity,
                members,
            } => {
                let length = validity.len();
                let nulls = finish_validity(validity);
                let columns = members
                    .iter_mut()
                    .map(Self::finish)
                    .collect::<Result<Vec<_>>>()?;
                let array =
                    StructArray::try_new_with_length(fields.clone(), columns, nulls, length);
                Arc::new(array.map_err(broken)?)
            }
        })
    }
}

/// Whether the values have exactly the names of the fields, in order.
fn is_aligned<V>(fields: &Fields, found: &[(impl AsRef<str>, V)]) -> bool {
    fields
        .iter()
        .map(|field| field.name().as_str())
        .eq(found.iter().map(|(name, _)| name.as_ref()))
}

/// Keeps the most severe failure of parts that are all added.
pub(crate) fn note(all: &mut Parsed<()>, added: Parsed<()>) {
    if all.is_ok() || added == Err(Failure::Invalid) {
        *all = added;
    }
}

/// Key and value type of a map.
pub(crate) fn map_types(entries: &FieldRef) -> Option<(&DataType, &DataType)> {
    match entries.data_type() {
        DataType::Struct(fields) => match &fields[..] {
            [key, value] => Some((key.data_type(), value.data_type())),
            _ => None,
        },
        _ => None,
    }
}

fn unsupported(data_type: &DataType) -> Error {
    Error::new(
        Code::Unsupported,
        format!("arrow type {data_type} has no Delta type"),
    )
}

/// A finished column of one entry, for values outside of batches.
pub(crate) fn single(
    data_type: &DataType,
    fill: impl FnOnce(&mut Column) -> Parsed<()>,
) -> Parsed<ArrayRef> {
    let mut column = Column::new(data_type, TextRules::default()).map_err(|_| Failure::Invalid)?;
    fill(&mut column)?;
    let array = column.finish().map_err(|_| Failure::Invalid)?;
    if array.len() == 1 {
        Ok(array)
    } else {
        Err(Failure::Invalid)
    }
}
