//! Builds Arrow columns from typed values, or from text in PostgreSQL's format.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BinaryBuilder, BooleanBuilder, Date32Builder, Decimal128Builder,
    Float32Builder, Float64Builder, Int8Builder, Int16Builder, Int32Builder, Int64Builder,
    ListArray, NullBufferBuilder, StringBuilder, TimestampMicrosecondBuilder,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, FieldRef};
use serde_json::Value;
use tidegate_change::json;
use tidegate_change::numbers::element_type;
use tidegate_change::text::{Failure, Parsed, binary, number, parse_boolean, time};

/// MySQL's date for "no date".
const ZERO_DATE: &str = "0000-00-00 00:00:00.000000";

/// One value of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cell<'a> {
    /// SQL's NULL.
    Null,
    /// A TOAST value that an update did not touch.
    Unchanged,
    /// A value that Delta has no room for, such as invalid text.
    Unrepresentable,
    /// A zero or invalid date, as the database prints it.
    InvalidDate(&'a str),
    /// A string, or the text of another type.
    Text(&'a str),
    /// A binary string.
    Bytes(&'a [u8]),
    /// An integer or boolean, or the days or microseconds since 1970.
    Integer(i64),
    /// The bits of an `f64`.
    Float(u64),
}

impl<'a> Cell<'a> {
    /// Text, or NULL.
    #[must_use]
    pub fn of(text: Option<&'a str>) -> Self {
        text.map_or(Self::Null, Self::Text)
    }

    /// The text, if it is text.
    #[must_use]
    pub fn text(self) -> Option<&'a str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Whether a column of this type stores something in its place: a bound for an infinite date, or NULL for a zero
    /// date. A key cannot, because that could merge two rows.
    pub(super) fn is_substituted(self, data_type: &DataType) -> bool {
        match self {
            Self::InvalidDate(text) => text == ZERO_DATE,
            Self::Text(text) => element_type(data_type).is_temporal() && text.contains("infinity"),
            _ => false,
        }
    }

    /// About the bytes that it takes in a column.
    pub(crate) fn size(self) -> usize {
        8 + match self {
            Self::Text(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }
}

/// A column under construction, by its type.
#[derive(Debug)]
pub enum Values {
    Boolean(BooleanBuilder),
    Byte(Int8Builder),
    Short(Int16Builder),
    Integer(Int32Builder),
    Long(Int64Builder),
    Float(Float32Builder),
    Double(Float64Builder),
    /// The values, their precision and scale, and whether any was rounded.
    Decimal(Decimal128Builder, u8, i8, bool),
    Date(Date32Builder),
    Timestamp(TimestampMicrosecondBuilder),
    Binary(BinaryBuilder),
    Text(StringBuilder),
    /// The element field, the lengths, the NULLs and the elements.
    List(FieldRef, Vec<usize>, NullBufferBuilder, Box<Values>),
}

/// Appends the parsed value, or NULL if there is none.
macro_rules! append {
    ($builder:ident, $text:expr, $parse:expr) => {{
        let parsed: Parsed<Option<_>> = $text.map($parse).transpose();
        let outcome = parsed.as_ref().map(drop).map_err(|failure| *failure);
        $builder.append_option(parsed.ok().flatten());
        outcome
    }};
}

fn integer<T: std::str::FromStr>(text: &str) -> Parsed<T> {
    text.parse().map_err(|_| Failure::Invalid)
}

fn narrow<T: TryFrom<i64>>(value: i64) -> Parsed<T> {
    value.try_into().map_err(|_| Failure::Invalid)
}

/// The infinities become the first and last day of the years 1 to 9999, so that comparisons stay right.
fn date(text: &str) -> Parsed<i32> {
    time::parse_date(match text {
        "-infinity" => "0001-01-01",
        "infinity" => "9999-12-31",
        other => other,
    })
}

/// As [`date`], with the first and last microsecond.
fn timestamp(text: &str) -> Parsed<i64> {
    let parsed = time::parse_timestamp(match text {
        "-infinity" => "0001-01-01 00:00:00",
        "infinity" => "9999-12-31 23:59:59.999999",
        other => other,
    });
    parsed.map(|timestamp| timestamp.micros)
}

/// A decimal with more fraction digits than the scale, rounded half away from zero as a cast in SQL does.
fn rounded(text: &str, precision: u8, scale: i8) -> Option<i128> {
    let (kept, rest) = text.split_at_checked(text.find('.')? + 1 + usize::try_from(scale).ok()?)?;
    let step = match (rest.bytes().next()? >= b'5', text.starts_with('-')) {
        (false, _) => 0,
        (true, false) => 1,
        (true, true) => -1,
    };
    let value = number::parse_decimal(kept, precision, scale).ok()? + step;
    let is_plain = rest.bytes().all(|digit| digit.is_ascii_digit());
    (is_plain && value.abs() < 10_i128.checked_pow(precision.into())?).then_some(value)
}

impl Values {
    /// An empty column.
    #[must_use]
    pub fn new(data_type: &DataType) -> Self {
        Self::with_capacity(data_type, 0, 0)
    }

    /// An empty column with room for a little more than this one has.
    pub(super) fn sized_like(column: &ArrayRef) -> Self {
        let bytes = column
            .as_string_opt::<i32>()
            .map_or(0, |own| own.value_data().len());
        let [rows, bytes] = [column.len(), bytes].map(|count| count + count / 8);
        Self::with_capacity(column.data_type(), rows, bytes)
    }

    fn with_capacity(data_type: &DataType, rows: usize, bytes: usize) -> Self {
        let own = data_type.clone();
        match data_type {
            DataType::Boolean => Self::Boolean(BooleanBuilder::with_capacity(rows)),
            DataType::Int8 => Self::Byte(Int8Builder::with_capacity(rows)),
            DataType::Int16 => Self::Short(Int16Builder::with_capacity(rows)),
            DataType::Int32 => Self::Integer(Int32Builder::with_capacity(rows)),
            DataType::Int64 => Self::Long(Int64Builder::with_capacity(rows)),
            DataType::Float32 => Self::Float(Float32Builder::with_capacity(rows)),
            DataType::Float64 => Self::Double(Float64Builder::with_capacity(rows)),
            DataType::Decimal128(precision, scale) => {
                let builder = Decimal128Builder::with_capacity(rows).with_data_type(own);
                Self::Decimal(builder, *precision, *scale, false)
            }
            DataType::Date32 => Self::Date(Date32Builder::with_capacity(rows)),
            DataType::Timestamp(..) => Self::Timestamp(
                TimestampMicrosecondBuilder::with_capacity(rows).with_data_type(own),
            ),
            DataType::Binary => Self::Binary(BinaryBuilder::with_capacity(rows, bytes)),
            DataType::List(field) => {
                let elements = Box::new(Self::new(field.data_type()));
                Self::List(
                    Arc::clone(field),
                    Vec::new(),
                    NullBufferBuilder::new(0),
                    elements,
                )
            }
            _ => Self::Text(StringBuilder::with_capacity(rows, bytes)),
        }
    }

    /// Adds one value.
    ///
    /// # Errors
    /// If it does not fit the type. It or its element is then NULL.
    #[inline]
    pub fn push(&mut self, cell: Cell<'_>) -> Parsed<()> {
        match (&mut *self, cell) {
            (Self::Text(own), Cell::Text(text)) => own.append_value(text),
            (_, Cell::Text(text)) => return self.parse(Some(text)),
            (_, Cell::Null | Cell::Unchanged | Cell::InvalidDate(ZERO_DATE)) => {
                return self.parse(None);
            }
            (_, Cell::Unrepresentable | Cell::InvalidDate(_)) => {
                return self.parse(None).and(Err(Failure::Unrepresentable));
            }
            (Self::Boolean(own), Cell::Integer(value)) => own.append_value(value != 0),
            (Self::Byte(own), Cell::Integer(value)) => return append!(own, Some(value), narrow),
            (Self::Short(own), Cell::Integer(value)) => return append!(own, Some(value), narrow),
            (Self::Integer(own), Cell::Integer(value)) => return append!(own, Some(value), narrow),
            (Self::Long(own), Cell::Integer(value)) => own.append_value(value),
            (Self::Decimal(own, _, 0, _), Cell::Integer(value)) => own.append_value(value.into()),
            (Self::Date(own), Cell::Integer(days)) => return append!(own, Some(days), narrow),
            (Self::Timestamp(own), Cell::Integer(micros)) => own.append_value(micros),
            (Self::Float(own), Cell::Float(bits)) => own.append_value(f64::from_bits(bits) as f32),
            (Self::Double(own), Cell::Float(bits)) => own.append_value(f64::from_bits(bits)),
            (Self::Binary(own), Cell::Bytes(bytes)) => own.append_value(bytes),
            _ => return self.parse(None).and(Err(Failure::Invalid)),
        }
        Ok(())
    }

    fn parse(&mut self, text: Option<&str>) -> Parsed<()> {
        match self {
            Self::Boolean(own) => append!(own, text, parse_boolean),
            Self::Byte(own) => append!(own, text, integer::<i8>),
            Self::Short(own) => append!(own, text, integer::<i16>),
            Self::Integer(own) => append!(own, text, integer::<i32>),
            Self::Long(own) => append!(own, text, integer::<i64>),
            Self::Float(own) => append!(own, text, number::parse_float),
            Self::Double(own) => append!(own, text, number::parse_double),
            Self::Decimal(own, precision, scale, has_rounded) => {
                // A setting may choose this type for numbers of any size, and for infinity.
                let parse = |text| {
                    let exact = number::parse_decimal(text, *precision, *scale).ok();
                    let value = exact.or_else(|| rounded(text, *precision, *scale));
                    *has_rounded |= value != exact;
                    value.ok_or(Failure::Unrepresentable)
                };
                append!(own, text, parse)
            }
            Self::Date(own) => append!(own, text, date),
            Self::Timestamp(own) => append!(own, text, timestamp),
            Self::Binary(own) => append!(own, text, binary::parse_hex),
            Self::Text(own) => append!(own, text, Ok),
            Self::List(_, lengths, nulls, elements) => {
                let found = text.and_then(array_elements);
                lengths.push(found.as_ref().map_or(0, Vec::len));
                nulls.append(found.is_some());
                let mut outcome = match (text, &found) {
                    (Some(_), None) => Err(Failure::Unrepresentable),
                    _ => Ok(()),
                };
                for element in found.into_iter().flatten() {
                    let pushed = elements.parse(element.as_deref());
                    outcome = outcome.and(pushed);
                }
                outcome
            }
        }
    }

    /// The bytes of its values and offsets.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Boolean(own) => size_of_val(own.values_slice()),
            Self::Byte(own) => size_of_val(own.values_slice()),
            Self::Short(own) => size_of_val(own.values_slice()),
            Self::Integer(own) => size_of_val(own.values_slice()),
            Self::Long(own) => size_of_val(own.values_slice()),
            Self::Float(own) => size_of_val(own.values_slice()),
            Self::Double(own) => size_of_val(own.values_slice()),
            Self::Decimal(own, ..) => size_of_val(own.values_slice()),
            Self::Date(own) => size_of_val(own.values_slice()),
            Self::Timestamp(own) => size_of_val(own.values_slice()),
            Self::Binary(own) => own.values_slice().len() + size_of_val(own.offsets_slice()),
            Self::Text(own) => own.values_slice().len() + size_of_val(own.offsets_slice()),
            Self::List(_, lengths, _, elements) => {
                lengths.len() * size_of::<i32>() + elements.bytes()
            }
        }
    }

    /// Whether a decimal had more fraction digits than its type.
    pub(super) fn has_rounded(&self) -> bool {
        match self {
            Self::Decimal(.., has_rounded) => *has_rounded,
            Self::List(.., elements) => elements.has_rounded(),
            _ => false,
        }
    }

    /// Takes the values so far.
    pub fn finish(&mut self) -> ArrayRef {
        match self {
            Self::Boolean(own) => Arc::new(own.finish()),
            Self::Byte(own) => Arc::new(own.finish()),
            Self::Short(own) => Arc::new(own.finish()),
            Self::Integer(own) => Arc::new(own.finish()),
            Self::Long(own) => Arc::new(own.finish()),
            Self::Float(own) => Arc::new(own.finish()),
            Self::Double(own) => Arc::new(own.finish()),
            Self::Decimal(own, ..) => Arc::new(own.finish()),
            Self::Date(own) => Arc::new(own.finish()),
            Self::Timestamp(own) => Arc::new(own.finish()),
            Self::Binary(own) => Arc::new(own.finish()),
            Self::Text(own) => Arc::new(own.finish()),
            Self::List(field, lengths, nulls, elements) => Arc::new(ListArray::new(
                Arc::clone(field),
                OffsetBuffer::from_lengths(lengths.drain(..)),
                elements.finish(),
                nulls.finish(),
            )),
        }
    }
}

/// A UUID as both databases print it, in ASCII.
#[inline]
#[must_use]
pub fn uuid_text(bytes: &[u8; 16]) -> [u8; 36] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    const OFFSETS: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
    let mut text = [b'-'; 36];
    for (byte, offset) in bytes.iter().zip(OFFSETS) {
        text[offset] = DIGITS[usize::from(byte >> 4)];
        text[offset + 1] = DIGITS[usize::from(byte & 15)];
    }
    text
}

/// Appends [`uuid_text`].
pub fn write_uuid(bytes: &[u8; 16], text: &mut String) {
    text.extend(uuid_text(bytes).map(char::from));
}

/// A value as a column default in a table spec; none if Delta cannot represent it.
#[must_use]
pub fn json_value(data_type: &DataType, text: &str) -> Option<Value> {
    let mut values = Values::new(data_type);
    values.parse(Some(text)).ok()?;
    json::value_at(&values.finish(), 0).ok()
}

/// The elements of an array, without its bounds; none unless it has one dimension.
#[must_use]
pub fn array_elements(text: &str) -> Option<Vec<Option<Cow<'_, str>>>> {
    let text = match text.starts_with('[') {
        true => text.split_once('=')?.1,
        false => text,
    };
    let mut rest = text.strip_prefix('{')?.strip_suffix('}')?;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (element, after) = match rest.strip_prefix('"') {
            Some(quoted) => unquote(quoted).map(|(text, after)| (Some(text.into()), after))?,
            None if rest.starts_with('{') => return None,
            None => {
                let (word, after) = rest.split_at(rest.find(',').unwrap_or(rest.len()));
                ((word != "NULL").then_some(word.into()), after)
            }
        };
        elements.push(element);
        rest = match after {
            "" => after,
            _ => after.strip_prefix(',')?,
        };
    }
    Some(elements)
}

/// The text up to the closing quote, and what follows that.
fn unquote(quoted: &str) -> Option<(String, &str)> {
    let (mut text, mut characters) = (String::new(), quoted.chars());
    loop {
        match characters.next()? {
            '"' => return Some((text, characters.as_str())),
            '\\' => text.push(characters.next()?),
            other => text.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::rounded;

    #[test]
    fn a_decimal_is_rounded_as_postgresql_casts_it() {
        let cases = [
            ("0.333", Some(33)),
            ("0.335", Some(34)),
            ("-0.005", Some(-1)),
            ("-0.004", Some(0)),
            ("99.995", None),
            ("100.001", None),
        ];
        for (text, expected) in cases {
            assert_eq!(rounded(text, 4, 2), expected, "{text}");
        }
        assert_eq!(rounded("2.5", 4, 0), Some(3));
    }
}
