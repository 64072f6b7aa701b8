//! Appends fields of binary `COPY` to Arrow columns, with one loop for each type.
//!
//! A loop stops at a value that needs more than a conversion, such as `infinity` or a number that must be rounded.

use arrow::array::{
    ArrowPrimitiveType, NullBufferBuilder, PrimitiveBuilder, StringArray, StringBuilder,
};
use arrow::buffer::OffsetBuffer;
use tidegate_capture::{Values, uuid_text};
use tidegate_change::Result;

use super::binary::{Encoding, unix_days, unix_micros};
use crate::wire::malformed;

/// The digits of a `numeric`, in base 10,000, that always fit in 128 bits.
const NUMERIC_DIGITS_MAX: usize = 9;
/// The space that is reserved for each string of a block.
const TEXT_BYTES_ASSUMED: usize = 64;

/// The first field of a row, which is none for NULL, and the rest of the row. None if the row is cut short.
#[inline]
pub(super) fn next_field(row: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    let (length, rest) = row.split_first_chunk()?;
    match u32::from_be_bytes(*length) {
        u32::MAX => Some((None, rest)),
        length => {
            let (field, rest) = rest.split_at_checked(length as usize)?;
            Some((Some(field), rest))
        }
    }
}

/// Moves the next field of the leading rows to a column, and returns their number.
pub(super) fn append_plain(
    encoding: Encoding,
    rows: &mut [&[u8]],
    values: &mut Values,
) -> Result<usize> {
    Ok(match (encoding, values) {
        (Encoding::Integer, Values::Boolean(column)) => take_fields(rows, |field| {
            match field {
                None => column.append_null(),
                Some([byte]) => column.append_value(*byte != 0),
                Some(_) => return None,
            }
            Some(())
        }),
        (Encoding::Integer, Values::Short(column)) => {
            append_fixed(rows, column, i16::from_be_bytes)
        }
        (Encoding::Integer, Values::Integer(column)) => {
            append_fixed(rows, column, i32::from_be_bytes)
        }
        (Encoding::Integer, Values::Long(column)) => append_fixed(rows, column, i64::from_be_bytes),
        (Encoding::Float, Values::Float(column)) => append_fixed(rows, column, f32::from_be_bytes),
        (Encoding::Float, Values::Double(column)) => append_fixed(rows, column, f64::from_be_bytes),
        (Encoding::Date, Values::Date(column)) => append_numbers(rows, column, |bytes| {
            let days = i32::from_be_bytes(bytes.try_into().ok()?);
            unix_days(days.into())?.try_into().ok()
        }),
        (Encoding::Timestamp, Values::Timestamp(column)) => append_numbers(rows, column, |bytes| {
            unix_micros(i64::from_be_bytes(bytes.try_into().ok()?))
        }),
        (Encoding::Numeric, Values::Decimal(column, precision, scale, _)) => {
            let limit = 10_u128.saturating_pow((*precision).into());
            let scale = *scale;
            append_numbers(rows, column, |bytes| decimal(bytes, limit, scale))
        }
        (Encoding::Text, Values::Text(column)) => append_texts(rows, column, Some)?,
        (Encoding::Jsonb, Values::Text(column)) => {
            append_texts(rows, column, |bytes| bytes.strip_prefix(&[1]))?
        }
        (Encoding::Uuid, Values::Text(column)) => {
            append_texts(rows, column, |bytes| bytes.try_into().ok().map(uuid_text))?
        }
        _ => 0,
    })
}

