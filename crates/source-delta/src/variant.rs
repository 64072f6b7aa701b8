//! Prints `variant` values as JSON text, following the Parquet variant binary encoding, version 1.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, ListArray, MapArray, StringBuilder, StructArray, new_empty_array,
};
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use delta_kernel::schema::DataType as DeltaType;
use serde::Serialize;
use tidegate_change::text::{binary, number, time};

/// Bounds the recursion on corrupt values.
const DEPTH_MAX: usize = 500;

/// The field of a column after [`as_text`].
pub(crate) fn text_field(field: &Field, declared: &DeltaType) -> Result<FieldRef, ArrowError> {
    let empty = as_text(&new_empty_array(field.data_type()), declared)?;
    Ok(retyped(field, empty.data_type()))
}

fn retyped(field: &Field, data_type: &DataType) -> FieldRef {
    Arc::new(field.clone().with_data_type(data_type.clone()))
}

/// A column with all its variants, at any depth, replaced by JSON text.
pub(crate) fn as_text(column: &ArrayRef, declared: &DeltaType) -> Result<ArrayRef, ArrowError> {
    Ok(match (declared, column.data_type()) {
        (DeltaType::Variant(_), DataType::Struct(_)) => texts(column.as_struct())?,
        (DeltaType::Struct(members), DataType::Struct(_)) => {
            let types = members.fields().map(|member| &member.data_type);
            Arc::new(members_as_text(column.as_struct(), types)?)
        }
        (DeltaType::Array(array), DataType::List(_)) => {
            let (item, offsets, items, nulls) = column.as_list::<i32>().clone().into_parts();
            let items = as_text(&items, &array.element_type)?;
            let item = retyped(&item, items.data_type());
            Arc::new(ListArray::try_new(item, offsets, items, nulls)?)
        }
        (DeltaType::Map(map), DataType::Map(..)) => {
            let (entry, offsets, entries, nulls, sorted) = column.as_map().clone().into_parts();
            let entries = members_as_text(&entries, [&map.key_type, &map.value_type])?;
            let entry = retyped(&entry, entries.data_type());
            Arc::new(MapArray::try_new(entry, offsets, entries, nulls, sorted)?)
        }
        _ => Arc::clone(column),
    })
}

fn members_as_text<'a>(
    column: &StructArray,
    types: impl IntoIterator<Item = &'a DeltaType>,
) -> Result<StructArray, ArrowError> {
    let (mut fields, mut members) = (Vec::new(), Vec::new());
    for ((field, member), declared) in column.fields().iter().zip(column.columns()).zip(types) {
        let member = as_text(member, declared)?;
        fields.push(retyped(field, member.data_type()));
        members.push(member);
    }
    StructArray::try_new_with_length(
        fields.into(),
        members,
        column.nulls().cloned(),
        column.len(),
    )
}

fn texts(column: &StructArray) -> Result<ArrayRef, ArrowError> {
    let invalid = || ArrowError::ParseError("invalid or unsupported variant encoding".into());
    let part = |name| {
        let part = column.column_by_name(name);
        part.and_then(|part| part.as_binary_opt::<i32>())
            .ok_or_else(invalid)
    };
    let (metadata, values) = (part("metadata")?, part("value")?);
    let mut texts = StringBuilder::new();
    for row in 0..column.len() {
        let text = || json(metadata.value(row), values.value(row)).ok_or_else(invalid);
        texts.append_option(column.is_valid(row).then(text).transpose()?);
    }
    Ok(Arc::new(texts.finish()))
}

/// None if the encoding is invalid, or has an unknown version or type.
fn json(metadata: &[u8], value: &[u8]) -> Option<String> {
    let (header, rest) = metadata.split_first()?;
    if header & 15 != 1 {
        return None;
    }
    let width = usize::from(header >> 6) + 1;
    let count = unsigned(rest, 0, width)?;
    let (offsets, names) = rest.get(width..)?.split_at_checked((count + 1) * width)?;
    let mut printer = Printer {
        width,
        offsets,
        names,
        budget: value.len(),
        out: Vec::new(),
    };
    printer.value(value, 0)?;
    String::from_utf8(printer.out).ok()
}

/// An element of a list of little-endian numbers.
fn unsigned(list: &[u8], index: usize, width: usize) -> Option<usize> {
    let bytes = list.get(index * width..)?.get(..width)?.iter().rev();
    Some(bytes.fold(0, |number, byte| (number << 8) | usize::from(*byte)))
}

fn fixed<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    bytes.first_chunk().copied()
}

fn length_prefixed(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(4..)?.get(..unsigned(bytes, 0, 4)?)
}

struct Printer<'a> {
    /// The dictionary of field names: bytes per offset, offsets and text.
    width: usize,
    offsets: &'a [u8],
    names: &'a [u8],
    /// Values that may still be printed. Each takes a byte, unless corrupt offsets overlap.
    budget: usize,
    out: Vec<u8>,
}

