//! Rows in the binary format of `COPY`, and the expressions that select their columns.

use std::fmt::Write;
use std::ops::{Range, RangeInclusive};

use tidegate_capture::{BlockColumn, Cell, Chunks, write_uuid};
use tidegate_change::Result;

use super::columns::{append_plain, next_field};
use crate::Shape;
use crate::catalog::shape::Column;
use crate::wire::{Fields, Transcoder, identifier, malformed, utf8};

const SIGNATURE: &[u8] = b"PGCOPY\n\xff\r\n\0";
/// PostgreSQL counts from 2000-01-01.
const EPOCH_DAYS: i64 = 10_957;
const DAY_MICROS: i64 = 86_400_000_000;
/// The years 1 to 9999, in days since 1970.
const DAYS: RangeInclusive<i64> = -719_162..=2_932_896;

/// How a column is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Integer,
    Float,
    Date,
    Timestamp,
    Bytes,
    Numeric,
    Uuid,
    /// A version, and text.
    Jsonb,
    Text,
}

/// The type that a column is sent as, if its binary form is known.
fn binary_type(column: &Column) -> Option<(&'static str, Encoding)> {
    Some(match column.base.unwrap_or(column.type_oid) {
        _ if column.is_array => return None,
        16 => ("bool", Encoding::Integer),
        17 => ("bytea", Encoding::Bytes),
        20 => ("int8", Encoding::Integer),
        21 => ("int2", Encoding::Integer),
        23 => ("int4", Encoding::Integer),
        25 | 1043 => ("text", Encoding::Text),
        114 => ("json", Encoding::Text),
        700 => ("float4", Encoding::Float),
        701 => ("float8", Encoding::Float),
        1042 => ("bpchar", Encoding::Text),
        1082 => ("date", Encoding::Date),
        1114 => ("timestamp", Encoding::Timestamp),
        1184 => ("timestamptz", Encoding::Timestamp),
        1700 => ("numeric", Encoding::Numeric),
        2950 => ("uuid", Encoding::Uuid),
        3802 => ("jsonb", Encoding::Jsonb),
        _ => return None,
    })
}

/// The select list of a table, and how each of its columns arrives.
pub(super) fn select_list(shape: &Shape) -> (String, Vec<Encoding>) {
    let (keys, mut list, mut encodings) = (shape.key_positions(), Vec::new(), Vec::new());
    for (position, column) in shape.columns.iter().enumerate() {
        let is_filtered = shape
            .filter
            .as_ref()
            .is_some_and(|filter| filter.columns.contains_key(&column.name));
        let is_usable = |(name, encoding): &(&str, Encoding)| match encoding {
            Encoding::Text | Encoding::Uuid | Encoding::Numeric | Encoding::Jsonb => true,
            // A filter needs the text of a value that Delta cannot represent.
            Encoding::Date | Encoding::Timestamp if is_filtered => false,
            // Rows without a key are matched with the log by their text.
            _ if keys.is_empty() => false,
            Encoding::Integer if *name != "bool" => true,
            // The last key of a range is sent back as text.
            _ => !keys.contains(&position),
        };
        let name = identifier(&column.name);
        let (value, encoding) = match binary_type(column).filter(is_usable) {
            // The cast does nothing, unless the column was altered since the catalog was read.
            Some((type_name, encoding)) => (format!("{name}::pg_catalog.{type_name}"), encoding),
            // A cast to text may differ from the type's output, and IS NULL holds for a row of NULLs.
            None => (
                format!(
                    "CASE pg_catalog.num_nulls({name}) WHEN 0 THEN pg_catalog.concat({name}) END"
                ),
                Encoding::Text,
            ),
        };
        // ORDER BY would prefer an output column with a key's name.
        list.push(format!("{value} AS \"tidegate {position}\""));
        encodings.push(encoding);
    }
    (list.join(", "), encodings)
}

/// A cell, or the place of its text among those that were printed.
enum Value<'a> {
    Cell(Cell<'a>),
    Printed(Range<usize>),
}

/// Decodes the messages of one table.
#[derive(Debug)]
pub(super) struct RowDecoder {
    encodings: Vec<Encoding>,
    transcoder: Option<Transcoder>,
    printed: String,
    /// The columns of the current row whose text is in `printed`.
    places: Vec<(usize, Range<usize>)>,
}

impl RowDecoder {
    pub(super) fn new(encodings: Vec<Encoding>, transcoder: Option<Transcoder>) -> Self {
        Self {
            encodings,
            transcoder,
            printed: String::new(),
            places: Vec::new(),
        }
    }