/// Removes the next field of each row, until `take` rejects one. Returns the number that it took.
#[inline]
fn take_fields<'a>(
    rows: &mut [&'a [u8]],
    mut take: impl FnMut(Option<&'a [u8]>) -> Option<()>,
) -> usize {
    for (count, row) in rows.iter_mut().enumerate() {
        match next_field(row) {
            Some((field, rest)) if take(field).is_some() => *row = rest,
            _ => return count,
        }
    }
    rows.len()
}

fn append_fixed<T: ArrowPrimitiveType, const WIDTH: usize>(
    rows: &mut [&[u8]],
    column: &mut PrimitiveBuilder<T>,
    convert: impl Fn([u8; WIDTH]) -> T::Native,
) -> usize {
    append_numbers(rows, column, |bytes| Some(convert(bytes.try_into().ok()?)))
}

fn append_numbers<T: ArrowPrimitiveType>(
    rows: &mut [&[u8]],
    column: &mut PrimitiveBuilder<T>,
    convert: impl Fn(&[u8]) -> Option<T::Native>,
) -> usize {
    // The values before the first NULL are appended together, without updating the validity of each.
    let mut leading = Vec::with_capacity(rows.len());
    let count = take_fields(rows, |field| {
        leading.push(convert(field?)?);
        Some(())
    });
    column.append_slice(&leading);
    count
        + take_fields(&mut rows[count..], |field| {
            match field {
                Some(bytes) => column.append_value(convert(bytes)?),
                None => column.append_null(),
            }
            Some(())
        })
}

/// Joins the strings first, because validating them one by one costs more than copying them twice.
fn append_texts<'a, T: AsRef<[u8]>>(
    rows: &mut [&'a [u8]],
    column: &mut StringBuilder,
    convert: impl Fn(&'a [u8]) -> Option<T>,
) -> Result<usize> {
    let mut text = Vec::<u8>::with_capacity(rows.len() * TEXT_BYTES_ASSUMED);
    let mut offsets = Vec::<i32>::with_capacity(rows.len() + 1);
    let mut nulls = NullBufferBuilder::new(rows.len());
    offsets.push(0);
    let count = take_fields(rows, |field| {
        if let Some(bytes) = field {
            text.extend_from_slice(convert(bytes)?.as_ref());
        } else {
            nulls.append_n_non_nulls(offsets.len() - 1 - nulls.len());
            nulls.append_null();
        }
        offsets.push(text.len().try_into().ok()?);
        Some(())
    });
    nulls.append_n_non_nulls(count - nulls.len());
    let strings = StringArray::try_new(
        OffsetBuffer::new(offsets.into()),
        text.into(),
        nulls.finish(),
    );
    let strings = strings.map_err(|_| malformed("UTF-8 text"))?;
    column
        .append_array(&strings)
        .map_err(|_| malformed("text length"))?;
    Ok(count)
}

/// A `numeric` in units of `10^-scale`. None unless it is finite, needs no rounding, and is below `limit` units.
#[inline]
fn decimal(bytes: &[u8], limit: u128, scale: i8) -> Option<i128> {
    let ([count, weight, sign, _, digits @ ..], []) = bytes.as_chunks::<2>() else {
        return None;
    };
    let is_negative = match u16::from_be_bytes(*sign) {
        0 => false,
        0x4000 => true,
        _ => return None,
    };
    let count = u16::from_be_bytes(*count);
    if usize::from(count) != digits.len() || digits.len() > NUMERIC_DIGITS_MAX {
        return None;
    }
    let Some((last, leading)) = digits.split_last() else {
        return Some(0);
    };
    let last = u16::from_be_bytes(*last);
    let leading = leading.iter().fold(0_u128, |value, digit| {
        value * 10_000 + u128::from(u16::from_be_bytes(*digit))
    });
    // The power of ten of the last digit, in units.
    let exponent =
        4 * (i32::from(i16::from_be_bytes(*weight)) + 1 - i32::from(count)) + i32::from(scale);
    let shortened = |divisor: u16| {
        last.is_multiple_of(divisor)
            .then(|| leading * u128::from(10_000 / divisor) + u128::from(last / divisor))
    };
    let units = match exponent {
        -3 => shortened(1000)?,
        -2 => shortened(100)?,
        -1 => shortened(10)?,
        _ => shortened(1)?.checked_mul(10_u64.checked_pow(exponent.try_into().ok()?)?.into())?,
    };
    let value = i128::try_from(units).ok().filter(|_| units < limit)?;
    Some(if is_negative { -value } else { value })
}