impl Printer<'_> {
    fn value(&mut self, bytes: &[u8], depth: usize) -> Option<()> {
        self.budget = self.budget.checked_sub(1).filter(|_| depth <= DEPTH_MAX)?;
        let (first, data) = bytes.split_first()?;
        let header = usize::from(first >> 2);
        match first & 3 {
            0 => self.primitive(header, data),
            1 => self.string(data.get(..header)?),
            basic => self.container(basic == 2, header, data, depth),
        }
    }

    fn container(
        &mut self,
        is_object: bool,
        header: usize,
        data: &[u8],
        depth: usize,
    ) -> Option<()> {
        let (large_bit, id_width, [open, close]) = match is_object {
            true => (16, ((header >> 2) & 3) + 1, *b"{}"),
            false => (4, 0, *b"[]"),
        };
        let count_width = if header & large_bit == 0 { 1 } else { 4 };
        let (count, width) = (unsigned(data, 0, count_width)?, (header & 3) + 1);
        let (ids, rest) = data
            .get(count_width..)?
            .split_at_checked(count * id_width)?;
        let (offsets, values) = rest.split_at_checked((count + 1) * width)?;
        self.out.push(open);
        for index in 0..count {
            if index > 0 {
                self.out.push(b',');
            }
            if is_object {
                self.name(unsigned(ids, index, id_width)?)?;
            }
            self.value(values.get(unsigned(offsets, index, width)?..)?, depth + 1)?;
        }
        self.out.push(close);
        Some(())
    }

    fn name(&mut self, id: usize) -> Option<()> {
        let [start, end] = [id, id + 1].map(|index| unsigned(self.offsets, index, self.width));
        let names = self.names;
        self.string(names.get(start?..end?)?)?;
        self.out.push(b':');
        Some(())
    }

    fn primitive(&mut self, kind: usize, data: &[u8]) -> Option<()> {
        let long = || fixed(data).map(i64::from_le_bytes);
        match kind {
            0 => self.print(&()),
            1 | 2 => self.print(&(kind == 1)),
            3 => self.print(&i8::from_le_bytes(fixed(data)?)),
            4 => self.print(&i16::from_le_bytes(fixed(data)?)),
            5 => self.print(&i32::from_le_bytes(fixed(data)?)),
            6 => self.print(&long()?),
            7 => self.float(f64::from_le_bytes(fixed(data)?)),
            8..=10 => self.decimal(kind, data),
            11 => {
                let days = i32::from_le_bytes(fixed(data)?);
                self.quoted(|out| time::write_date(days, out))
            }
            12 | 13 => {
                let micros = long()?;
                self.quoted(|out| time::write_timestamp(micros, kind == 12, out))
            }
            14 => self.float(f32::from_le_bytes(fixed(data)?)),
            15 => {
                let bytes = length_prefixed(data)?;
                self.quoted(|out| binary::write_base64(bytes, out))
            }
            16 => self.string(length_prefixed(data)?),
            17 => {
                let micros = long()?;
                self.quoted(|out| time::write_time(micros, out))
            }
            18 | 19 => {
                let nanos = long()?;
                let rest = nanos.rem_euclid(1000);
                let end = format!("{rest:03}{}", if kind == 18 { "Z" } else { "" });
                self.quoted(|out| {
                    time::write_timestamp(nanos.div_euclid(1000), false, out);
                    out.extend(end.bytes());
                })
            }
            20 => {
                let mut text = format!("{:032x}", u128::from_be_bytes(fixed(data)?));
                for at in [20, 16, 12, 8] {
                    text.insert(at, '-');
                }
                self.print(&text)
            }
            _ => None,
        }
    }

    fn decimal(&mut self, kind: usize, data: &[u8]) -> Option<()> {
        let (scale, digits) = data.split_first().filter(|(scale, _)| **scale <= 38)?;
        let unscaled = match kind {
            8 => i32::from_le_bytes(fixed(digits)?).into(),
            9 => i64::from_le_bytes(fixed(digits)?).into(),
            _ => i128::from_le_bytes(fixed(digits)?),
        };
        number::write_decimal(unscaled, scale.cast_signed(), &mut self.out);
        Some(())
    }

    /// JSON has no numbers for NaN and the infinities.
    fn float<T: Into<f64> + Serialize + Copy>(&mut self, value: T) -> Option<()> {
        let wide: f64 = value.into();
        match wide {
            f64::INFINITY => self.print("Infinity"),
            f64::NEG_INFINITY => self.print("-Infinity"),
            _ if wide.is_nan() => self.print("NaN"),
            _ => self.print(&value),
        }
    }

    fn string(&mut self, bytes: &[u8]) -> Option<()> {
        self.print(std::str::from_utf8(bytes).ok()?)
    }

    fn quoted(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> Option<()> {
        let mut text = Vec::new();
        write(&mut text);
        self.string(&text)
    }

    fn print(&mut self, value: &(impl Serialize + ?Sized)) -> Option<()> {
        serde_json::to_writer(&mut self.out, value).ok()
    }
}