    /// The fields of the row in a message; none if it has only the header or the trailer.
    #[inline]
    fn fields<'a>(&self, message: &'a [u8]) -> Result<Option<&'a [u8]>> {
        let mut fields = Fields(message);
        if let Some(rest) = message.strip_prefix(SIGNATURE) {
            fields.0 = rest;
            let (_flags, extension) = (fields.u32()?, fields.u32()?);
            fields.bytes(extension as usize)?;
        }
        match *fields.0 {
            [] | [0xff, 0xff] => Ok(None),
            [high, low, ref rest @ ..]
                if usize::from(u16::from_be_bytes([high, low])) == self.encodings.len() =>
            {
                Ok(Some(rest))
            }
            _ => Err(malformed("number of columns")),
        }
    }

    /// Adds the rows of some messages to a chunk, and keeps the last such message. Returns whether the chunk is full.
    pub(super) fn push(
        &mut self,
        messages: Vec<&[u8]>,
        chunks: &mut Chunks,
        last: &mut Vec<u8>,
    ) -> Result<bool> {
        if chunks.block_rows().is_none() {
            let mut is_full = false;
            for message in messages {
                if let Some(row) = self.decode(message)? {
                    is_full = chunks.push(&row, message.len())?;
                    message.clone_into(last);
                }
            }
            return Ok(is_full);
        }
        let mut rows = Vec::with_capacity(messages.len());
        let mut last_row = None;
        for message in messages {
            if let Some(fields) = self.fields(message)? {
                rows.push(fields);
                last_row = Some(message);
            }
        }
        let Some(last_row) = last_row else {
            return Ok(false);
        };
        last_row.clone_into(last);
        let bytes = rows.iter().map(|row| row.len()).sum();
        let is_full =
            chunks.push_block(rows.len(), bytes, |column| self.fill(column, &mut rows))?;
        if rows.iter().any(|rest| !rest.is_empty()) {
            return Err(malformed("row"));
        }
        Ok(is_full)
    }

    /// Moves the next field of each row to a column.
    fn fill(&mut self, column: &mut BlockColumn<'_>, rows: &mut [&[u8]]) -> Result<()> {
        let encoding = self.encodings.get(column.position);
        let encoding = *encoding.ok_or_else(|| malformed("number of columns"))?;
        let transcoder = self.transcoder.as_ref();
        let is_transcoded =
            transcoder.is_some() && matches!(encoding, Encoding::Text | Encoding::Jsonb);
        let mut done = 0;
        loop {
            if !is_transcoded {
                done += append_plain(encoding, &mut rows[done..], column.values)?;
            }
            let Some(row) = rows.get_mut(done) else {
                return Ok(());
            };
            let (field, rest) = next_field(row).ok_or_else(|| malformed("message length"))?;
            self.printed.clear();
            let decoded = field.map(|bytes| value(encoding, bytes, transcoder, &mut self.printed));
            let cell = match decoded.transpose()? {
                None => Cell::Null,
                Some(Value::Cell(cell)) => cell,
                Some(Value::Printed(place)) => Cell::Text(&self.printed[place]),
            };
            column.push(done, cell)?;
            *row = rest;
            done += 1;
        }
    }

    /// The row in a message; none if it has only the header or the trailer.
    pub(super) fn decode<'a>(&'a mut self, message: &'a [u8]) -> Result<Option<Vec<Cell<'a>>>> {
        let Some(mut fields) = self.fields(message)?.map(Fields) else {
            return Ok(None);
        };
        self.printed.clear();
        self.places.clear();
        let mut cells = Vec::with_capacity(self.encodings.len());
        for (position, encoding) in self.encodings.iter().enumerate() {
            let value = match fields.u32()? {
                u32::MAX => Value::Cell(Cell::Null),
                length => {
                    let bytes = fields.bytes(length as usize)?;
                    value(
                        *encoding,
                        bytes,
                        self.transcoder.as_ref(),
                        &mut self.printed,
                    )?
                }
            };
            cells.push(match value {
                Value::Cell(cell) => cell,
                Value::Printed(place) => {
                    self.places.push((position, place));
                    Cell::Null
                }
            });
        }
        for (position, place) in &self.places {
            cells[*position] = Cell::Text(&self.printed[place.clone()]);
        }
        match fields.0.is_empty() {
            true => Ok(Some(cells)),
            false => Err(malformed("row")),
        }
    }
}

fn integer(bytes: &[u8]) -> Result<i64> {
    Ok(match *bytes {
        [value] => value.into(),
        [a, b] => i16::from_be_bytes([a, b]).into(),
        [a, b, c, d] => i32::from_be_bytes([a, b, c, d]).into(),
        _ => i64::from_be_bytes(bytes.try_into().map_err(|_| malformed("number"))?),
    })
}

/// A date in days since 1970; none if Delta cannot represent it.
#[inline]
pub(super) fn unix_days(days: i64) -> Option<i64> {
    days.checked_add(EPOCH_DAYS)
        .filter(|days| DAYS.contains(days))
}

/// A timestamp in microseconds since 1970; none if Delta cannot represent it.
#[inline]
pub(super) fn unix_micros(micros: i64) -> Option<i64> {
    let micros = micros.checked_add(EPOCH_DAYS * DAY_MICROS)?;
    DAYS.contains(&micros.div_euclid(DAY_MICROS))
        .then_some(micros)
}

#[inline]
fn value<'a>(
    encoding: Encoding,
    bytes: &'a [u8],
    transcoder: Option<&Transcoder>,
    printed: &mut String,
) -> Result<Value<'a>> {
    let start = printed.len();
    let moment = |convert: fn(i64) -> Option<i64>, infinity: i64| -> Result<Value<'a>> {
        Ok(Value::Cell(match integer(bytes)? {
            number if number == infinity => Cell::Text("infinity"),
            number if number == -infinity - 1 => Cell::Text("-infinity"),
            number => convert(number).map_or(Cell::Unrepresentable, Cell::Integer),
        }))
    };
    match encoding {
        Encoding::Integer => return Ok(Value::Cell(Cell::Integer(integer(bytes)?))),
        Encoding::Bytes => return Ok(Value::Cell(Cell::Bytes(bytes))),
        Encoding::Date => return moment(unix_days, i32::MAX.into()),
        Encoding::Timestamp => return moment(unix_micros, i64::MAX),
        Encoding::Float => {
            let bits = match bytes.try_into() {
                Ok(four) => f64::from(f32::from_be_bytes(four)).to_bits(),
                Err(_) => integer(bytes)?.cast_unsigned(),
            };
            return Ok(Value::Cell(Cell::Float(bits)));
        }
        Encoding::Uuid => write_uuid(bytes.try_into().map_err(|_| malformed("UUID"))?, printed),
        Encoding::Numeric => write_numeric(bytes, printed)?,
        Encoding::Jsonb | Encoding::Text => {
            let text = match encoding {
                Encoding::Jsonb => bytes
                    .strip_prefix(&[1])
                    .ok_or_else(|| malformed("jsonb version"))?,
                _ => bytes,
            };
            match transcoder.map(|own| own.text(text)) {
                None => return Ok(Value::Cell(Cell::Text(utf8(text)?))),
                Some(None) => return Ok(Value::Cell(Cell::Unrepresentable)),
                Some(Some(text)) => printed.push_str(&text),
            }
        }
    }
    Ok(Value::Printed(start..printed.len()))
}

/// Appends a `numeric` as the server prints it. Its digits are in base 10,000, and `weight` is the first one's power.
fn write_numeric(bytes: &[u8], text: &mut String) -> Result<()> {
    let mut fields = Fields(bytes);
    let (count, weight) = (fields.u16()?, i32::from(fields.u16()?.cast_signed()));
    let (sign, scale) = (fields.u16()?, usize::from(fields.u16()?));
    let (digits, _) = fields.bytes(2 * usize::from(count))?.as_chunks::<2>();
    text.push_str(match sign {
        0 => "",
        0x4000 => "-",
        0xc000 => "NaN",
        0xd000 => "Infinity",
        0xf000 => "-Infinity",
        _ => return Err(malformed("number")),
    });
    if sign > 0x4000 {
        return Ok(());
    }
    let digit = |power: i32| {
        let at = usize::try_from(weight - power).ok();
        at.and_then(|at| digits.get(at))
            .map_or(0, |own| u16::from_be_bytes(*own))
    };
    let padded = |power: i32| {
        let value = digit(power);
        [1000, 100, 10, 1].map(|unit| char::from(b'0' + (value / unit % 10) as u8))
    };
    write!(text, "{}", digit(weight.max(0))).map_err(|_| malformed("number"))?;
    text.extend((0..weight).rev().flat_map(padded));
    if scale > 0 {
        text.push('.');
        text.extend((1..).flat_map(|place| padded(-place)).take(scale));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let pairs = (0..hex.len()).step_by(2);
        pairs
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    }

    /// The bytes are those of PostgreSQL's `numeric_send`.
    #[test]
    fn numbers_are_printed_as_by_the_server() {
        for (hex, expected) in [
            ("0000000000000000", "0"),
            ("0000000000000002", "0.00"),
            ("0002000040000002007b1194", "-123.45"),
            ("0001fffe000000070064", "0.0000010"),
            ("00010002000000000001", "100000000"),
            ("00000000c0000000", "NaN"),
            ("00000000f0000020", "-Infinity"),
        ] {
            let mut text = String::new();
            write_numeric(&bytes(hex), &mut text).unwrap();
            assert_eq!(text, expected);
        }
    }

    #[test]
    fn a_row_that_is_cut_short_is_an_error() {
        let row = bytes("000300000004fffffffe000000087fffffffffffffff000000026869");
        let mut decoder = RowDecoder::new(
            vec![Encoding::Integer, Encoding::Timestamp, Encoding::Text],
            None,
        );
        let expected = [Cell::Integer(-2), Cell::Text("infinity"), Cell::Text("hi")];
        assert_eq!(decoder.decode(&row).unwrap().unwrap(), expected);
        for length in 1..row.len() {
            assert!(decoder.decode(&row[..length]).is_err(), "{length}");
        }
    }
}
